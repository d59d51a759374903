//! Which arguments select which groups, and which are refused.

use super::*;

/// Parses `line` on a machine with this version of etcd.
fn parse(line: &str, etcd: Option<&str>) -> Result<Box<Options>, String> {
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let etcd = etcd.map(|version| Program {
        path: "/nonexistent/etcd".into(),
        product: Product::Etcd,
        version: version.to_owned(),
        is_slow_build: false,
    });
    match Request::parse_with(&arguments, || etcd)? {
        Request::Run(options) => Ok(options),
        Request::Help | Request::List => panic!("{line:?} starts no run"),
    }
}

fn assert_refused(line: &str, etcd: Option<&str>, reason: &str) {
    let error = parse(line, etcd).err().unwrap_or_else(|| panic!("{line:?} is accepted"));
    assert!(error.contains(reason), "{line:?}: {error}");
}

#[test]
fn names_select_each_group_once() {
    let selected = |line| groups::names(parse(line, None).unwrap().groups);
    assert_eq!(selected(""), "headline, calls");
    assert_eq!(selected("sled quick calls"), "sled, headline, calls");
    assert_eq!(selected("Cluster,sled, churn"), "cluster, sled, churn");
    assert_eq!(selected("--skip calls"), "headline");
    assert_eq!(selected("tables sled --skip tables,churn"), "sled");
    assert_eq!(selected("all"), groups::names(&groups::GROUPS));
}

#[test]
fn wrong_arguments_are_refused_with_their_cause() {
    for (line, reason) in [
        ("put", "there is no group \"put\"; choose from quick"),
        ("--skip huge", "there is no group \"huge\""),
        ("calls --skip calls", "leaves nothing"),
        ("--fast", "--fast is unknown"),
        ("--fast 1", "there is no flag --fast"),
        ("--dir --assert", "--dir is unknown or needs a value"),
        ("--assert=no", "takes no value"),
        ("--rounds 1 --rounds 2", "given twice"),
        ("--rounds 0", "at least 1"),
        ("--rounds 1.5", "a whole number"),
        ("--seconds -1", "above 0"),
        ("--seconds NaN", "above 0"),
        ("--scale 6", "at most 5"),
        ("--seed 5", "applies only to failover"),
        ("count --only nothing", "choose from put, 1 client;"),
        ("--etcd /nonexistent/etcd", "cannot run /nonexistent/etcd"),
    ] {
        assert_refused(line, None, reason);
    }
}

#[test]
fn assert_is_refused_if_a_limit_cannot_be_checked() {
    assert_refused("--assert", None, "compares headline with etcd;");
    assert_refused("--assert --no-etcd", Some("3.7.5"), "with etcd; leave out --no-etcd");
    assert_refused("--assert", Some("3.4.23"), "not with etcd 3.4.23");
    assert_refused("calls --assert", Some("3.7.5"), "no limits");
    assert_refused("count --assert", Some("3.7.5"), "give --before");
    assert!(parse("--assert", Some("3.7.5")).is_ok());
    assert!(parse("sliding-window --assert", None).is_ok(), "its limits are absolute");
}

#[test]
fn the_readme_and_the_help_name_each_group() {
    let (readme, list) = (include_str!("../../../README.md"), crate::help::groups());
    for spec in &groups::GROUPS {
        assert!(
            readme.contains(&format!("`{}`", spec.name)),
            "bench/README.md lacks {}",
            spec.name
        );
        assert!(list.contains(spec.name));
    }
}
