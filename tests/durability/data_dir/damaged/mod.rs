//! Random damage in one place of the data directory of a single member.
//!
//! ```text
//! a member writes, and ends ──▶ a copy of its directory ──▶ damaged ──▶ started
//!                                   refused, with the name of the file ◀─┤
//!           or it has all that was acknowledged, takes writes, and has ◀─┘
//!           those too at its next start
//! ```
//!
//! A start never panics. sled panics on unexpected damage, and the server catches that.
//!
//! `just test` keeps the versions in sled, so a seed with the version file needs `just test-long`.

mod files;
mod source;

use std::ops::Range;
use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use kvorum::Server;
use kvorum_member::random::Rng;
use kvorum_member::storage::Layout;
use test_support::wait::{soon, until};
use test_support::{seeds, server};

use self::files::{CURRENT, Damage, Files, LOG};
use self::source::{COMPACTED, Content, End, SNAPSHOT_COUNT, Source};
use crate::data_dir::rig::{named, put};

/// The seeds of an ordinary run, and those of `just test-long`.
const FEW_SEEDS: Range<u64> = 0..96;
const ALL_SEEDS: Range<u64> = 0..236;
/// The directories that are damaged, and how often.
const SOURCES: [(End, u32); 4] =
    [(End::Killed, 1), (End::Stopped, 1), (End::Idle, 1), (End::WithWholeLog, 2)];
/// A seed mostly waits, so several run at once.
const SEEDS_AT_ONCE: usize = 4;
/// Of so many seeds one is started with the real binary as well.
const WITH_BINARY: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Refused,
    Repaired,
    Unharmed,
}

/// Starts a member, writes enough to truncate its log, and starts it again. Returns what it had at first, or why it
/// refused to start.
async fn serve(source: &Source, data_dir: &Path, what: &str) -> Result<Content, String> {
    let start = async || soon(what, Server::start(source.config(data_dir))).await;
    let server = start().await.map_err(|error| error.to_string())?;
    let found = Content::of(&server.channel()).await;
    for number in 1..=3 * SNAPSHOT_COUNT as i64 {
        let revision = put(&server, &format!("key {number}"), "afterwards").await;
        assert_eq!(revision, found.hash.0 + number, "{what}");
    }
    let written = Content::of(&server.channel()).await;
    soon(what, server.shutdown()).await.expect(what);
    let server = start().await.expect(what);
    assert_eq!(Content::of(&server.channel()).await, written, "{what}");
    soon(what, server.shutdown()).await.expect(what);
    Ok(found)
}

/// Every refusal names a file below the data directory and says what to do.
fn assert_helpful(error: &str, data_dir: &Path, what: &str) {
    assert!(error.contains(data_dir.to_str().unwrap()), "{what}: no file is named in {error:?}");
    let advice = ["restore", "start the version", "correct --data-dir", "put it back", "Put back"];
    assert!(advice.iter().any(|words| error.contains(words)), "{what}: no advice in {error:?}");
    assert!(!error.contains("panicked at") && !error.contains("invariant"), "{what}: {error:?}");
}

/// The same as a process: it says why, ends with status 1, and no panic but sled's is seen.
fn assert_refused_by_the_binary(data_dir: &Path, error: &str, what: &str) {
    let output = Command::new(server::kvorum())
        .arg("--data-dir")
        .arg(data_dir)
        .args(["--listen-client-urls", "http://127.0.0.1:0"])
        .args(["--advertise-client-urls", "http://127.0.0.1:0"])
        .args(["--listen-peer-urls", "http://127.0.0.1:0"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(1), "{what}: {said}");
    let panics = said.lines().filter(|line| line.contains("panicked at"));
    assert!(panics.into_iter().all(|line| line.contains("sled")), "{what}: {said}");
    let first = error.split(['(', ':', '"']).next().unwrap();
    assert!(said.contains(first), "{what}: {first:?} is not in {said}");
}

/// Starts a member on a copy of one of the sources, with the damage of this seed.
async fn check(sources: &[Source], seed: u64) -> Outcome {
    let mut rng = Rng::new(seed);
    let which = rng.weighted(&SOURCES.map(|(_, weight)| weight));
    let (source, other) = (&sources[which], &sources[(which + 1) % sources.len()]);
    let (name, damage) = source.files.choose(seed, &mut rng);
    let what = format!(
        "KVORUM_SEEDS={seed}: {:?}, {:?}, {}: {damage:?}",
        source.end,
        source.layout,
        name.display()
    );
    println!("{what}");
    let mut files = source.files.clone();
    files.damage(&name, damage, &other.files, &mut rng);
    let directory = files.write();
    let data_dir = directory.path();
    // `CURRENT` is written again, unless it is valid and asks for something else.
    let keeps_checkpoint = name == Path::new(CURRENT)
        && ![Damage::LaterFormat, Damage::Replaced("ckpt-9\n")].contains(&damage);
    match serve(source, data_dir, &what).await {
        Ok(found) => {
            // After a kill, a log that has lost its end looks like one whose last write was interrupted.
            let may_lose_end = source.end == End::Killed && name.starts_with(LOG);
            assert!(found == source.content || may_lose_end, "{what}: data is lost");
            if named(data_dir, "damaged-").is_empty() {
                return Outcome::Unharmed;
            }
            assert!(!keeps_checkpoint, "{what}: the checkpoint was intact");
            Outcome::Repaired
        }
        Err(error) => {
            assert!(!keeps_checkpoint, "{what}: the checkpoint was intact: {error}");
            assert_helpful(&error, data_dir, &what);
            assert!(!name.ends_with("db") || error.contains("is damaged"), "{what}: {error}");
            if seed.is_multiple_of(WITH_BINARY) {
                assert_refused_by_the_binary(data_dir, &error, &what);
            }
            Outcome::Refused
        }
    }
}

async fn check_seeds(layout: Layout, usual: Range<u64>) {
    let sources = join_all(SOURCES.map(|(end, _)| Source::new(end, layout))).await;
    let checks = stream::iter(seeds::chosen().unwrap_or(usual)).map(|seed| check(&sources, seed));
    let outcomes: Vec<Outcome> = checks.buffer_unordered(SEEDS_AT_ONCE).collect().await;
    let [refused, repaired, unharmed] = [Outcome::Refused, Outcome::Repaired, Outcome::Unharmed]
        .map(|counted| outcomes.iter().filter(|outcome| **outcome == counted).count());
    println!("{layout:?}: {refused} refused, {repaired} repaired, {unharmed} without harm");
    if seeds::chosen().is_none() {
        let all = outcomes.len();
        assert!(
            refused > all / 4 && repaired > all / 40 && unharmed > all / 8,
            "the seeds are one-sided for {layout:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_refused_by_name_or_loses_nothing() {
    check_seeds(Layout::Sled, FEW_SEEDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long: just test-long"]
async fn more_damage_in_each_layout_is_refused_by_name_or_loses_nothing() {
    for layout in [Layout::Sled, Layout::File] {
        check_seeds(layout, ALL_SEEDS).await;
    }
}

/// The files of a source, with one bit flipped in a file of its checkpoint.
fn flipped(source: &Source, file: &str, find: fn(&[u8]) -> usize) -> Files {
    let mut files = source.files.clone();
    let bytes = &mut files.file(&source.files.checkpoint().join(file)).bytes;
    let at = find(bytes);
    bytes[at] ^= 1;
    files
}

/// sled accepts writes then, and lacks them when it is opened again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_header_of_sleds_segment_loses_nothing() {
    for layout in [Layout::Sled, Layout::File] {
        let source = Source::new(End::Idle, layout).await;
        let directory = flipped(&source, "db", |_| 3).write();
        assert_eq!(
            serve(&source, directory.path(), "a bit in the header").await,
            Ok(source.content)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_a_compacted_value_is_removed() {
    let source = Source::new(End::Idle, Layout::File).await;
    let files = flipped(&source, "frozen", |versions| {
        versions.windows(COMPACTED.len()).position(|bytes| bytes == COMPACTED).unwrap()
    });
    let found = serve(&source, files.write().path(), "a bit in a compacted value").await;
    assert_eq!(found.as_ref(), Ok(&source.content));

    let directory = files.write();
    let server = soon("a start", Server::start(source.config(directory.path()))).await.unwrap();
    let damaged = directory.path().join(files.checkpoint()).join("frozen");
    until("a rewrite", async || (!damaged.exists()).then_some(())).await;
    assert_eq!(Content::of(&server.channel()).await, source.content);
    server.shutdown().await.unwrap();
}
