use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use super::super::parse::parse_with;
use super::super::tests::run_member;
use super::super::{Config, Outcome, Url, flag};
use super::*;

/// Fails if the configuration, its notices or its errors show the word `s3cret`.
#[track_caller]
fn assert_hidden(outcome: Outcome) {
    let said = match &outcome {
        Outcome::Run { config, .. } => format!("{outcome:?} {:?}", config.validate()),
        _ => format!("{outcome:?}"),
    };
    assert!(!said.contains("s3cret"), "{said}");
}

/// Sets a flag on the command line, in the environment, in both, and in a file.
fn assert_hidden_everywhere(name: &str, value: &str) {
    let (argument, variable) = (format!("--{name}={value}"), flag::env_name(name));
    assert_hidden(run_member(&[&argument], &[], None, false));
    assert_hidden(run_member(&[], &[(&variable, value)], None, false));
    assert_hidden(run_member(&[&format!("--{name}=")], &[(&variable, value)], None, false));
    let key = flag::Flag::named(name).and_then(flag::Flag::yaml_path).unwrap_or(name);
    assert_hidden(run_member(&["--config-file=x"], &[], Some(&format!("{key}: {value:?}")), false));
}

#[test]
fn secret_flags_are_never_shown() {
    for name in [
        "auth-token",
        "discovery",
        "discovery-password",
        "discovery-token",
        "discovery-user",
        "join-user",
    ] {
        assert_hidden_everywhere(name, "s3cret");
        assert_hidden_everywhere(name, "'s3cret'\r");
    }
    assert_hidden_everywhere("initial-cluster-token", "s3cret");
    assert_hidden_everywhere("key-file", "-----BEGIN PRIVATE KEY-----\ns3cret");
    let config = Config { discovery_token: "s3cret".to_owned(), ..Config::default() };
    assert!(!format!("{:?}", config.validate().unwrap_err()).contains("s3cret"));
}

#[test]
fn passwords_in_urls_are_never_shown() {
    let urls = || flag::all().map(|flag| flag.name).filter(|name| name.ends_with("-urls"));
    let others = ["cors", "discovery-endpoints", "discovery-proxy", "distributed-tracing-address"];
    for url in ["http://u:s3cret@h:1", "http://h:1,https://u:s3cret,/@s3cret@h:1", "u:s3cret@h:1"] {
        for name in urls().chain(others) {
            assert_hidden_everywhere(name, url);
        }
        assert_hidden_everywhere("initial-cluster", &format!("default={url}"));
        assert!(!url.parse::<Url>().unwrap_err().contains("s3cret"));
    }
}

#[test]
fn mistakes_around_a_secret_do_not_show_it() {
    for args in [
        &["---discovery-password=s3cret"][..],
        &["–discovery-password=s3cret"],
        &["--discovery-password s3cret"],
        &["--name a --discovery-password s3cret"],
        &["--discovery-password=", "s3cret"],
        &["--discovery-password", "my", "s3cret"],
        &["--discovery-pasword", "s3cret"],
        &["--discovery-pasword=s3cret"],
        &["ETCD_ROOT_PASSWORD=s3cret"],
        &["http://u:s3cret@h:1"],
    ] {
        assert_hidden(run_member(args, &[], None, false));
    }
    for name in ["ETCD_ROOT_PASSWORD", "ETCD_DISCOVERY_PASWORD", "etcd_discovery_password"] {
        assert_hidden(run_member(&[], &[(name, "s3cret")], None, false));
    }
    for file in [
        "root-password: s3cret",
        "discovery-config:\n  client:\n    auth:\n      password:s3cret",
        "discovery-config: {client: {auth: {password:s3cret}}}",
        "discovery-config: {client: {auth: {password: [s3cret]}}}",
        "discovery-config: {client: {auth: {password: *s3cret}}}",
    ] {
        assert_hidden(run_member(&["--config-file=x"], &[], Some(file), false));
    }
    let broken = |text: &str| OsString::from_vec([text.as_bytes(), &[0xff]].concat());
    let parse =
        |args: Vec<_>, env: Vec<_>| parse_with(args, env, |_| Ok(vec![]), |_| true, || None);
    assert_hidden(parse(vec![broken("--discovery-password=s3cret")], vec![]));
    assert_hidden(parse(vec!["--discovery-password".into(), broken("s3cret")], vec![]));
    assert_hidden(parse(vec![], vec![("ETCD_ROOT_PASSWORD".into(), broken("s3cret"))]));
}

#[test]
fn only_users_are_removed_from_urls() {
    assert_eq!(
        without_users("http://u:p,w@a:1,b:2,u:p@c:3,https://t@d"),
        "http://a:1,b:2,c:3,https://d"
    );
    for same in ["m@a=http://a:1,m@b=http://b:1", "unix:///run/m@a", "unix:m@a", "m@a", ""] {
        assert_eq!(without_users(same), same);
    }
}
