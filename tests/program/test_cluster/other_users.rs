//! The ports that kvorum chooses itself refuse other users of the machine.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use test_support::http;
use test_support::ports::free_port;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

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
    let cluster = Process::start(&kvorum(), directory.path(), &arguments);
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
    cluster.wait_for_log(&format!("\"uid\":{NOBODY}"));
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

/// This test plays the daemon that starts a container, so that the client is no descendant of kvorum.
#[test]
#[ignore = "needs root: just test-root"]
fn each_tool_names_the_user_that_it_has_refused_and_the_remedy() {
    // The children of other tests run as `NOBODY`.
    const OF_IMAGE: u32 = 65532;
    let endpoint = "${KVORUM_TEST_ENDPOINTS%%,*}";
    for (tool, url, before) in [
        ("run", endpoint, ":"),
        ("run", "$KVORUM_TEST_CLUSTER", ":"),
        ("run", endpoint, r#""$0" etcdctl get a"#),
        ("explore", endpoint, ":"),
        ("explore", endpoint, r#""$0" etcdctl get a"#),
        ("failover", endpoint, ":"),
        ("failover", endpoint, r#""$0" etcdctl get a"#),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let script = format!(
            r#"{before}; echo "\"{url}\"" >new; mv new url; until [ -e done ]; do sleep 0.05; done; exit 1"#
        );
        let program = kvorum().display().to_string();
        let mut arguments = strings(&[tool, "--", "sh", "-c", &script, &program]);
        if tool == "run" {
            arguments.insert(1, "--schedule=end at 10m".to_owned());
        }
        let mut process = Process::start(&kvorum(), directory.path(), &arguments);
        let url = json_file(&directory.path().join("url"));
        assert!(!is_served(url.as_str().unwrap(), OF_IMAGE));
        std::fs::write(directory.path().join("done"), "").unwrap();
        assert!(!process.ended().success());
        let output = Vec::from_iter(process.log().split_whitespace()).join(" ");
        assert!(output.contains("refused a connection of user 65532"), "{script}: {output}");
        assert!(output.contains("`docker run --user 0`"), "{output}");
        assert!(!output.contains("--endpoints-variable"), "{output}");
    }
}

#[test]
#[ignore = "needs root: just test-root"]
fn process_1_may_start_a_service_as_another_user_unless_the_cluster_is_a_system_service() {
    for (launcher, expected) in [("env", "served"), ("setsid", "refused")] {
        let directory = tempfile::tempdir().unwrap();
        let script = format!(
            r#"{launcher} "$1" test-cluster --members=1 --output=ready.json &
            until [ -e ready.json ]; do sleep 0.05; done
            url=$("$1" test-cluster --control=ready.json add-client service | grep -o 'http://[0-9.:]*')
            bash -c "$0" "$url"
            result=served
            setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups bash -c "$0" "$url" || result=refused
            echo $result >new; mv new result"#
        );
        let program = kvorum().display().to_string();
        // As in a container, process 1 leads a session.
        let container = ["--pid", "--fork", "--kill-child", "--mount-proc", "setsid"];
        let arguments =
            strings(&[&container[..], &["bash", "-ec", &script, GET, &program]].concat());
        let _container = Process::start(Path::new("unshare"), directory.path(), &arguments);
        let file = directory.path().join("result");
        let result = until_blocking("the result", || std::fs::read_to_string(&file).ok());
        assert_eq!(result.trim(), expected, "{launcher}");
    }
}
