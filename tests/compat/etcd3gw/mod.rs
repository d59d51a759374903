//! OpenStack's client etcd3gw, which parses each HTTP chunk of a watch by itself.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use test_common::judge;
use test_support::member::TestServer;
use test_support::server::kvorum;

use crate::examples::printed;

#[test]
#[ignore = "needs other programs: just test-tools"]
fn etcd3gw_sees_the_same_events_and_locks_as_on_etcd() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/etcd3gw");
    // Kept between runs: only the first one downloads the packages.
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("etcd3gw");
    let python = environment.join("bin/python");
    printed(Command::new("python3").args(["-m", "venv"]).arg(&environment));
    let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"];
    printed(Command::new(&python).args(install).arg(source.join("requirements.txt")));

    let [on_etcd, on_kvorum] = [judge::find().etcd, kvorum()].map(|program| {
        let server = TestServer::start(&program, &[]);
        let address = server.client_address();
        let (_, port) = address.rsplit_once(':').unwrap();
        // A watcher that cannot parse a chunk ends silently, and the program then waits for ever.
        let mut client = Command::new("timeout");
        client.arg("2m").arg(&python).arg(source.join("client.py")).arg(port);
        serde_json::from_str::<Value>(&printed(client.env("no_proxy", "*"))).unwrap()
    });
    assert_eq!(on_etcd["large_delete"].as_array().unwrap().len(), 6000);
    assert_eq!(on_etcd["lock"], json!([true, false, 600, true, true]));
    for (step, expected) in on_etcd.as_object().unwrap() {
        assert!(on_kvorum[step] == *expected, "{step} differs");
    }
}
