//! The ports that kvorum chooses itself refuse other users of the machine.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::common::http;
use super::common::ports::free_port;
use super::common::process::{Process, strings};
use super::common::server::kvorum;
use super::json_file;

const NOBODY: u32 = 65534;
/// Succeeds if the server at the URL `$0` answers an HTTP request.
const GET: &str = r#"exec 3<>"/dev/tcp/127.0.0.1/${0##*:}" && printf 'GET /version HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3 && read -r <&3"#;

fn is_served(url: &str, uid: u32) -> bool {
    let mut bash = Command::new("/bin/bash");
    bash.args(["-c", GET, url]).current_dir("/").uid(uid).output().unwrap().status.success()
}

#[test]
#[ignore = "needs root: just test-root"]
fn another_user_reaches_only_the_ports_that_were_asked_for() {
    let directory = tempfile::tempdir().unwrap();
    let port = format!("--client-ports={}", free_port());
    let arguments = strings(&["test-cluster", "--members=2", "--output=ready.json", &port]);
    let _cluster = Process::start(&kvorum(), directory.path(), &arguments);
    let ready = json_file(&directory.path().join("ready.json"));
    let address = ready["endpoints"][0].as_str().unwrap().strip_prefix("http://").unwrap();
    let list = http::request(address, "POST", "/v3/cluster/member/list", &[], b"{}").unwrap();
    let list: Value = serde_json::from_str(&list.text()).unwrap();
    let control = ready["control"].as_str().unwrap().strip_prefix("http://").unwrap();
    let named = http::request(control, "POST", "/add-client/service", &[], b"").unwrap();
    let named: Value = serde_json::from_str(&named.text()).unwrap();
    for (url, is_open) in [
        (&named["endpoints"][1], true),
        (&ready["endpoints"][0], true),
        (&ready["endpoints"][1], false),
        (&list["members"][0]["peerURLs"][0], false),
        (&ready["control"], false),
    ] {
        let url = url.as_str().unwrap_or_else(|| panic!("{ready}"));
        assert!(is_served(url, 0), "{url}");
        assert_eq!(is_served(url, NOBODY), is_open, "{url}");
    }
}

/// Starts a script in `kvorum run`, and returns what it writes to the file `result`.
fn run(directory: &Path, script: &str) -> (Process, String) {
    let script = format!("{{ {script}; }} > new; mv new result; exec sleep 600");
    let arguments = strings(&["run", "--schedule=end at 10m", "--", "bash", "-c", &script, GET]);
    let process = Process::start(&kvorum(), directory, &arguments);
    (process, json_file(&directory.join("result")).as_str().unwrap().to_owned())
}

#[test]
#[ignore = "needs root: just test-root"]
fn a_service_under_test_may_change_its_user() {
    let directory = tempfile::tempdir().unwrap();
    let script = format!(
        r#"url=${{KVORUM_TEST_ENDPOINTS%%,*}}
        setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups bash -c "$0" "$url" || url=refused
        echo "\"$url\"""#
    );
    let (_run, url) = run(directory.path(), &script);
    assert!(url.starts_with("http://"), "{url}");
    assert!(!is_served(&url, NOBODY), "the service no longer has that user");
}
