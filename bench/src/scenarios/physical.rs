//! The lower bounds of this machine: a write with `fdatasync`, and a call that does nothing.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::error::Failure;
use crate::load::histogram::Histogram;
use crate::load::meter::{Meter, Outcome};
use crate::load::requests::KEY_BYTES;
use crate::load::values;
use crate::load::workload::{self, Kind, Load, VALUE_BYTES};
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::empty;
use crate::servers::lines::Lines;

pub const SYNC: &str = "write and fdatasync into a zero-filled file";
const EMPTY_1: &str = "empty tonic server, 1 client";
const EMPTY_100: &str = "empty tonic server, 100 clients";
const EMPTY_APART: &str = "empty tonic server, 100 clients, 100 connections";

const FILE_BYTES: usize = 8 << 20;
const PAGE_BYTES: usize = 4_096;
const RECORD_BYTES: usize = KEY_BYTES + VALUE_BYTES;

/// Measures the [empty server](empty).
pub async fn measure(plan: &Plan, figures: &mut Figures) -> Result<(), Failure> {
    let mut server = Lines::start(&std::env::current_exe()?, &[empty::COMMAND])?;
    let endpoint = server.expect("ready").await?;
    for (name, clients, conns) in [(EMPTY_1, 1, 1), (EMPTY_100, 100, 10), (EMPTY_APART, 100, 100)] {
        let load = Load { conns, ..plan.load(&endpoint, Kind::Empty, clients) };
        figures.run(name, workload::run(&load, &[server.process.pid()]).await?)?;
    }
    Ok(())
}

/// Writes records into blocks that exist, so that a sync has no metadata to write.
pub fn syncs(path: &Path, duration: Duration) -> Result<Outcome, Failure> {
    let file = File::create(path)?;
    // One large write could get large pages in the cache, which cost more at each sync.
    for offset in (0..FILE_BYTES).step_by(PAGE_BYTES) {
        file.write_all_at(&[0; PAGE_BYTES], offset as u64)?;
    }
    file.sync_all()?;
    let record = values::next(RECORD_BYTES);
    let mut latencies = Histogram::default();
    let (meter, end) = (Meter::start(&[std::process::id()]), Instant::now() + duration);
    let offsets = (0..FILE_BYTES - RECORD_BYTES).step_by(RECORD_BYTES).cycle();
    for offset in offsets.take_while(|_| Instant::now() < end) {
        let begun = Instant::now();
        file.write_all_at(&record, offset as u64)?;
        file.sync_data()?;
        latencies.record(begun.elapsed());
    }
    Ok(meter.finish(latencies))
}
