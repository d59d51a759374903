//! Rules that the compiler does not check: names that pure modules must not use, module
//! documentation at the start of every file, no leftover markers, and no
//! references in documents to things that do not exist.

use std::collections::BTreeSet;
use std::fs;
use std::sync::LazyLock;

use crate::sources::{Source, below, library, root};

/// Modules whose results depend only on their input, so that they are equal on all members.
const PURE: &[&str] = &["mvcc", "lease", "state", "raft"];

const READS: &str = "it reads stored values from disk: return a `Kv`, and let the caller read it";

/// Names a pure module has no use for. A dot means a method.
const IMPURE: &[(&str, &str)] = &[
    ("Instant", "time is handed in"),
    ("SystemTime", "time is handed in"),
    ("thread", "threads are the runtime's"),
    ("Mutex", "whoever owns a value locks it"),
    ("RwLock", "whoever owns a value locks it"),
    ("parking_lot", "whoever owns a value locks it"),
    ("tokio", "what waits is the runtime's"),
    ("async", "what waits is the runtime's"),
    ("await", "what waits is the runtime's"),
    ("getrandom", "random numbers are made before a command is proposed"),
    ("rand", "random numbers are made before a command is proposed"),
    ("fs", "files are of `log` and `storage`"),
    ("File", "files are of `log` and `storage`"),
    ("read_all", READS),
    ("read_all_with", READS),
    ("read_end_to_end", READS),
    ("read_into", READS),
    ("into_bytes", READS),
    (".read", READS),
    ("Reservation", "the memory of the process is the engine's"),
    ("net", "sockets are the API's"),
    ("env", "the environment is read by `config`"),
    ("HashMap", "its order is random: take a BTreeMap"),
    ("HashSet", "its order is random: take a BTreeSet"),
];

/// Where one of these names is harmless, and why.
const HARMLESS: &[(&str, &[&str], &str)] = &[
    (
        "src/member/mvcc/watch/index.rs",
        &["HashMap"],
        "looked up by key for every change, and never iterated",
    ),
    (
        "src/member/state/allowance.rs",
        &["Reservation", "read_all_with", "read_end_to_end", "read_into"],
        "a response, after the lock",
    ),
    ("src/member/state/answer.rs", &[".read", "into_bytes"], "a response, after the lock"),
    (
        "src/member/state/txn/compare.rs",
        &["read_each"],
        "compared values; a failed read stops the member",
    ),
    (
        "src/member/state/by_value.rs",
        &["read_each"],
        "a response that is sorted by value, after the lock",
    ),
    (
        "src/member/state/txn/store.rs",
        &[".read"],
        "a compared value; a failed read stops the member",
    ),
    ("src/member/state/auth/permissions.rs", &[".read"], "the field with the permissions to read"),
    (
        "src/member/mvcc/watch/large.rs",
        &["read_into"],
        "the events of a large write, after the lock",
    ),
    (
        "src/member/mvcc/record.rs",
        &["read_all_with"],
        "hashes, snapshots and checkpoints, after the lock",
    ),
    (
        "src/member/mvcc/watch/history.rs",
        &["Reservation", "read_into"],
        "events for watchers that are behind",
    ),
];

/// Documents in which paths and commands are looked up.
fn documents() -> Vec<String> {
    let pages = [
        "",
        "bench",
        "config",
        "docs",
        "packaging",
        "proto",
        "src/member/raft",
        "tests",
        "tests/chaos",
    ]
    .into_iter()
    .flat_map(|dir| fs::read_dir(root().join(dir)).unwrap());
    let pages = pages.map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.map(|path| path.strip_prefix(root()).unwrap().display().to_string()).collect()
}

/// Impure names outside tests.
fn impurities(source: &Source) -> Vec<String> {
    if !PURE.contains(&source.top_module().as_str()) {
        return Vec::new();
    }
    let harmless =
        |name| HARMLESS.iter().any(|(path, names, _)| *path == source.path && names.contains(name));
    let words = source.words();
    let found =
        words.iter().enumerate().filter(|(_, word)| !word.in_test).filter_map(|(at, word)| {
            let is_method = at > 0 && words[at - 1].text == ".";
            let is_named = |name: &str| {
                name == word.text || is_method && name.strip_prefix('.') == Some(&word.text)
            };
            let (name, why) = IMPURE.iter().find(|(name, _)| is_named(name) && !harmless(name))?;
            Some(format!("{}:{}: `{name}` in a pure module: {why}", source.path, word.line))
        });
    found.collect()
}

/// Comments that mark unfinished work.
fn markers(source: &Source) -> Vec<String> {
    // In two pieces, so that this file is not found.
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
    let mut found = Vec::new();
    for (at, line) in source.text.lines().enumerate() {
        let is_mark = |word: &str| marks.contains(&word);
        for mark in line.split(|c: char| !c.is_alphanumeric()).filter(|word| is_mark(word)) {
            found.push(format!("{}:{}: {mark}: do it, or file it", source.path, at + 1));
        }
    }
    found
}

/// A file that does not begin by saying what it is for.
fn without_module_comment(source: &Source) -> Option<String> {
    let is_unit_test = source.path.starts_with("src/") && source.is_test();
    let missing = !is_unit_test && !source.text.starts_with("//! ");
    missing.then(|| format!("{}: begins without a module comment (`//!`)", source.path))
}

/// What a document has between backticks on one line, and all of its code blocks.
fn quoted(text: &str) -> (Vec<&str>, Vec<&str>) {
    let (mut spans, mut blocks) = (Vec::new(), Vec::new());
    let mut in_block = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_block = !in_block;
        } else if in_block {
            blocks.push(line.trim());
        } else {
            spans.extend(line.split('`').skip(1).step_by(2));
        }
    }
    (spans, blocks)
}

/// Files that a document names and that are not there.
fn dead_paths(name: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let beside = root().join(name);
    for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
        let file = target.split('#').next().unwrap();
        let external = target.contains("://") || file.is_empty();
        if !external && !beside.with_file_name(file).exists() {
            found.push(format!("{name}: the link to {target} leads nowhere"));
        } else if let Some((_, anchor)) = target.split_once('#').filter(|_| !target.contains("://"))
        {
            let page = if file.is_empty() {
                text.to_owned()
            } else {
                fs::read_to_string(beside.with_file_name(file)).unwrap()
            };
            let anchor_of = |title: &str| {
                title
                    .trim_start_matches(['#', ' '])
                    .to_lowercase()
                    .replace(' ', "-")
                    .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
            };
            if !page.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor) {
                found.push(format!("{name}: the link to {target} leads to no heading"));
            }
        }
    }
    let directories =
        ["src/", "tests/", "docs/", "config/", "proto/", "bench/", "examples/", ".ci/"];
    for path in quoted(text).0 {
        let is_path = directories.iter().any(|directory| path.starts_with(directory))
            && path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
        if is_path && !root().join(path).exists() {
            found.push(format!("{name}: there is no {path}"));
        }
    }
    found
}

/// Commands that a document names and that would not run.
fn dead_commands(name: &str, text: &str, sources: &[&Source], recipes: &str) -> Vec<String> {
    let (spans, blocks) = quoted(text);
    let mut found = Vec::new();
    for command in spans.into_iter().chain(blocks) {
        let without_comment = command.split(" #").next().unwrap();
        let words: Vec<&str> =
            without_comment.split_whitespace().skip_while(|word| word.contains('=')).collect();
        let after = |flag: &str| words.iter().skip_while(|word| **word != flag).nth(1).copied();
        let mut complain = |what: String| found.push(format!("{name}: `{command}`: {what}"));
        match words.as_slice() {
            ["just", recipe, ..] => {
                let there = recipes.lines().any(|line| {
                    line.strip_prefix(recipe).is_some_and(|rest| rest.starts_with([':', ' ']))
                });
                if !there {
                    complain(format!("the justfile has no recipe {recipe}"));
                }
            }
            ["cargo", "test" | "run", ..] => {
                if let Some(example) = after("--example") {
                    let path = format!("examples/{example}.rs");
                    let is_declared = |manifest| {
                        let manifest = fs::read_to_string(root().join(manifest));
                        manifest.is_ok_and(|text| text.contains(&format!("name = \"{example}\"")))
                    };
                    if !sources.iter().any(|source| source.path == path)
                        && !after("--manifest-path").is_some_and(is_declared)
                    {
                        complain(format!("there is no {path}"));
                    }
                }
                let filter_follows = |flag: &str| {
                    let rest = words.iter().skip_while(|word| **word != flag).skip(2);
                    rest.copied().find(|word| !word.starts_with('-')).map(str::to_owned)
                };
                let (files, filter): (Vec<&Source>, _) = if let Some(test) = after("--test") {
                    let directory = format!("tests/{test}/");
                    let of_test = |path: &str| path.starts_with(&directory);
                    let files =
                        sources.iter().copied().filter(|source| of_test(&source.path)).collect();
                    (files, filter_follows("--test"))
                } else if let Some(package) = after("-p") {
                    let directory = format!("src/{}/", package.trim_start_matches("kvorum-"));
                    let files = sources.iter().filter(|source| source.path.starts_with(&directory));
                    (files.copied().collect(), filter_follows("-p"))
                } else {
                    continue;
                };
                if files.is_empty() {
                    complain("there is no such test".to_owned());
                } else if let Some(filter) = filter
                    && !files.iter().any(|source| has_test(source, &filter))
                {
                    complain(format!("no test is called {filter}"));
                }
            }
            _ => {}
        }
    }
    found
}

/// Whether a filter of `cargo test` finds something in the file.
fn has_test(source: &Source, filter: &str) -> bool {
    let module = source.path.trim_end_matches(".rs").replace('/', "::");
    let last = filter.rsplit("::").next().unwrap_or(filter);
    let function = |line: &str| line.split("fn ").nth(1).is_some_and(|rest| rest.contains(last));
    module.contains(filter) || source.text.lines().any(function)
}

/// Flags and constants that a document names and that nothing else knows.
fn dead_names(name: &str, text: &str, flags: &[&str], known: &BTreeSet<String>) -> Vec<String> {
    let mut found = Vec::new();
    for span in quoted(text).0 {
        let flag = span.split(['=', ' ']).next().unwrap();
        let is_flag = flag.len() > 3
            && flag.starts_with("--")
            && flag.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let is_flag = is_flag && !["--help", "--version"].contains(&flag);
        if is_flag && !flags.contains(&&flag[2..]) {
            found.push(format!("{name}: there is no flag {flag}"));
        }
        let last = span.rsplit("::").next().unwrap();
        let is_constant = last.contains('_')
            && last.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
            && !last.starts_with("ETCD_")
            && !last.starts_with("KVORUM_")
            && last != "REPOSITORY_URL";
        if is_constant && !known.contains(last) {
            found.push(format!("{name}: there is no constant {last}"));
        }
    }
    found
}

fn none(found: &[String]) {
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

fn document(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

fn everything() -> Vec<&'static Source> {
    static OTHERS: LazyLock<Vec<Source>> = LazyLock::new(|| {
        ["tests", "bench", "examples", "clients/rust"].into_iter().flat_map(below).collect()
    });
    library().iter().chain(OTHERS.iter()).collect()
}

#[test]
fn pure_modules_have_no_clock_thread_randomness_file_or_socket() {
    none(&library().iter().flat_map(impurities).collect::<Vec<_>>());
}

#[test]
fn exceptions_are_needed() {
    for (path, names, _) in HARMLESS {
        let source = Source::new(path, &document(path));
        for name in *names {
            let used = source.words().iter().any(|word| word.text == name.trim_start_matches('.'));
            assert!(used, "{path} needs no exception for {name} any more");
        }
    }
}

#[test]
fn no_comment_marks_unfinished_work() {
    none(&everything().into_iter().flat_map(markers).collect::<Vec<_>>());
}

#[test]
fn every_file_begins_by_saying_what_it_is_for() {
    none(&everything().into_iter().filter_map(without_module_comment).collect::<Vec<_>>());
}

#[test]
fn documents_name_files_that_exist() {
    let found = documents().into_iter().flat_map(|name| dead_paths(&name, &document(&name)));
    none(&found.collect::<Vec<_>>());
}

#[test]
fn documents_name_commands_that_run() {
    let (sources, recipes) = (everything(), document("justfile"));
    let found = documents()
        .into_iter()
        .flat_map(|name| dead_commands(&name, &document(&name), &sources, &recipes));
    none(&found.collect::<Vec<_>>());
}

#[test]
fn documents_name_flags_and_constants_that_exist() {
    let words = library().iter().flat_map(Source::words);
    let known: BTreeSet<String> = words.map(|word| word.text.clone()).collect();
    let flags: Vec<_> = kvorum_server::config::help::flags().collect();
    let flags: Vec<&str> = flags.iter().map(|flag| flag.name.as_str()).collect();
    // The other pages also name the flags of commands and of other programs.
    let of_kvorum = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "docs/limits.md"];
    let found = of_kvorum.iter().flat_map(|name| dead_names(name, &document(name), &flags, &known));
    none(&found.collect::<Vec<_>>());

    let name = "docs/compatibility.md";
    let page = document(name);
    let section = page.split("\n## ").find(|section| section.starts_with("Flags\n"));
    none(&dead_names(name, section.expect("the page has a section on flags"), &flags, &known));
}

#[test]
fn the_readmes_commands_are_what_ci_runs() {
    let readme = document("README.md");
    let (_, commands) = quoted(&readme);
    for command in ["cargo run", "cargo test --workspace"] {
        assert!(
            commands.iter().any(|line| line.split('#').next().unwrap().trim() == command),
            "README.md does not give the command `{command}`"
        );
    }
    assert!(document(".ci/run").contains("\nstep test "), ".ci/run runs others");
    assert!(document("tests/run.sh").contains(" cargo test --workspace --no-fail-fast "));
}

#[test]
fn each_ignored_test_names_the_recipe_that_runs_it() {
    /// These take minutes, and CONTRIBUTING.md lists them.
    const NOT_IN_CI: [&str; 2] = ["check-perf", "release-test"];
    let (recipes, ci) = (document("justfile") + &document("tests/upgrade.sh"), document(".ci/run"));
    let steps = ci.lines().filter_map(|line| line.strip_prefix("steps "));
    let steps: Vec<&str> = steps.flat_map(str::split_whitespace).collect();
    let mut found = Vec::new();
    for source in everything() {
        for rest in source.text.lines().filter_map(|line| line.trim().strip_prefix("#[ignore")) {
            let recipe = rest.strip_suffix("\"]").and_then(|reason| reason.rsplit_once(": just "));
            let runs = recipe.is_some_and(|(_, recipe)| {
                recipes.contains(&format!("tests/run.sh {recipe}"))
                    && (NOT_IN_CI.contains(&recipe) || steps.contains(&recipe))
            });
            if !runs && !rest.contains("started by") {
                found.push(format!("{}: no step of .ci/run runs #[ignore{rest}", source.path));
            }
        }
    }
    none(&found);
}

// The checks themselves, on what must not pass.

#[test]
fn impurities_are_found_outside_tests_and_comments() {
    let count = |path, text| impurities(&Source::new(path, text)).len();
    for text in [
        "use std::time::Instant;",
        "use std::{fs, io};",
        "fn f() { std::thread::sleep(D) }",
        "async fn f() {}",
        "fn f(place: Place) { place.read() }",
        "use crate::values::read_into;",
        "use crate::os::memory::Reservation;",
        "struct S { map: std::collections::HashMap<u8, u8> }",
    ] {
        assert_eq!(count("src/member/mvcc/tree.rs", text), 1, "{text}");
        assert_eq!(count("src/member/runtime/pins.rs", text), 0, "{text}");
    }
    assert_eq!(count("src/member/state/txn.rs", "// an Instant\n/// a thread\nfn f() {}"), 0);
    let test = "#[cfg(test)] mod tests { use std::fs; } use std::net::IpAddr;";
    assert_eq!(count("src/member/lease.rs", test), 1, "only the one behind the tests");
    assert_eq!(count("src/member/mvcc/watch/index.rs", "use std::collections::HashMap;"), 0);
}

#[test]
fn markers_are_found() {
    let count = |text: &str| markers(&Source::new("src/member/lease.rs", text)).len();
    assert_eq!(count(concat!("// TO", "DO: later")), 1);
    assert_eq!(count(concat!("fn f() {} // FIX", "ME")), 1);
}

#[test]
fn a_missing_module_comment_is_found() {
    let missing = |path, text| without_module_comment(&Source::new(path, text)).is_some();
    assert!(missing("src/member/lease.rs", "use std::io;\n//! late"));
    assert!(missing("tests/proto.rs", ""));
    assert!(!missing("src/member/lease.rs", "//! Leases."));
    assert!(!missing("src/member/lease/tests.rs", "use super::*;"));
}

#[test]
fn dead_documents_are_found() {
    let paths = |text| dead_paths("README.md", text).len();
    assert_eq!(
        paths(
            "[a](docs/limits.md) [b](docs/none.md#x) [c](https://x.y/z) [d](#here) [e](#none)\n# Here"
        ),
        2
    );
    assert_eq!(paths("`src/member/version.rs`, `src/errand.rs`, `src/a or b`"), 1);

    let sources = [
        Source::new("tests/crash/main.rs", "#[test]\nfn kill_nine() {}"),
        Source::new("src/member/lease/tests.rs", "fn never_early() {}"),
    ];
    let sources = sources.each_ref();
    let commands = |text| dead_commands("README.md", text, &sources, "check: fmt\nfix:\n").len();
    assert_eq!(commands("```\njust check\nKVORUM_SEED=1 cargo test --test crash kill\n```"), 0);
    assert_eq!(
        commands(
            "`cargo test -p kvorum-member lease` and `cargo test -p kvorum-member never_early`"
        ),
        0
    );
    assert_eq!(commands("`just checks`"), 1);
    assert_eq!(commands("`cargo test --test smash`"), 1);
    assert_eq!(commands("`cargo test --test crash drown`"), 1);
    assert_eq!(commands("`cargo test -p kvorum-member leash`"), 1);
    assert_eq!(commands("`cargo run --example embed`"), 1);

    let known = BTreeSet::from(["PIN_MAX".to_owned()]);
    let names = |text| dead_names("README.md", text, &["name"], &known).len();
    assert_eq!(names("`--name`, `--name=x`, `PIN_MAX`, `pins::PIN_MAX`"), 0);
    assert_eq!(names("`--nome`, `PIN_MIN`"), 2);
}
