//! `--join` and `--initial-cluster-state=auto`, from each source of settings.

use super::{accepted, run_member};
use crate::config::{ClusterState, Config, Notice, Outcome};

/// The outcomes of one setting as a flag, as a variable and in a file.
fn from_each_source(name: &str, value: &str) -> [Outcome; 3] {
    let (flag, file) = (format!("--{name}={value}"), format!("{name}: '{value}'"));
    let variable = crate::config::flag::env_name(name);
    [
        run_member(&[&flag], &[], None, false),
        run_member(&[], &[(&variable, value)], None, false),
        run_member(&["--config-file=x.yml"], &[], Some(&file), false),
    ]
}

fn advice(notices: Vec<Notice>) -> Vec<String> {
    let message = |notice| match notice {
        Notice::Advice { message, .. } => Some(message),
        _ => None,
    };
    notices.into_iter().filter_map(message).collect()
}

#[test]
fn all_sources_accept_the_same_spellings_of_a_url() {
    let clean = "http://10.0.0.1:2380,http://10.0.0.2:2380";
    let expected = Config::default().join(clean).unwrap().join;
    for spelling in [
        "http://10.0.0.1:2380/,http://10.0.0.2:2380/",
        " http://10.0.0.1:2380/ , http://10.0.0.2:2380 ",
        "HTTP://10.0.0.1:2380,http://10.0.0.2:2380",
        "\"http://10.0.0.1:2380,http://10.0.0.2:2380/\"",
    ] {
        assert_eq!(Config::default().join(spelling).unwrap().join, expected, "{spelling}");
        for outcome in from_each_source("join", spelling) {
            assert_eq!(accepted(outcome).0.join, expected, "{spelling}");
        }
    }
}

#[test]
fn a_slash_or_a_comma_alone_is_no_empty_value() {
    for value in ["/", ",", "/,/"] {
        assert!(Config::default().join(value).is_err(), "{value}");
        for outcome in from_each_source("join", value) {
            assert!(!matches!(outcome, Outcome::Run { .. }), "{value}");
        }
    }
}

#[test]
fn an_empty_value_that_leads_to_an_empty_store_is_named() {
    for name in ["join", "initial-snapshot"] {
        for outcome in from_each_source(name, "") {
            let advice = advice(accepted(outcome).1);
            let warnings =
                advice.iter().filter(|text| text.starts_with(&format!("--{name} is empty")));
            assert_eq!(warnings.count(), 1, "{advice:?}");
            // The name is right, so no other one is suggested.
            assert!(!advice.concat().contains("did you mean"), "{advice:?}");
        }
    }
}

#[test]
fn auto_is_accepted_from_each_source_but_not_with_discovery() {
    for outcome in from_each_source("initial-cluster-state", "auto") {
        assert_eq!(accepted(outcome).0.initial_cluster_state, ClusterState::Auto);
    }
    let discovery_srv = "example.com".to_owned();
    let config = Config { discovery_srv, initial_cluster: [].into(), ..Config::default() };
    let error = config.create_or_join().validate().unwrap_err().to_string();
    assert!(error.contains("needs the list of all servers"), "{error}");
}

#[test]
fn auto_without_other_nodes_warns() {
    let warns = |config: Config| {
        let notices = config.create_or_join().validate().unwrap();
        format!("{notices:?}").contains("no other server in --initial-cluster")
    };
    assert!(warns(Config::default()));
    let members = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380";
    assert!(!warns(Config::member("a", "data", members).unwrap()));
}
