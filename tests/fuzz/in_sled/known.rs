//! Damage with a known result: proof that it gets behind the checksums, and cases that few seeds reach.

use std::time::Duration;

use kvorum::pb::authpb::User;
use kvorum_member::pb::kvorumpb::{CheckpointHead, MemberRecord};
use kvorum_member::pb::leasepb::Lease;
use kvorum_member::snapshot::records;
use kvorum_member::startup::rescue::Missing;
use kvorum_member::storage::{Batch, SledStorage, Storage as _, Table};
use rustix::time::{ClockId, clock_gettime};

use super::envelope::{MAGIC, Progress};
use super::sample::{Replacement, Sample};
use crate::scratch;

/// Replaces the last record of a table, and corrects the total.
fn forged(sample: &Sample, table: Table, new: Vec<u8>) -> [Replacement; 2] {
    let (old, progress) = (sample.last_of(table), sample.progress());
    [(progress.encode(), progress.with_total_for(old, &new)), (old.encode(), new)]
}

#[test]
fn a_record_with_corrected_checksums_is_read() {
    let sample = Sample::new(false);
    let compact = |head: &mut CheckpointHead| head.compact_revision = 20;
    let replacements =
        forged(&sample, Table::Head, sample.last_of(Table::Head).with_message(compact));
    assert_eq!(sample.stored_with(&replacements).open().unwrap().0.compact_revision, 20);
    assert!(sample.overwritten_with(&replacements).rescue().unwrap() != sample.rescued);
}

#[test]
fn the_head_of_an_earlier_batch_is_not_taken_for_the_last_one() {
    let sample = Sample::new(false);
    let last = sample.last_of(Table::Head);
    // Without new versions in the last batch, nothing else shows that a head is stale.
    let stale = last.with_message(|head: &mut CheckpointHead| head.applied_index -= 1);
    let member = sample.stored_with(&[(last.encode(), stale)]);
    let error = member.open().unwrap_err().to_string();
    assert!(error.contains("table Head does not match its records"), "{error}");
    assert!(member.rewrite().unwrap() == sample.fingerprint);
}

#[test]
fn a_count_or_size_that_no_disk_has_is_refused() {
    let sample = Sample::new(true);
    let changes: [fn(&mut Progress); 5] = [
        |progress| progress.counts.extend([(Table::Alarm as u32, u64::MAX)]),
        |progress| progress.bytes = u64::MAX,
        |progress| progress.compressed_bytes = u64::MAX,
        |progress| progress.version_file[0][8..16].fill(0xff),
        |progress| progress.version_file[1][8..16].fill(0xff),
    ];
    for change in changes {
        let progress = sample.progress();
        let member = sample.stored_with(&[(progress.encode(), progress.with_message(change))]);
        assert!(SledStorage::open(&member.checkpoint()).unwrap_err().is_damage());
    }
}

#[test]
fn a_version_with_an_impossible_revision_does_not_empty_a_rescue() {
    let sample = Sample::new(false);
    let (last, mut replacements) = (sample.last_of(Table::Mvcc), sample.without_heads());
    let mut impossible = last.clone();
    impossible.key[1..9].copy_from_slice(&i64::MAX.to_be_bytes());
    replacements.push((last.encode(), impossible.encode()));
    let missing = sample.overwritten_with(&replacements).rescue().unwrap_err();
    assert!(missing.contains(&Missing::History(sample.fingerprint.0.revision - 1)), "{missing:?}");
}

#[test]
fn a_rescue_leaves_out_records_that_no_snapshot_file_can_have() {
    let sample = Sample::new(false);
    let rescue = |table, new| sample.overwritten_with(&forged(&sample, table, new)).rescue();
    let user = sample.last_of(Table::User).with_message(|user: &mut User| user.name.clear());
    let missing = rescue(Table::User, user).unwrap_err();
    assert!(missing.contains(&Missing::Auth), "{missing:?}");
    let lease = sample.last_of(Table::Lease).with_message(|lease: &mut Lease| lease.id = 0);
    assert!(rescue(Table::Lease, lease).unwrap_err().contains(&Missing::Leases));
    // A restore replaces the members, so a rescue does not report them.
    let member = sample.last_of(Table::Member).with_message(|it: &mut MemberRecord| it.id = 0);
    rescue(Table::Member, member).unwrap();
}

/// Any client can store such a value.
#[test]
fn a_value_that_looks_like_many_envelopes_does_not_slow_a_search_down() {
    /// The search takes a tenth of a second. With a checksum for each of them, it reads 35 GB for each copy.
    const CPU_TIME_MAX: Duration = Duration::from_secs(2);
    let dir = scratch();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    // At this distance, the lengths of key and summary add up to 84 KiB.
    let value = [&MAGIC[..], &[0xff]].concat().repeat(400_000);
    let mut batch = Batch::new();
    batch.put(Table::User, "user", value);
    storage.write(batch).unwrap();
    storage.sync().unwrap();
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let began = cpu_time();
    records::legible(dir.path());
    let took = cpu_time() - began;
    assert!(took < CPU_TIME_MAX, "{took:?}");
}
