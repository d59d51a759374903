//! A setting that restricts access or names the data is used, or the start is refused.

use std::ffi::OsString;
use std::path::Path;

use crate::config::Outcome;
use crate::config::parse::parse_with;

const TLS: &str =
    "--cert-file=c --key-file=k --trusted-ca-file=ca --advertise-client-urls=https://h:1";
const TLS_FILE: &str = "listen-client-urls: https://127.0.0.1:1\n\
    client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca}\n";

/// Parses flags and variables, with a configuration file unless `file` is empty. The directories in `members` have data.
/// Returns the message of a refusal.
fn refusal(words: &str, file: &str, members: &[&str]) -> Option<String> {
    let (mut flags, variables): (Vec<&str>, Vec<&str>) =
        words.split_whitespace().partition(|word| word.starts_with("--"));
    if !file.is_empty() {
        flags.push("--config-file=x.yml");
    }
    let variables = variables.iter().map(|word| word.split_once('=').unwrap());
    let outcome = parse_with(
        flags.iter().map(OsString::from),
        variables.map(|(name, value)| (name.into(), value.into())),
        |_| Ok(file.into()),
        |path| members.iter().any(|member| path == Path::new(member).join("member")),
        || None,
    );
    match outcome {
        Outcome::Run { .. } => None,
        Outcome::Fail { message, exit_code: 1 } => Some(message),
        other => panic!("{words} {file}: {other:?}"),
    }
}

#[track_caller]
fn assert_refused(words: &str, file: &str, members: &[&str], expected: &str) {
    let message = refusal(words, file, members).unwrap_or_default();
    assert!(message.contains(expected), "{words} {file}: {message:?}");
}

#[track_caller]
fn assert_starts(words: &str, file: &str, members: &[&str]) {
    assert_eq!(refusal(words, file, members), None, "{words} {file}");
}

#[test]
fn a_restriction_beside_a_file_is_refused_unless_the_file_has_it() {
    for words in ["--client-cert-auth", "ETCD_TRUSTED_CA_FILE=ca"] {
        assert_refused(words, "name: a", &["a.etcd"], "in the section client-transport-security");
        assert_starts(words, TLS_FILE, &[]);
    }
    assert_refused("--client-crl-file=l", TLS_FILE, &[], "client-crl-file at the top level");
    assert_starts("--client-cert-auth=false --host-whitelist=* --log-level=warn", "name: a", &[]);
}

#[test]
fn a_directory_beside_a_file_is_refused_unless_the_data_is_found() {
    for words in ["--data-dir=v", "ETCD_DATA_DIR=v"] {
        for members in [&[][..], &["v"], &["v", "default.etcd"]] {
            assert_refused(words, "log-level: warn", members, "set data-dir at the top level");
        }
        assert_starts(words, "log-level: warn", &["default.etcd"]);
        assert_starts(words, "data-dir: other", &[]);
    }
    assert_starts("--data-dir=default.etcd", "log-level: warn", &[]);
    assert_refused("--name=a", "log-level: warn", &["a.etcd"], "directory of that name");
    assert_starts("--name=a", "log-level: warn", &[]);
    for words in ["--join=http://h:1", "--initial-snapshot=f", "--wal-dir=w"] {
        assert_refused(words, "data-dir: v", &[], "beside a configuration file");
        assert_starts(words, "data-dir: v", &["v"]);
    }
}

#[test]
fn a_misspelled_or_misplaced_key_is_refused_if_it_matters() {
    for (file, right) in [
        ("data_dir: v", "data-dir at the top level"),
        ("etcd: {dataDir: v}", "data-dir at the top level"),
        ("client-cert-auth: yes", "client-cert-auth in the section client-"),
        ("peer-trusted-ca-file: c", "trusted-ca-file in the section peer-"),
        ("peer-transport-securty: {client-cert-auth: true}", "in the section peer-"),
        ("client-transport-security: {trusted-ca-flie: c}", "trusted-ca-file in the"),
        ("client-transport-security: {crl-file: l}", "client-crl-file at the top level"),
        ("peer-transport-security: {peer-crl-file: l}", "peer-crl-file at the top level"),
    ] {
        assert_refused("", file, &[], right);
    }
    for file in ["owner: team", "client-cert-auth: no", "data_dir:", "data_dir: v\ndata-dir: v"] {
        assert_starts("", file, &[]);
    }
    assert_starts("", "data_dir: v", &["default.etcd"]);
}

#[test]
fn a_misspelled_variable_is_refused_but_not_that_of_another_program() {
    assert_refused("ETCD_DATADIR=v", "", &[], "write ETCD_DATA_DIR instead");
    assert_refused("etcd_data_dir=v", "", &[], "write ETCD_DATA_DIR instead");
    assert_refused("ETCD_CLIENT_CERT_AUT=true", "", &[], "write ETCD_CLIENT_CERT_AUTH instead");
    assert_refused("ETCD_CONFIGFILE=f", "", &["default.etcd"], "write ETCD_CONFIG_FILE instead");
    assert_starts("etcd_data_dir=v --data-dir=v", "", &[]);
    let others = "ETCD_HOST=h ETCD_DATA=d ETCD_LOG_DIR=l ETCD_CONF_FILE=f ETCD_CLIENT_PORT=1";
    assert_starts(others, "", &[]);
    for name in ["CLIENT_CERT_PATH", "PEER_CLIENT_CERT_PATH", "CLIENT_CRT_FILE", "PEER_CRT_FILE"] {
        assert_starts(&format!("ETCD_{name}=/pki/client.crt"), "", &[]);
    }
    assert_refused("ETCD_CLIENT_CRT_AUTH=yes", "", &[], "write ETCD_CLIENT_CERT_AUTH instead");
    assert_refused("ETCD_CLIENT_CLR_FILE=l", "", &[], "write ETCD_CLIENT_CRL_FILE instead");
}

#[test]
fn certificates_are_not_demanded_of_a_listener_without_tls() {
    for (urls, is_refused) in [
        ("http://0.0.0.0:1", true),
        ("http://127.0.0.1:1", true),
        ("https://10.0.0.1:1,http://10.0.0.1:2", true),
        ("https://10.0.0.1:1 --listen-client-http-urls=http://10.0.0.1:2", true),
        ("https://10.0.0.1:1,http://127.0.0.1:2,http://localhost:3,http://[::1]:4", false),
        ("https://10.0.0.1:1,unix://socket", false),
        ("https://10.0.0.1:1 --listen-metrics-urls=http://0.0.0.0:2", false),
    ] {
        let found = refusal(&format!("{TLS} --listen-client-urls={urls}"), "", &[]);
        assert_eq!(found.is_some(), is_refused, "{urls}: {found:?}");
    }
    let peers = "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca";
    assert_starts(peers, "", &[]);
    for flag in ["--peer-client-cert-auth", "--peer-cert-allowed-cn=a"] {
        assert_starts(&format!("{peers} {flag}"), "", &[]);
        let open = format!("{peers} {flag} --listen-peer-urls=http://0.0.0.0:2380");
        assert_refused(&open, "", &[], "cannot apply to http://0.0.0.0:2380");
    }
}

#[test]
fn a_server_in_memory_refuses_directories_that_it_does_not_use() {
    for words in ["--data-dir=d", "--data-dir=default.etcd", "--wal-dir=w"] {
        assert_refused(&format!("--in-memory {words}"), "", &[], "all data would be lost");
    }
    assert_starts("--in-memory --name=a", "", &[]);
    assert_starts("--in-memory --data-dir=d --auto-tls", "", &[]);
}

#[test]
fn a_repeated_section_or_a_second_document_hides_no_critical_key() {
    let first = "client-transport-security: {trusted-ca-file: ca}\n";
    let second = "client-transport-security: {cert-file: c, key-file: k}\n";
    assert_refused("", &format!("{first}{second}"), &[], "its section is repeated");
    assert_refused(
        "",
        "name: a\n---\nname: b\n---\ndata-dir: d",
        &[],
        "the key data-dir is ignored",
    );
    assert_starts("", &format!("{first}{TLS_FILE}"), &[]);
    assert_starts("", "data-dir: a\ndata-dir: b\n---\nname: [", &[]);
}

#[test]
fn an_empty_data_directory_does_not_replace_one_with_data() {
    assert_refused("", "data-dir: old\ndata-dir: new", &["old"], "the data that it names");
    assert_refused("--data-dir=old", "data-dir: new", &["old"], "the data that it names");
    assert_starts("--data-dir=old", "data-dir: new", &["old", "new"]);
}

#[test]
fn the_old_key_of_the_ca_is_refused() {
    let file = "client-transport-security: {cert-file: c, key-file: k, ca-file: ca}";
    assert_refused("", file, &[], "write trusted-ca-file in the section client-transport-security");
}
