//! Layers inside a crate: a module uses only modules below it. The manifests have the order of the crates.
//!
//! The tests read every `crate::…` in `src/` and compare it with [`MEMBER`], [`SERVER`] and [`TESTING`]. [`ABSENCES`] lists
//! modules that a module must not use although they are below it, and [`HOMES`] lists the only
//! modules that may use a dependency of their crate. ARCHITECTURE.md shows the layers, and these tests keep it correct.

use std::collections::{BTreeMap, BTreeSet};

use crate::sources;
use crate::sources::{Source, library};

type Levels = &'static [&'static [&'static str]];

/// From the top down. A module may name those on lower levels, none on its own.
const SERVER: Levels = &[&["server"], &["api", "client"], &["transport"], &["config", "tls"]];
const MEMBER: Levels = &[
    &["simulation"],
    &["engine", "startup"],
    &["runtime"],
    &["snapshot"],
    &["etcd_files"],
    &["peer", "raft", "state"],
    &["mvcc", "lease"],
    &["auth", "metrics", "log", "storage"],
    &["error", "log_event", "pb", "random", "trace", "values", "version"],
    &["os"],
    &["invariant"],
];

/// The modules of `kvorum-testing`, from the top down.
const TESTING: &[&str] = &[
    "explore",
    "failover",
    "schedule",
    "cluster",
    "members",
    "faults",
    "report",
    "timeline",
    "rules",
    "comparison",
    "model",
    "trace",
    "actions",
    "error",
    "state",
    "text",
    "wait",
    "saved_state",
];

/// A module, modules it never names though they lie below it, and why.
const ABSENCES: &[(&str, &[&str], &str)] = &[
    ("api", &["raft", "log", "storage"], "the API knows an engine and what it says"),
    ("engine", &["raft", "log", "storage"], "the engine asks; how it is done is the runtime's"),
    ("client", &["raft", "log", "storage"], "the client knows an engine and what it says"),
    ("api", &["config"], "flags become plain values in `server`"),
    (
        "peer",
        &["mvcc", "lease"],
        "peers are sent bytes and calls, and received snapshots are written to disk",
    ),
    (
        "transport",
        &[
            "engine", "startup", "runtime", "snapshot", "raft", "state", "mvcc", "lease", "log",
            "storage", "config",
        ],
        "connections carry any service",
    ),
    ("raft", &["storage", "metrics"], "the node is a pure stepper"),
    ("state", &["storage", "metrics"], "the state machine is pure"),
    ("etcd_files::bolt", &["pb"], "a file format knows nothing of what is in the files"),
    ("mvcc", &["log", "storage", "metrics"], "the store is pure"),
    ("lease", &["log", "storage", "metrics"], "leases are pure"),
];

/// A crate, and the modules that alone name it: so much is to be changed to replace it.
const HOMES: &[(&str, &[&str])] = &[
    ("raft", &["raft"]),
    ("protobuf", &["raft"]),
    ("slog", &["raft"]),
    ("sled", &["storage"]),
    ("aws_lc_rs", &["auth", "tls"]),
    ("x509_parser", &["auth", "tls"]),
    ("prometheus", &["metrics", "server"]),
    ("serde", &["api", "config"]),
    ("saphyr_parser", &["config"]),
    ("tonic", &["api", "client", "server", "transport", "error", "metrics", "peer", "pb"]),
    ("axum", &["api", "server", "transport"]),
    ("hyper", &["api", "transport"]),
    ("tokio_rustls", &["tls", "transport"]),
    ("hickory_resolver", &["os"]),
    ("rustls_native_certs", &["tls"]),
    ("rcgen", &["tls"]),
    ("opentelemetry", &["trace"]),
    ("opentelemetry_otlp", &["trace"]),
    ("opentelemetry_sdk", &["trace"]),
];

fn parts(module: &str) -> Vec<String> {
    module.split("::").map(str::to_owned).collect()
}

/// The levels of the crate of a file. `None` for the test tools and the program, and for the root of a crate.
fn levels(source: &Source) -> Option<Levels> {
    match source.path.split('/').collect::<Vec<_>>()[..] {
        [.., "lib.rs"] => None,
        ["src", "member", ..] => Some(MEMBER),
        ["src", "server", ..] => Some(SERVER),
        _ => None,
    }
}

/// What is wrong with the modules a file names.
fn violations(source: &Source) -> Vec<String> {
    let Some(levels) = levels(source) else { return Vec::new() };
    let level = |module: &str| levels.iter().position(|modules| modules.contains(&module));
    let (path, module) = (&source.path, source.top_module());
    let Some(own) = level(&module) else {
        return vec![format!(
            "{path}: `{module}` has no level; give it one in tests/project/layers.rs"
        )];
    };
    let mut found = Vec::new();
    for (line, named) in source.named_modules() {
        if named != module && level(&named).is_some_and(|other| other <= own) {
            found.push(format!("{path}:{line}: `{module}` names `{named}`, which is not below it"));
        }
        for (from, absent, why) in ABSENCES {
            let is_within = source.module().starts_with(&parts(from));
            if is_within && absent.contains(&named.as_str()) {
                found.push(format!("{path}:{line}: `{from}` must not know `{named}`: {why}"));
            }
        }
    }
    found
}

/// What is wrong with the crates a file names.
fn strangers(source: &Source) -> Vec<String> {
    if levels(source).is_none() {
        return Vec::new();
    }
    let (path, module) = (&source.path, source.top_module());
    let modules = source.named_modules();
    let mut found = Vec::new();
    for (line, head) in source.path_heads() {
        // `raft::…` after `use crate::raft` is the module, not the crate.
        let is_module = modules.iter().any(|(_, named)| *named == head);
        for (name, homes) in HOMES {
            if *name == head && !is_module && !homes.contains(&module.as_str()) {
                found.push(format!("{path}:{line}: the crate `{head}` is for {homes:?} alone"));
            }
        }
    }
    found
}

#[test]
fn every_module_uses_only_what_is_below_it() {
    let found: Vec<String> = library().iter().flat_map(violations).collect();
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// A name such as `crate::Cluster` would hide which module it is from.
#[test]
fn a_module_of_testing_uses_only_those_after_it() {
    let rank = |path: &[String]| TESTING.iter().position(|module| *module == path[1]);
    let is_within = |path: &[String]| path.len() > 1 && path[0] == "testing" && path[1] != "lib";
    let mut found = Vec::new();
    for source in library().iter().filter(|source| is_within(&source.module()) && !source.is_test())
    {
        let own = rank(&source.module())
            .unwrap_or_else(|| panic!("{} is in none of {TESTING:?}", source.path));
        for (word, path) in source.named_paths() {
            if !word.in_test && is_within(&path) && rank(&path).is_none_or(|other| other < own) {
                found.push(format!("{}:{}: {}", source.path, word.line, path.join("::")));
            }
        }
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn every_level_has_its_modules() {
    let sources = library();
    for module in SERVER.iter().chain(MEMBER).copied().flatten() {
        let there = *module == "pb" || sources.iter().any(|source| source.top_module() == *module);
        assert!(there, "`{module}` is gone; remove it from tests/project/layers.rs");
    }
}

#[test]
fn a_crate_is_named_in_its_home_only() {
    let found: Vec<String> = library().iter().flat_map(strangers).collect();
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn the_picture_in_the_documentation_has_these_levels() {
    let path = sources::root().join("ARCHITECTURE.md");
    let text = std::fs::read_to_string(path).expect("ARCHITECTURE.md is readable");
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for levels in [SERVER, MEMBER] {
        let drawn = levels.iter().map(|modules| match *modules {
            [module] => (*module).to_owned(),
            modules => format!("{{{}}}", modules.join(", ")),
        });
        let drawn = drawn.collect::<Vec<_>>().join(" → ");
        assert!(words(&text).contains(&drawn), "ARCHITECTURE.md does not say: {drawn}");
    }
}

/// Which modules of a module name which others of it, tests apart. The module's own file may name
/// its modules, and they what is in it.
fn siblings(sources: &[Source]) -> BTreeMap<String, BTreeSet<String>> {
    let known: BTreeSet<Vec<String>> = sources.iter().map(Source::module).collect();
    let mut named: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        let module = source.module();
        for (_, path) in source.named_paths().into_iter().filter(|(word, _)| !word.in_test) {
            let shared = module.iter().zip(&path).take_while(|(own, other)| own == other).count();
            if let (Some(own), Some(other)) = (module.get(..=shared), path.get(..=shared))
                && known.iter().any(|module| module.starts_with(other))
            {
                named.entry(own.join("::")).or_default().insert(other.join("::"));
            }
        }
    }
    named
}

/// Modules that name each other, be it through further ones.
fn cycles(named: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let reached = |from: &String| {
        let mut reached = BTreeSet::new();
        let mut waiting = vec![from];
        while let Some(module) = waiting.pop() {
            let others = named.get(module).into_iter().flatten();
            waiting.extend(others.filter(|other| reached.insert((*other).clone())));
        }
        reached
    };
    let all: BTreeMap<&String, BTreeSet<String>> =
        named.keys().map(|module| (module, reached(module))).collect();
    let in_cycle = all.iter().filter(|(module, reached)| reached.contains(**module));
    in_cycle
        .map(|(module, reached)| {
            let back = |other: &&String| all.get(other).is_some_and(|back| back.contains(*module));
            format!(
                "`{module}` and {:?} name each other",
                reached.iter().filter(back).collect::<Vec<_>>()
            )
        })
        .collect()
}

#[test]
fn modules_of_a_directory_do_not_name_each_other_in_cycles() {
    let found = cycles(&siblings(library()));
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

// The checks themselves, on code that must not pass.

#[test]
fn cycles_are_found() {
    let source = |path, text| Source::new(path, text);
    let a = source("src/member/mvcc/a.rs", "use super::{b::B, c};");
    let b = source("src/member/mvcc/b/within.rs", "use crate::mvcc::c::{self, C};");
    let c = source("src/member/mvcc/c.rs", "use super::Store; fn f() { super::a::g() }");
    let in_test = source("src/member/mvcc/c.rs", "#[cfg(test)] mod tests { use super::super::a; }");
    assert_eq!(cycles(&siblings(&[a, b, c])).len(), 3);
    let deep = [
        source("src/server/tls/x509/a.rs", "use super::b::B;"),
        source("src/server/tls/x509/b.rs", "use crate::tls::x509::a::A;"),
    ];
    assert_eq!(cycles(&siblings(&deep)).len(), 2);
    let a = source("src/member/mvcc/a.rs", "use super::c;");
    assert_eq!(cycles(&siblings(&[a, in_test])), Vec::<String>::new());
}

fn wrong(path: &str, text: &str) -> usize {
    let source = Source::new(path, text);
    violations(&source).len() + strangers(&source).len()
}

#[test]
fn a_name_above_is_found_however_it_is_written() {
    for text in [
        "use crate::engine::Engine;",
        "use crate::{error::Error, engine::Engine};",
        "use crate::{error::Error, engine};",
        "fn f() { crate::engine::g() }",
        "fn f() -> Vec<crate::engine::Engine> { vec![] }",
        "use super::engine;",
        "mod inner { use super::super::engine; }",
        "fn f() { select! { a = crate::engine::g() => {} } }",
    ] {
        assert_eq!(wrong("src/member/lease.rs", text), 1, "{text}");
    }
    assert_eq!(wrong("src/member/mvcc/tree.rs", "use super::super::engine::Engine;"), 1);
    assert_eq!(wrong("src/member/mvcc/mod.rs", "use super::engine::Engine;"), 1);
}

#[test]
fn a_name_below_or_within_passes() {
    for text in [
        "use crate::error::Error;",
        "use crate::lease::expiry;",
        "use super::error::Error;",
        "// use crate::engine::Engine;",
        "//! [`crate::engine::Engine`]",
        "const TEXT: &str = \"use crate::engine::Engine\";",
        "mod inner { use super::engine; }",
        "pub(super) fn f() {}",
        "use crate::error::{Error, engine::x};",
    ] {
        assert_eq!(wrong("src/member/lease.rs", text), 0, "{text}");
    }
    assert_eq!(wrong("src/member/mvcc/tree.rs", "use super::engine::Engine;"), 0);
}

#[test]
fn neighbours_absences_and_strangers_are_found() {
    assert_eq!(wrong("src/member/state/txn.rs", "use crate::raft::Node;"), 1);
    assert_eq!(wrong("src/server/api/kv.rs", "use kvorum_member::raft::Node;"), 1);
    assert_eq!(wrong("src/server/api/kv.rs", "use kvorum_member::storage::Storage;"), 1);
    assert_eq!(wrong("src/member/runtime/pins.rs", "use sled::Db;"), 1);
    assert_eq!(wrong("src/member/runtime/pins.rs", "use raft::RawNode;"), 1);
    assert_eq!(wrong("src/member/runtime/pins.rs", "use crate::raft; fn f() { raft::g() }"), 0);
    assert_eq!(wrong("src/member/storage/sled_storage.rs", "use sled::Db;"), 0);
    assert_eq!(wrong("src/member/etcd_files/bolt/read.rs", "use crate::pb::A;"), 1);
    assert_eq!(wrong("src/member/etcd_files/file.rs", "use crate::pb::A;"), 0);
    assert_eq!(wrong("src/member/unknown/mod.rs", ""), 1, "a module without a level");
}
