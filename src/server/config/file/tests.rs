//! Configuration files as written by people, editors and templates. The expected results are
//! those of `embed.ConfigFromFile` in etcd 3.7.1.

use std::time::Duration;

use super::super::tests::{accepted, refused, run_file};
use super::super::value::Value;
use super::super::{AutoCompaction, Config, Notice};

fn read(text: &str) -> (Config, Vec<Notice>) {
    accepted(run_file(text.as_bytes().to_vec()))
}

fn refusal(text: &str) -> String {
    let (message, exit_code) = refused(run_file(text.as_bytes().to_vec()));
    assert_eq!(exit_code, 1);
    message
}

fn says(notices: &[Notice], expected: &str) -> bool {
    notices.iter().any(|notice| notice.to_string().contains(expected))
}

#[test]
fn every_encoding_of_an_editor_is_read() {
    let text = "name: n1\r\ndata-dir: d\r\nmax-txn-ops: 9\r\n";
    let (plain, _) = read(text);
    assert_eq!((plain.name.as_str(), plain.max_txn_ops), ("n1", 9));
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        "\u{feff}".chars().chain(text.chars()).flat_map(|c| unit(c as u16)).collect()
    };
    for bytes in [
        format!("\u{feff}{text}").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        text.replace("\r\n", "\r").into_bytes(),
    ] {
        assert_eq!(accepted(run_file(bytes)).0, plain);
    }
    let (message, _) = refused(run_file(b"name: n1\n# f\xfcr\n".to_vec()));
    assert!(message.contains("line 2: the file is neither UTF-8 nor UTF-16"), "{message}");
    assert!(message.contains("x.yml") && message.contains("save the file as UTF-8"), "{message}");
}

#[test]
fn truth_values_and_numbers_are_those_of_yaml_1_1() {
    let (config, _) = read(
        "strict-reconfig-check: no
enable-pprof: On
pre-vote: 'off'
force-new-cluster: N
unsafe-no-fsync: y
client-transport-security: {auto-tls: yes}
quota-backend-bytes: 8.589934592e+09
max-request-bytes: 1_000_000
max-txn-ops: 0x100
max-learners: \"3\"
grpc-keepalive-min-time: 1e+10
warning-apply-duration: 250ms
auto-compaction-mode: revision
auto-compaction-retention: 1e+06
",
    );
    assert!(!config.strict_reconfig_check && !config.pre_vote && !config.force_new_cluster);
    assert!(config.enable_pprof && config.unsafe_no_fsync && config.auto_tls);
    assert_eq!(config.quota_bytes(), 8_589_934_592);
    assert_eq!(
        (config.max_request_bytes, config.max_txn_ops, config.max_learners),
        (1_000_000, 256, 3)
    );
    assert_eq!(config.grpc_keepalive_min_time, Duration::from_secs(10));
    assert_eq!(config.warning_apply_duration, Duration::from_millis(250));
    assert_eq!(config.auto_compaction(), Ok(Some(AutoCompaction::Revision(1_000_000))));
}

#[test]
fn a_text_is_never_made_into_something_else() {
    for text in [
        "010",
        "1e3",
        "on",
        "n",
        "0x1f",
        "1_000",
        "+5",
        "1.10",
        ".5",
        "1:30",
        "2024-01-31",
        "true",
        "18446744073709551616",
    ] {
        let (config, _) = read(&format!("name: {text}\ninitial-cluster-token: {text}\n"));
        assert_eq!((config.name.as_str(), config.initial_cluster_token.as_str()), (text, text));
    }
    // Null values, and texts that look like null.
    assert_eq!(read("name: ~").0.name, "default");
    assert_eq!(read("name: null").0.name, "default");
    assert_eq!(read("name: 'null'").0.name, "null");
    assert_eq!(read("name: !!str null").0.name, "null");
}

#[test]
fn what_reads_otherwise_than_it_looks_is_pointed_out() {
    let (config, notices) = read("heartbeat-interval: 0100\nelection-timeout: 01000\n");
    assert_eq!((config.heartbeat_interval, config.election_timeout), (64, 512));
    assert!(
        says(&notices, "line 1: heartbeat-interval: 0100 is the octal number 64"),
        "{notices:?}"
    );
    let (config, notices) = read("max-txn-ops: 007\ngrpc-keepalive-timeout: 20\n");
    assert_eq!((config.max_txn_ops, config.grpc_keepalive_timeout.as_nanos()), (7, 20));
    assert!(!says(&notices, "octal"));
    assert!(says(&notices, "grpc-keepalive-timeout: 20 is 20ns; for seconds write 20s"));
}

#[test]
fn a_point_between_thousands_is_a_fraction_as_in_etcd_and_causes_a_warning() {
    let (config, notices) = read("snapshot-count: 50.000\nquota-backend-bytes: 8.589934592e+09");
    assert_eq!(config.snapshot_count, 50);
    assert!(says(&notices, "line 1: snapshot-count: 50.000 is 50,"), "{notices:?}");
    assert!(says(&notices, "write 50 or 50000") && !says(&notices, "line 2"), "{notices:?}");
}

#[test]
fn the_refusal_of_a_number_with_a_unit_names_the_unit_of_the_flag() {
    for (text, unit) in [
        ("heartbeat-interval: 300ms", "milliseconds"),
        ("election-timeout: 3s", "milliseconds"),
        ("auth-token-ttl: 5m", "seconds"),
    ] {
        let message = refusal(text);
        assert!(message.contains(&format!("number of {unit}, without a unit")), "{message}");
    }
}

#[test]
fn a_quoted_retention_is_decimal_as_on_the_command_line() {
    for (written, retention) in
        [("\"010\"", "010"), ("010", "8"), ("'1e+01'", "10"), ("'10h'", "10h")]
    {
        let (config, _) = read(&format!("auto-compaction-retention: {written}"));
        assert_eq!(config.auto_compaction_retention, retention, "{written}");
    }
}

#[test]
fn an_empty_list_of_names_restricts_nobody() {
    for nothing in ["[]", "\"\"", "", "['']"] {
        read(&format!("client-transport-security:\n  allowed-cn: {nothing}"));
    }
}

#[test]
fn capitals_in_keys_do_not_matter() {
    let (config, notices) = read(
        "Name: n1\nDATA-DIR: data\nClient-Transport-Security:\n  Cert-File: /c\n  KEY-FILE: /k\n\
         Experimental-Max-Learners: 3\n",
    );
    assert_eq!((config.name.as_str(), config.data_dir.to_str()), ("n1", Some("data")));
    assert_eq!(config.cert_file.text() + &config.key_file.text(), "/c/k");
    assert_eq!(config.max_learners, 3);
    assert!(!says(&notices, "unknown key"), "{notices:?}");
}

#[test]
fn what_is_not_used_is_named() {
    for (text, name, expected) in [
        ("name: a\nname: b", "b", "line 1: ignored the value of name, because line 2"),
        ("name: a\nNAME: b", "a", "line 2: ignored the value of NAME, because line 1"),
        ("NAME: a\nname: b", "b", "line 1: ignored the value of NAME, because line 2"),
        ("name: a\n---\nname: b", "a", "line 2: a second document begins"),
        ("# name: a\n", "default", "the configuration file is empty"),
        (
            "name: a\nlog_level: warn",
            "a",
            "line 2: ignored unknown key log_level, as in etcd; did you mean log-level?",
        ),
        ("x: &x {name: b}\nname: a\n<<: *x", "b", "line 2: ignored the value of name"),
        ("name: a\ncert-file: /c", "a", "did you mean client-transport-security.cert-file?"),
    ] {
        let (config, notices) = read(text);
        assert_eq!(config.name, name, "{text}");
        assert!(says(&notices, expected), "{text}\n{notices:?}");
    }
    for (text, name) in [
        ("%YAML 1.1\n---\nname: a\n...\n", "a"),
        ("name: a\nname: a", "a"),
        ("x: &x {name: b, max-txn-ops: 9}\n<<: *x\nname: a", "a"),
        ("x: [&x {name: b}, &y {name: c}]\n<<: [*x, *y]", "b"),
        ("x: &x b\nname: *x", "b"),
        ("name:\n  a", "a"),
        ("name: >-\n  a\n", "a"),
        ("{name: a}", "a"),
    ] {
        let (config, notices) = read(text);
        assert_eq!(config.name, name, "{text}");
        assert!(!says(&notices, ": ignored "), "{text}\n{notices:?}");
    }
}

#[test]
fn lists_are_written_with_commas_or_as_lists() {
    for urls in [
        "http://127.0.0.1:1,http://127.0.0.1:2",
        "'http://127.0.0.1:2, http://127.0.0.1:1,'",
        "[http://127.0.0.1:1, http://127.0.0.1:2]",
        "\n- http://127.0.0.1:1\n- http://127.0.0.1:2",
        "http://127.0.0.1:1,\n  http://127.0.0.1:2",
    ] {
        let (config, _) = read(&format!("listen-client-urls: {urls}"));
        assert_eq!(config.listen_client_urls.text(), "http://127.0.0.1:1,http://127.0.0.1:2");
    }
    let (config, _) =
        read("log-outputs: stderr\ncipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]");
    assert_eq!(config.log_outputs.text(), "stderr");
    let (config, _) = read("initial-cluster:\n- default=http://a:1\n- b=http://b:1\n");
    assert_eq!(config.initial_cluster.text(), "b=http://b:1,default=http://a:1");
}

#[test]
fn a_mistake_is_named_with_its_line_and_its_value() {
    for (text, expected) in [
        (
            "name: a\nmax-txn-ops: many",
            &["where: --max-txn-ops=many (file x.yml, line 2, key max-txn-ops)", "whole number"][..],
        ),
        ("max-txn-ops: 1.5", &["invalid value \"1.5\" for max-txn-ops"]),
        ("max-txn-ops: 1:30", &["invalid value \"1:30\" for max-txn-ops"]),
        ("quota-backend-bytes: 8G", &["invalid value \"8G\"", "write a whole number"]),
        ("pre-vote: perhaps", &["invalid value \"perhaps\" for pre-vote", "true or false"]),
        ("name: {a: b}", &["name: not a single value", "line 1"]),
        ("Peer-Transport-Security: yes", &["invalid Peer-Transport-Security"]),
        ("discovery-config: {client: {auth: {password: [a]}}}", &["invalid value \"(hidden)\""]),
        ("feature-gates:\n  InitialCorruptCheck: true", &["feature-gates: not a single value"]),
        ("name: a\nheartbeat-interval: 1000", &["at least as 5 times", "(the default)"]),
        ("election-timeout: 10", &["(file x.yml, line 1, key election-timeout)"]),
        ("name: a\n\tdata-dir: b", &["the file is not YAML", "found a tab"]),
        ("name: a\ndata-dir:b\nwal-dir: c", &["line "]),
        ("name:a", &["with a space after each colon"]),
        (
            "a: b\nname:\u{a0}n1\nc: d",
            &["line 2 contains U+00A0, which YAML does not accept as a space"],
        ),
        (
            "name: {{ name }}",
            &["line 1 contains {{, probably from a template that was not processed"],
        ),
        ("ETCD_NAME=a\nETCD_DATA_DIR=b\n", &["environment variables", "EnvironmentFile="]),
        (
            "client-transport-security:\n  allowed-cn: [a]",
            &["allowed-cn is not supported", "allowed-hostname", "line 2"],
        ),
        ("? [a]\n: b", &["line 1: a key is not a text"]),
        ("<<: a", &["line 1: << takes a section"]),
    ] {
        let message = refusal(text);
        for expected in expected {
            assert!(message.contains(expected), "{text}\n{expected}\n{message}");
        }
    }
}

#[test]
fn a_file_that_grows_without_end_is_refused() {
    // Each line has ten aliases of the line before.
    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for line in 1..10 {
        let items = vec![format!("*a{}", line - 1); 10].join(", ");
        text.push_str(&format!("a{line}: &a{line} [{items}]\n"));
    }
    assert!(refusal(&text).contains("the file has more than 10000 values"));
    let deep = format!("a: {}{}", "[".repeat(50), "]".repeat(50));
    assert!(refusal(&deep).contains("20 levels"));
}
