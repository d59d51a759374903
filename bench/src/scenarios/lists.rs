//! Lists of one namespace among many, with values of 1 KiB.
//!
//! ```text
//! put every key ─▶ list namespaces ─▶ memory ─▶ restart ─▶ list each namespace once
//! ```
//!
//! The namespaces get their keys in turns, so the keys of a list were not written together. Values that
//! compress are stored in blocks, so their first lists are measured too: before and after a rewrite.

use bytes::Bytes;
use kvorum::pb::etcdserverpb::PutRequest;
use rustix::process::Signal;

use crate::error::Failure;
use crate::load::objects::{self, Resource};
use crate::load::requests::{self, NAMESPACE_KEYS};
use crate::load::workload::{self, Kind, Load};
use crate::load::{calls, fill, values};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, run_all};

/// A number of keys, and the names of its figures.
pub struct Size {
    keys: usize,
    pub list: &'static str,
    pub memory: &'static str,
    pub first: &'static str,
}

pub const SIZES: [Size; 2] = [
    Size {
        keys: 50_000,
        list: "list 500 of 50,000, 8 clients",
        memory: "memory, 50,000 keys, after the lists",
        first: "list 500 of 50,000, first read after a start",
    },
    Size {
        keys: 100_000,
        list: "list 500 of 100,000, 8 clients",
        memory: "memory, 100,000 keys, after the lists",
        first: "list 500 of 100,000, first read after a start",
    },
];

pub const COMPRESSED: &str = "list 500 of 50,000 that compress, first read after a start";
pub const REWRITTEN: &str = "the same after a compaction and a defragmentation";

const VALUE_BYTES: usize = 1_024;
const CLIENTS: usize = 8;
/// Lists of each namespace before the measurement. First reads have their own figure.
const WARM_UP_ROUNDS: usize = 2;

/// Measures an empty server for each size.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    for size in &SIZES {
        let mut server = plan.server(side).await?;
        let endpoint = server.endpoint().to_owned();
        let keys = fill_in_turns(plan, &endpoint, size.keys, |_| values::next(VALUE_BYTES)).await?;
        let load = |kind, clients| Load { keys, ..plan.load(&endpoint, kind, clients) };
        for _ in 0..WARM_UP_ROUNDS {
            workload::run(&load(Kind::FirstList, CLIENTS), &[]).await?;
        }
        run_all(&server, &[(size.list, load(Kind::List, CLIENTS))], figures).await?;
        figures.memory(size.memory, &[server.pid()])?;
        server.restart(Signal::TERM).await?;
        run_all(&server, &[(size.first, load(Kind::FirstList, CLIENTS))], figures).await?;
        if size.keys == SIZES[1].keys {
            let runs = [
                ("get, 100,000 keys, 100 clients", load(Kind::Range, 100)),
                ("list all 100,000, 1 client", load(Kind::ListAll, 1)),
            ];
            run_all(&server, &runs, figures).await?;
        }
    }
    compressed(plan, side, figures).await
}

async fn compressed(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let mut server = plan.server(side).await?;
    let (endpoint, pattern) = (server.endpoint().to_owned(), Resource::Pod.pattern());
    let value = |number| objects::object(&pattern[..VALUE_BYTES], number as u64);
    let keys = fill_in_turns(plan, &endpoint, SIZES[0].keys, value).await?;
    let load = || Load { keys, ..plan.load(&endpoint, Kind::FirstList, CLIENTS) };
    server.restart(Signal::TERM).await?;
    run_all(&server, &[(COMPRESSED, load())], figures).await?;
    calls::compact(&endpoint, 0).await?;
    calls::defragment(&endpoint).await?;
    server.restart(Signal::TERM).await?;
    run_all(&server, &[(REWRITTEN, load())], figures).await
}

/// Puts about so many keys, and returns their number.
async fn fill_in_turns(
    plan: &Plan,
    endpoint: &str,
    keys: usize,
    value: impl Fn(usize) -> Bytes,
) -> Result<usize, Failure> {
    let namespaces = plan.scaled(keys / NAMESPACE_KEYS);
    let keys = namespaces * NAMESPACE_KEYS;
    let put = |number| PutRequest {
        key: requests::key((number % namespaces * NAMESPACE_KEYS + number / namespaces) as u64),
        value: value(number),
        ..Default::default()
    };
    fill::with(endpoint, 0..keys, VALUE_BYTES, put, |_, _| {}).await?;
    Ok(keys)
}
