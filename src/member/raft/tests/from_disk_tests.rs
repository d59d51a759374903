//! A member misses more entries than the leader keeps in memory, while it is down or receives a snapshot.

use super::*;

const MIB: usize = 1 << 20;

impl OneBehind {
    /// The member has installed a snapshot, during which 80 MiB were written.
    fn far(disk_mib: u64) -> OneBehind {
        let mut all = OneBehind::new();
        all.leader().keep_on_disk_at_most(disk_mib << 20);
        assert_eq!(all.leader().kept_on_disk_after(), None);
        all.send_snapshot();
        // By their number, the entries are few.
        all.leader().retention.catch_up_entries = 5000;
        all.write_mib(80);
        all.install_snapshot();
        all.report(true);
        all.three.tick();
        all
    }

    fn write_mib(&mut self, count: usize) {
        for _ in 0..count {
            self.leader().propose(vec![0; MIB].into()).unwrap();
            self.three.settle();
            assert!(self.leader().raw.store().bytes <= applied_bytes_max(3));
        }
    }

    /// Does the read that the leader asks for. Returns whether there was one.
    fn read(&mut self) -> bool {
        let Some(read) = self.leader().take_log_reads().pop() else { return false };
        assert!(self.leader().take_log_reads().is_empty(), "one read at a time");
        assert!(self.leader().kept_on_disk_after().unwrap().index < *read.indexes.start());
        let log = self.three.committed[&self.leader].iter();
        let wanted = log.filter(|entry| read.indexes.contains(&entry.index));
        let entries: Vec<Entry> = wanted.take(read.bytes / MIB).cloned().collect();
        self.leader().send_read(read.to, &entries);
        self.three.settle();
        true
    }
}

#[test]
fn a_member_gets_the_log_from_disk_despite_writes_and_lost_messages() {
    let mut all = OneBehind::far(100);
    assert!(all.read());
    all.three.isolated = vec![all.behind];
    assert_eq!([all.read(), all.read(), all.read()], [true, true, false]);
    all.write_mib(5);
    all.three.isolated.clear();
    all.three.tick();
    while all.read() {
        all.write_mib(2);
    }
    all.assert_catches_up();
    assert!(all.three.committed[&all.leader].ends_with(&all.three.committed[&all.behind][1..]));
    all.write_mib(64);
    assert_eq!(all.leader().kept_on_disk_after(), None);
}

#[test]
fn a_member_that_returns_gets_the_entries_of_the_flag_from_disk() {
    let mut all = OneBehind::new();
    all.send_snapshot();
    all.install_snapshot();
    all.report(true);
    all.write(1);
    all.assert_catches_up();
    all.leader().retention.catch_up_entries = 5000;
    all.leader().keep_on_disk_at_most(100 << 20);
    all.three.isolated = vec![all.behind];
    (0..=RESUME_TICKS).for_each(|_| all.three.tick());
    all.write_mib(90);
    all.three.isolated.clear();
    all.three.wanted.clear();
    for _ in 0..3 {
        all.three.tick();
        while all.read() {}
    }
    assert_eq!(all.three.wanted, [0; 0]);
    assert_eq!(all.three.committed[&all.behind].last(), all.three.committed[&all.leader].last());
}

#[test]
fn a_member_that_is_too_slow_gets_another_snapshot() {
    let mut all = OneBehind::far(70);
    assert!(all.three.wanted.is_empty());
    all.write_mib(10);
    assert!(!all.read());
    all.ask_for_snapshot();
}

#[test]
fn a_full_disk_keeps_no_entries() {
    let mut all = OneBehind::far(100);
    all.leader().keep_on_disk_at_most(0);
    all.ask_for_snapshot();
    assert_eq!(all.leader().kept_on_disk_after(), None);
}

#[test]
fn the_entries_for_a_member_that_has_stopped_are_given_up_without_further_writes() {
    let mut all = OneBehind::far(100);
    all.three.isolated = vec![all.behind];
    // Only the snapshot keeps the entries, and not their number.
    all.leader().retention.catch_up_entries = 5;
    for _ in 0..=RESUME_TICKS {
        assert!(all.leader().log_start() <= all.snapshot_id.index);
        all.three.tick();
        all.leader().keep_on_disk_at_most(100 << 20);
    }
    assert!(all.leader().log_start() > all.snapshot_id.index);
}

#[test]
fn a_failed_read_leads_to_another_snapshot() {
    let mut all = OneBehind::far(100);
    let read = all.leader().take_log_reads().pop().unwrap();
    all.leader().send_read(read.to, &[]);
    all.ask_for_snapshot();
}
