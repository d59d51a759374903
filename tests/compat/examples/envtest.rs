//! The test with the envtest of controller-runtime, which starts a kube-apiserver on kvorum.

use std::env;
use std::fs;

use super::{common, go, passes};

/// Where envtest finds the kube-apiserver.
const KUBE_APISERVER: &str = "TEST_ASSET_KUBE_APISERVER";

#[test]
fn envtest_starts_and_stops_kvorum() {
    const WHAT: &str = "the example with envtest";
    if env::var_os(KUBE_APISERVER).is_none() {
        return common::skip(WHAT, &format!("set {KUBE_APISERVER} to a kube-apiserver"));
    }
    if !go::is_installed(WHAT) {
        return;
    }
    let temporary = tempfile::tempdir().unwrap();
    passes("envtest", |_| {
        let mut command = go::test();
        command.env("TEST_ASSET_ETCD", common::server::kvorum()).env("TMPDIR", temporary.path());
        command
    });
    let left: Vec<_> = fs::read_dir(temporary.path()).unwrap().map(Result::unwrap).collect();
    assert!(left.is_empty(), "envtest left {left:?}");
}
