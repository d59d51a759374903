//! Values with extra characters that editors, templates and shells add.

use std::path::{Path, PathBuf};

use super::super::tests::{accepted, refused, run_member, run_where, run_with};
use super::super::value::Value;
use super::super::{Config, Notice, Outcome};
use super::*;

#[test]
fn what_is_around_a_value_goes() {
    for (text, value) in [
        ("data\r", "data"),
        ("data\r\n", "data"),
        ("\u{feff}n1\u{a0}", "n1"),
        ("\"n1\"", "n1"),
        (" ' n1 ' ", "n1"),
        ("“n1”", "n1"),
        ("\"'n1'\"", "n1"),
        ("\"\"", ""),
        ("", ""),
        // Quotes around each item are not quotes around the whole value.
        ("\"a\",\"b\"", "\"a\",\"b\""),
        ("'{\"maxsize\": 1}'", "{\"maxsize\": 1}"),
        ("\"", "\""),
        ("it's", "it's"),
        ("a b", "a b"),
    ] {
        assert_eq!(strip(text), value, "{text:?}");
    }
    assert!(removed("data\r").contains("Windows line endings"));
    assert!(removed("\"n1\"").contains("quotes"));
    assert!(removed("n1\u{a0}").contains("white space"));
}

/// Parses for a new member.
fn run_new(args: &[&str], env: &[(&str, &str)]) -> Outcome {
    run_member(args, env, None, false)
}

fn says(notices: &[Notice], expected: &str) -> bool {
    notices.iter().any(|notice| notice.to_string().contains(expected))
}

#[test]
fn a_list_of_those_who_are_admitted_is_never_emptied() {
    for flag in [
        "client-cert-allowed-hostname",
        "host-whitelist",
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
    ] {
        for value in [",", " ", "\"\"", "' '"] {
            let (message, _) = refused(run_with(&[&format!("--{flag}={value}")], &[], None));
            assert!(message.contains("the list has no items"), "{flag}={value}: {message}");
        }
    }
    let (config, _) = accepted(run_with(&["--client-cert-allowed-hostname="], &[], None));
    assert!(config.client_cert_allowed_hostname.is_empty());
}

#[test]
fn variables_of_other_programs_are_not_logged() {
    let env = [("etcd_root_password", "secret"), ("etcd_name", "n1")];
    let (config, notices) = accepted(run_new(&[], &env));
    assert_eq!(config.name, "default");
    assert!(!says(&notices, "secret") && !says(&notices, "etcd_root_password"), "{notices:?}");
    assert!(
        says(&notices, "ignored environment variable etcd_name; did you mean ETCD_NAME?"),
        "{notices:?}"
    );
}

#[test]
fn a_script_with_windows_line_endings_starts_the_same_server() {
    let (config, notices) =
        accepted(run_new(&["--unsafe-no-fsync\r", "--name", "a", "--data-dir", "data\r"], &[]));
    assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("a", Some("data")));
    assert!(config.unsafe_no_fsync);
    assert!(says(
        &notices,
        "used the value \"data\\r\" (the command line) without a carriage return"
    ));
    let (config, notices) =
        accepted(run_new(&[], &[("ETCD_DATA_DIR", "data\r"), ("ETCD_PRE_VOTE", "false\r")]));
    assert_eq!((config.data_dir.to_str(), config.pre_vote), (Some("data"), false));
    assert!(says(&notices, "(environment variable ETCD_DATA_DIR) without a carriage return"));
    let (config, _) = accepted(run_with(&["--config-file=x.yml\r"], &[], Some("name: a")));
    assert_eq!(config.name, "a");
    // After `\` and a carriage return, the shell does not continue the command on the next line.
    let (message, exit_code) = refused(run_with(&["--name=a", "\r"], &[], None));
    assert!(message.contains("the script has Windows line endings"), "{message}");
    assert_eq!(exit_code, 1);
}

#[test]
fn data_that_etcd_put_into_an_untidy_directory_is_found() {
    let run = |args: &[&str], there: &[&str]| {
        let there: Vec<PathBuf> = there.iter().map(PathBuf::from).collect();
        run_where(args, |path: &Path| there.iter().any(|there| path == there))
    };
    let dirs = |(config, notices): (Config, Vec<Notice>)| {
        (
            config.data_dir.text(),
            config.wal_dir.text(),
            says(&notices, "using the existing data in"),
        )
    };
    let data = |text: &str| text.to_owned();
    for (args, there, expected) in [
        (&["--data-dir=d\r"][..], &["d/member"][..], (data("d"), data(""), false)),
        (&["--data-dir=d\r"], &["d\r/member"], (data("d\r"), data(""), true)),
        (&["--data-dir=d\r", "--data-dir=e"], &["d\r/member"], (data("e"), data(""), false)),
        (&["--name=n\r"], &["n\r.etcd/member"], (data("n\r.etcd"), data(""), true)),
        (&["--name=n\r", "--data-dir=d"], &["n\r.etcd/member"], (data("d"), data(""), false)),
        (&["--data-dir=d", "--wal-dir='w'"], &["d/member", "'w'"], (data("d"), data("'w'"), true)),
    ] {
        assert_eq!(dirs(accepted(run(args, there))), expected, "{args:?}");
    }
    let (message, _) = refused(run(&["--data-dir=d\r"], &["d/member", "d\r/member"]));
    assert!(message.contains("there is data both in \"d\" and in \"d\\r\""), "{message}");
}

#[test]
fn quotes_and_commas_of_templates_are_no_part_of_a_value() {
    for cluster in [
        "a=\"http://a:1\",b=\"http://b:1\"",
        "\"a=http://a:1\",\"b=http://b:1\"",
        "\"a=http://a:1,b=http://b:1\"",
        "a=http://a:1,b=http://b:1,",
        "a=http://a:1,\r\nb=HTTP://b:1\r",
        "“a=http://a:1”, ‘b’=http://b:1",
    ] {
        let env = [("ETCD_INITIAL_CLUSTER", cluster), ("ETCD_NAME", "'a'")];
        let (config, _) = accepted(run_new(&[], &env));
        assert_eq!(config.name, "a");
        assert_eq!(config.initial_cluster.text(), "a=http://a:1,b=http://b:1", "{cluster}");
    }
    let (config, _) = accepted(run_new(
        &[
            "--listen-metrics-urls=http://127.0.0.1:1,",
            "--feature-gates='InitialCorruptCheck'=\"true\",",
            "--log-outputs=stderr, /log",
        ],
        &[("ETCD_DATA_DIR", "\"\""), ("ETCD_WAL_DIR", "\u{a0}")],
    ));
    assert_eq!(config.listen_metrics_urls.text(), "http://127.0.0.1:1");
    assert_eq!(config.feature_gates.text(), "InitialCorruptCheck=true");
    assert_eq!(config.log_outputs.text(), "stderr,/log");
    assert_eq!((config.data_dir.text(), config.wal_dir), ("default.etcd".to_owned(), None));
    assert!(refused(run_with(&["--listen-peer-urls=,"], &[], None)).0.contains("URL scheme"));
}

#[test]
fn what_a_word_processor_writes_for_dashes_is_named() {
    for (args, expected, code) in [
        (&["–name=a"][..], "It starts with – (U+2013)", 1),
        (&["—name", "a"], "instead of --, probably from a word processor: write --name", 1),
        (&["-–name=a"], "-–name: did you mean --name?", 2),
        (&["--name\u{a0}a"], "contains white space that does not separate arguments", 2),
        (&["--Name=a"], "-Name: did you mean --name?", 2),
        (&["--data_dir=a"], "-data_dir: did you mean --data-dir?", 2),
    ] {
        let (message, exit_code) = refused(run_with(args, &[], None));
        assert!(message.contains(expected), "{args:?}\n{message}");
        assert_eq!(exit_code, code, "{args:?}");
    }
    let (config, _) = accepted(run_with(&["\u{a0}--name=a"], &[], None));
    assert_eq!(config.name, "a");
}

#[test]
fn a_variable_may_say_what_its_flag_says() {
    let args = ["--name=a", "--name=b", "--pre-vote"];
    let env = [("ETCD_NAME", "\"b\""), ("ETCD_PRE_VOTE", "true"), ("ETCD_WAL_DIR", "w")];
    let (config, notices) = accepted(run_with(&args, &env, None));
    assert_eq!((config.name.as_str(), config.wal_dir.text()), ("b", "w".to_owned()));
    assert!(!notices.iter().any(|notice| matches!(notice, Notice::EnvironmentUnknown { .. })));
    let (message, _) = refused(run_with(&args, &[("ETCD_NAME", "a")], None));
    assert!(message.contains("conflicting environment variable is shadowed"), "{message}");
}

#[test]
fn variables_that_are_almost_known_are_pointed_out() {
    let env =
        [("etcd_log_level", "warn"), ("ETCD_NMAE", "a"), ("ETCD_PORT", "tcp://10.0.0.1:2379")];
    let (_, notices) = accepted(run_with(&[], &env, None));
    assert!(
        says(&notices, "ignored environment variable etcd_log_level; did you mean ETCD_LOG_LEVEL?"),
        "{notices:?}"
    );
    assert!(says(&notices, "ignored environment variable ETCD_NMAE; did you mean ETCD_NAME?"));
    // Kubernetes sets this variable for a service named etcd.
    assert!(!says(&notices, "ignored environment variable ETCD_PORT"));
}

#[test]
fn the_cluster_of_one_member_follows_its_peer_urls() {
    for args in [
        &["--initial-advertise-peer-urls=http://10.0.0.1:2380"][..],
        &["--name=default", "--initial-advertise-peer-urls=http://127.0.0.1:2380"],
    ] {
        let (config, _) = accepted(run_member(args, &[], None, false));
        let peer_url = config.initial_advertise_peer_urls.text();
        assert_eq!(config.initial_cluster.text(), format!("default={peer_url}"));
    }
    // The server checks later whether localhost resolves to that address.
    let cluster = "--initial-cluster=default=http://localhost:2380";
    accepted(run_member(
        &[cluster, "--initial-advertise-peer-urls=http://127.0.0.1:2380"],
        &[],
        None,
        false,
    ));
}
