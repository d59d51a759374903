//! A checkpoint that has its versions in sled, which is the default layout.
//!
//! | test           | damaged                          | read by                                  |
//! |----------------|----------------------------------|------------------------------------------|
//! | `sled_records` | a record, which sled then stores | a start, and the rewrite after its error |
//! | `sled_search`  | each copy of a record in `db`    | a rescue                                 |
//! | `sled_file`    | sled's own headers and messages  | the check before sled opens the file     |
//!
//! Each batch stores a total of the checksums of each table. Unless that is corrected too, the
//! result is an error, a report of missing data, or the intact data.
//!
//! sled itself gets no damaged messages with correct checksums. It panics on some, and allocates a
//! table with as many rows as the number of a page says.

mod envelope;
mod known;
mod member;
mod sample;
mod segment;

use std::fs;
use std::os::unix::fs::FileExt as _;

use kvorum_member::random::Rng;
use kvorum_member::snapshot::records;
use kvorum_member::storage::{SledStorage, Table};

use self::envelope::{Envelope, Harm};
use self::sample::{Replacement, Sample};
use self::segment::{Expected, SEGMENT_BYTES, Segment};
use super::{run, run_within};

/// Each open database of sled has 14 MiB of buffers and tables, and frees them late.
const BYTES_MAX_WITH_SLED: usize = 96 << 20;

/// Damage to one record.
struct Damage<'a> {
    record: &'a Envelope,
    harm: Harm,
    /// Whether the totals agree with the damaged record, so that nothing needs to detect it.
    has_totals: bool,
    replacements: Vec<Replacement>,
}

impl<'a> Damage<'a> {
    fn choose(sample: &'a Sample, rng: &mut Rng) -> Damage<'a> {
        let (progress, head) = (sample.progress(), sample.last_of(Table::Head));
        let any = &sample.records[rng.below(sample.records.len())];
        let record = rng.pick(&[progress, progress, head, any, any, any, any]);
        let harm = if rng.chance(40) { Harm::Content } else { rng.pick(&Harm::ALL) };
        let damaged = record.damaged(harm, rng);
        let (mut replacements, mut has_totals) = (Vec::new(), record.is_progress());
        if !has_totals && rng.chance(50) {
            replacements.push((progress.encode(), progress.with_total_for(record, &damaged)));
            has_totals = true;
        }
        replacements.push((record.encode(), damaged));
        Damage { record, harm, has_totals, replacements }
    }

    /// A rescue takes each version that has correct checksums, whatever the total says.
    fn forges_version(&self) -> bool {
        let keeps_data = [Harm::Removed, Harm::Repeated, Harm::Id, Harm::Write, Harm::Deleted];
        self.record.is_in(Table::Mvcc) && !keeps_data.contains(&self.harm)
    }
}

#[test]
fn sled_records() {
    let samples = Sample::both();
    run_within(BYTES_MAX_WITH_SLED, "sled_records", 60, |rng| {
        let sample = &samples[rng.below(samples.len())];
        let Damage { record, harm, has_totals, replacements } = Damage::choose(sample, rng);
        if let Some(found) = sample.stored_with(&replacements).start() {
            assert!(has_totals || found == sample.fingerprint, "{harm:?} of {record:?}");
        }
    });
}

#[test]
fn sled_search() {
    let samples = Sample::both();
    run("sled_search", 300, |rng| {
        let sample = &samples[rng.below(samples.len())];
        let mut damage = Damage::choose(sample, rng);
        if rng.chance(15) {
            damage.replacements.extend(sample.without_heads());
        }
        let member = sample.overwritten_with(&damage.replacements);
        if rng.chance(15) {
            let file =
                fs::File::options().write(true).open(member.checkpoint().join("db")).unwrap();
            file.set_len(rng.next() % file.metadata().unwrap().len()).unwrap();
        }
        let _ = records::legible(&member.checkpoint());
        if let Ok(found) = member.rescue() {
            let may_differ = damage.has_totals || damage.forges_version();
            let Damage { record, harm, .. } = damage;
            assert!(may_differ || found == sample.rescued, "{harm:?} of {record:?}");
        }
    });
}

#[test]
fn sled_file() {
    let sample = Sample::new(false);
    let file = fs::read(sample.member.checkpoint().join("db")).unwrap();
    let intact = Segment::decode(&file).without_unsynced();
    run_within(BYTES_MAX_WITH_SLED, "sled_file", 200, |rng| {
        let (member, mut segment) = (sample.member.copy(), intact.clone());
        let (dir, mut expected) = (member.checkpoint(), segment.damage(rng));
        if rng.chance(15) {
            // It follows the intact segment.
            let file = fs::File::options().write(true).open(dir.join("db")).unwrap();
            file.write_all_at(&segment.encode(), SEGMENT_BYTES as u64).unwrap();
            expected = Expected::Either;
        } else {
            fs::write(dir.join("db"), segment.encode()).unwrap();
        }
        // sled reads this file first, and stops there.
        fs::write(dir.join("snap.00000000FFFFFFFF"), "invalid").unwrap();
        let error = SledStorage::open(&dir).unwrap_err();
        assert!(error.is_damage(), "{error}");
        let is_of_check = error.to_string().contains("the database file `db`");
        let found = if is_of_check { Expected::Fails } else { Expected::Passes };
        assert!(expected == found || expected == Expected::Either, "{expected:?}: {error}");
        // A rewrite takes much longer than the check.
        if rng.chance(10) {
            assert!(member.rewrite().is_none_or(|found| found == sample.fingerprint));
        }
    });
}
