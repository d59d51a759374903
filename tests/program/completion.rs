//! The completion scripts, run by bash, fish and zsh.

use std::process::Command;

/// Command lines, and what a shell offers at their end.
const CASES: &[(&str, &[&str])] = &[
    ("kvorum snap", &["snapshot"]),
    ("kvorum --snapshot-co", &["--snapshot-count"]),
    ("kvorum --name snapshot --wal", &["--wal-dir"]),
    ("kvorum --log-format ", &["console", "json"]),
    ("kvorum --log-format=", &["console", "json"]),
    ("kvorum --log-format=c", &["console"]),
    ("kvorum --name snap", &[]),
    ("kvorum snapshot s", &["save", "status"]),
    ("kvorum snapshot restore file --skip", &["--skip-hash-check"]),
    ("kvorum failo", &["failover"]),
    ("kvorum failover --withi", &["--within"]),
    ("kvorum completion b", &["bash"]),
    ("kvorum etc", &["etcdctl", "etcdutl"]),
    ("kvorum etcdutl h", &["hashkv"]),
    ("kvorum etcdctl member li", &["list"]),
    ("kvorum etcdctl member add m --lear", &["--learner"]),
    ("etcdctl mem", &["member"]),
    ("etcdctl --endpoints=http://localhost:2379 member li", &["list"]),
    ("etcdctl --endpoints localhost:2379 --debug member a", &["add"]),
    ("etcdctl --user member get key --keys", &["--keys-only"]),
    ("etcdctl member -w json pro", &["promote"]),
    ("etcdctl endpoint status -w t", &["table"]),
    ("etcdctl get key --sort-by=MO", &["MODIFY"]),
    ("etcdctl completion z", &["zsh"]),
    ("etcdctl get key --write-out=j", &["json"]),
];

/// Each script prints the offers for the line in `$LINE`, after it has read the file `$SCRIPT`.
const BASH: &str = r#"source "$SCRIPT"
COMP_LINE=$LINE COMP_POINT=${#LINE}
"_${LINE%% *}"
printf '%s\n' "${COMPREPLY[@]}""#;

const FISH: &str = r#"source "$SCRIPT"; complete -C "$LINE" | string split -f1 \t"#;

/// Zsh completes only on a terminal. The inner `compadd` lists the matches instead of showing them.
const ZSH: &str = r#"zmodload zsh/zpty
cat >.zshrc <<'END'
autoload compinit; compinit -u -D; source $SCRIPT
compadd() {
    if [[ ${@[1,(i)(-|--)]} == *-[OAD]\ * ]]; then builtin compadd "$@"; return; fi
    local -a matches; builtin compadd -O matches "$@"; print -rl -- $matches >>offers
    builtin compadd "$@"
}
try() { BUFFER=$LINE CURSOR=$#LINE; zle complete-word; exit }
zle -N zle-line-init try
END
: >offers
zpty shell "TERM=vt100 ZDOTDIR=. zsh -d -i"
while zpty -t shell; do
    (( SECONDS < 60 )) || { print -u2 "zsh does not end: $screen"; exit 1 }
    if zpty -rt shell part; then screen+=$part; else sleep 0.01; fi
done
while zpty -rt shell part; do screen+=$part; done
# An error begins with the name of a function or a file, and a line number.
[[ $screen != *[a-z]:<->:\ * ]] || print -u2 -r -- $screen
cat offers"#;

/// What a shell offers at the end of a line, in its own order.
fn offers(shell: &str, arguments: &[&str], line: &str) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let tool = line.starts_with("etcdctl").then_some("etcdctl");
    let mut kvorum = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    let script = kvorum.args(tool).args(["completion", shell]).output().unwrap().stdout;
    let path = directory.path().join("completion");
    std::fs::write(&path, script).unwrap();
    let output = Command::new(shell)
        .args(arguments)
        .current_dir(directory.path())
        .env("HOME", directory.path())
        .env("SCRIPT", path)
        .env("LINE", line)
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{line}");
    let printed = String::from_utf8(output.stdout).unwrap();
    // Fish prints a value together with its flag.
    let offers = printed.split_whitespace().filter_map(|offer| offer.rsplit('=').next());
    offers.map(str::to_owned).collect()
}

fn check(shell: &str, arguments: &[&str]) {
    for (line, expected) in CASES {
        let mut offers = offers(shell, arguments, line);
        offers.sort_unstable();
        offers.dedup();
        assert_eq!(offers, *expected, "{line}");
    }
}

#[test]
fn bash_completes_commands_flags_and_values() {
    let arguments = ["--norc", "-c", BASH];
    check("bash", &arguments);
    for line in ["kvorum --log-format ", "kvorum --log-format="] {
        assert_eq!(offers("bash", &arguments, line), ["json", "console"], "{line}");
    }
    // Without an offer, bash completes file names itself.
    assert_eq!(offers("bash", &arguments, "kvorum --data-dir=/"), [""; 0]);
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn fish_completes_commands_flags_and_values() {
    check("fish", &["--no-config", "-c", FISH]);
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn zsh_completes_commands_flags_and_values() {
    check("zsh", &["-f", "-c", ZSH]);
}
