//! Each rule accepts a correct order, and refuses the same order without one of its syncs.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::super::formats::HEAD_KEY;
use super::*;

/// Parses steps such as `rename /from /to` or `record /1.segment OFFSET CLAIMED`. A file's inode follows from its
/// name up to the first dot, so it stays the same when the extension is renamed.
fn operation(step: &str) -> Operation {
    let words: Vec<&str> = step.split(' ').collect();
    let number = |at: usize| words[at].parse::<u64>().unwrap();
    let (kind, offset, bytes) = match words[0] {
        "create" => (Kind::Create, 0, Vec::new()),
        "sync" | "other-thread-syncs" => (Kind::Sync, 0, Vec::new()),
        "rename" => (Kind::Rename, 0, Vec::new()),
        "remove" => (Kind::Remove, 0, Vec::new()),
        "write" => (Kind::Write, 0, words[2].as_bytes().to_vec()),
        "record" => (Kind::Write, number(2), record(8, number(3), 0)),
        "attest" => (Kind::Write, number(2), record(0, number(2), 0)),
        "truncate-log" => (Kind::Write, 0, record(2, 0, number(2))),
        "batch" => {
            (Kind::Write, number(2), [b"crc.\x03\x08", &number(3).to_le_bytes()[..]].concat())
        }
        "page" => (Kind::Write, number(2), Vec::new()),
        "head" => (Kind::Write, 0, [HEAD_KEY.to_vec(), value(HEAD_KEY, number(2))].concat()),
        "whole-page" => (Kind::Write, 0, whole_page(number(2))),
        _ => panic!("{step}"),
    };
    let path = if kind == Kind::Rename { words[2] } else { words[1] };
    let mut hasher = DefaultHasher::new();
    path.split('.').next().hash(&mut hasher);
    let thread = u64::from(words[0] == "other-thread-syncs");
    let (path, source) = (path.into(), words[1].into());
    Operation { kind, thread, inode: hasher.finish(), offset, bytes, path, source }
}

/// A stored value whose first field is `number`, as the applied index is in a head.
fn value(key: &[u8], number: u64) -> Vec<u8> {
    let content = [0, 8, number as u8];
    let checksum = crc32c::crc32c_append(crc32c::crc32c(key), &content);
    [&checksum.to_le_bytes()[..], &content].concat()
}

/// A page with the head and a member, whose ID is higher than the applied index.
fn whole_page(applied_index: u64) -> Vec<u8> {
    const MEMBER_KEY: &[u8] = b"\x04member";
    let values = [value(HEAD_KEY, applied_index), value(MEMBER_KEY, 100)].concat();
    [HEAD_KEY, MEMBER_KEY, &values].concat()
}

fn record(flags: u8, claimed: u64, payload: u64) -> Vec<u8> {
    let start = [flags, 0x72, 0x56, 0x4b, 8, 0, 0, 0];
    [start, claimed.to_le_bytes(), [0; 8], payload.to_le_bytes()].concat()
}

/// Returns the checker after the steps, and the rules that they break.
fn run(steps: &[&str]) -> (Checker, Vec<Rule>) {
    let (mut checker, mut broken) = (Checker::default(), Vec::new());
    for step in steps {
        if *step == "kill" {
            checker.note_kill();
            continue;
        }
        let found = checker.check(&operation(step.trim_start_matches('!')));
        broken.extend(found.into_iter().map(|(rule, _)| rule));
    }
    (checker, broken)
}

/// The steps are correct. Without any one of those that begin with `!`, they break the rule.
#[track_caller]
fn assert_needs(rule: Rule, steps: &[&str]) {
    assert_eq!(run(steps).1, []);
    for at in (0..steps.len()).filter(|at| steps[*at].starts_with('!')) {
        let others = [&steps[..at], &steps[at + 1..]].concat();
        assert!(run(&others).1.contains(&rule), "without step {at}");
    }
}

/// The steps that make `ckpt-1` the durable checkpoint.
const FIRST_CURRENT: [&str; 4] = [
    "write /member/CURRENT.next ckpt-1",
    "sync /member/CURRENT.next",
    "rename /member/CURRENT.next /member/CURRENT",
    "sync /member",
];

#[test]
fn a_rename_needs_the_content_and_the_names_below_it() {
    let steps = ["create /a/f", "write /a/f x", "!sync /a/f", "!sync /a", "rename /a /b"];
    assert_needs(Rule::SyncBeforeRename, &steps);
}

#[test]
fn only_the_renaming_thread_completes_its_rename() {
    let steps = ["rename /a /b", "other-thread-syncs /", "sync /b", "!sync /", "create /c"];
    assert_needs(Rule::SyncBeforeNextChange, &steps);
}

#[test]
fn removals_in_one_directory_share_a_sync() {
    let steps = ["remove /a/f", "remove /a/g", "!sync /a", "remove /b/f"];
    assert_needs(Rule::SyncBeforeNextChange, &steps);
}

#[test]
fn current_needs_its_checkpoint_and_at_first_the_log() {
    let checkpoint = ["create /member/ckpt-1", "!sync /member"];
    let log = ["record /1.segment 0 0", "!sync /1.segment"];
    assert_needs(Rule::CheckpointBeforeCurrent, &[&checkpoint[..], &log, &FIRST_CURRENT].concat());
}

#[test]
fn a_rename_of_a_killed_process_must_be_synced_by_the_next_one() {
    let steps = [
        "write /member/CURRENT.next ckpt-2",
        "sync /member/CURRENT.next",
        "rename /member/CURRENT.next /member/CURRENT",
        "kill",
        "!sync /member",
        "remove /member/ckpt-1/db",
    ];
    assert_needs(Rule::CurrentBeforeRemoval, &[&FIRST_CURRENT[..], &steps].concat());
}

#[test]
fn the_counter_needs_the_last_batch_but_no_later_page() {
    let steps = [
        "write /ckpt-1/synced 0",
        "batch /ckpt-1/db 100 199",
        "!sync /ckpt-1/db",
        "page /ckpt-1/db 200",
        "write /ckpt-1/synced 1",
    ];
    assert_needs(Rule::CheckpointBeforeCounter, &steps);
}

#[test]
fn a_batch_needs_earlier_pages_and_the_version_file() {
    let steps = [
        "batch /ckpt-1/db 100 199",
        "sync /ckpt-1/db",
        "page /ckpt-1/db 200",
        "!sync /ckpt-1/db",
        "write /ckpt-1/frozen x",
        "!sync /ckpt-1/frozen",
        // A page of the batch can be written before its first message.
        "page /ckpt-1/db 350",
        "batch /ckpt-1/db 300 399",
    ];
    assert_needs(Rule::SyncBeforeBatch, &steps);
}

#[test]
fn a_page_before_a_batch_is_not_written_after_it() {
    let start = ["batch /ckpt-1/db 100 199", "sync /ckpt-1/db", "batch /ckpt-1/db 300 399"];
    assert_eq!(run(&[&start[..], &["page /ckpt-1/db 350"]].concat()).1, []);
    assert_eq!(run(&[&start[..], &["page /ckpt-1/db 200"]].concat()).1, [Rule::NoPageAfterBatch]);
}

#[test]
fn a_record_needs_each_name_above_it() {
    let steps =
        ["create /a", "create /a/1.segment", "!sync /a", "!sync /", "record /a/1.segment 0 0"];
    assert_needs(Rule::NamesBeforeRecord, &steps);
}

#[test]
fn an_attestation_needs_no_sync_until_a_record_claims_it() {
    assert!(run(&["attest /1.segment 100"]).0.unsynced().is_empty());
    let steps = ["attest /1.segment 100", "!sync /1.segment", "record /1.segment 124 124"];
    assert_needs(Rule::SyncBeforeClaim, &steps);
}

#[test]
fn a_truncation_needs_a_synced_head_with_its_index() {
    let steps = [
        "head /member/ckpt-1/db 6",
        "sync /member/ckpt-1/db",
        "!head /member/ckpt-1/db 7",
        "!sync /member/ckpt-1/db",
        "head /member/ckpt-1/db 8",
        "truncate-log /1.segment 7",
    ];
    assert_needs(Rule::CheckpointBeforeTruncation, &[&FIRST_CURRENT[..], &steps].concat());
}

#[test]
fn a_truncation_can_rely_on_a_head_in_a_whole_page() {
    let steps = [
        "whole-page /member/ckpt-1/db 6",
        "sync /member/ckpt-1/db",
        "!whole-page /member/ckpt-1/db 7",
        "!sync /member/ckpt-1/db",
        "truncate-log /1.segment 7",
    ];
    assert_needs(Rule::CheckpointBeforeTruncation, &[&FIRST_CURRENT[..], &steps].concat());
}

#[test]
fn an_original_outlasts_the_syncs_of_its_compressed_copy() {
    let steps = ["create /a.gz", "write /a.gz x", "!sync /a.gz", "!sync /", "remove /a"];
    assert_needs(Rule::CopyBeforeRemoval, &steps);
}

#[test]
fn unsynced_changes_follow_a_rename_and_end_with_a_removal() {
    let steps =
        ["create /a/f", "write /a/f x", "create /a/g", "remove /a/g", "rename /a /b", "kill"];
    let expected = ["Content of /b/f", "Removal of /a", "NewName of /b", "NewName of /b/f"];
    assert_eq!(run(&steps).0.unsynced(), expected);
}

#[test]
fn bytes_are_logged_once_their_segment_and_its_name_are_synced() {
    let steps = ["create /1.segment", "write /1.segment key", "sync /1.segment", "sync /"];
    assert!(run(&steps).0.has_logged(b"key"));
    assert!(!run(&steps[..3]).0.has_logged(b"key"));
    assert!(!run(&steps[1..2]).0.has_logged(b"key"));
}

#[test]
fn an_incomplete_entry_stays_in_the_journal() {
    let mut journal = &b"write\t1\t2\t3\t2\t/a/./b\t\nx\nwrite\t1\t2\t3\t2\t/a\t\nx"[..];
    let first = Operation::take(&mut journal).unwrap();
    assert!(first.is(Kind::Write, "/a/b") && first.is(Kind::Write, "*a*b"));
    assert!(!first.is(Kind::Write, "/a") && !first.is(Kind::Write, "*b*b"));
    assert!(Operation::take(&mut journal).is_none());
    assert!(journal.starts_with(b"write"));
}
