//! Products that start etcd, with kvorum in its place. The JSON files in this directory have what each
//! product does, exactly as its source says: the command line, the environment, the files and
//! certificates, the probes, and the first requests. docs/replace-etcd.md has the results.
//!
//! | Field | Meaning |
//! |---|---|
//! | `command`, `environment` | how the product starts etcd |
//! | `files` | files that it writes before, as lists of lines |
//! | `ca`, `certificates` | where it has the CA, and the certificates with their keys |
//! | `probes` | URLs that must answer with status 200 |
//! | `commands` | what it does next, as commands of etcdctl, and text that they print |
//! | `requests` | the same as requests to the JSON gateway, and fields of the answers |
//! | `creates` | files that it expects etcd to create |
//! | `after_restart` | commands after the same start line was run again |

mod container;

use std::path::Path;

use serde_json::Value;
use test_common::ca::Ca;
use test_common::judge;
use test_support::http;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use container::Container;

/// The addresses and names for which products issue certificates.
const NAMES: &[&str] = &["localhost", "127.0.0.1", "10.0.0.1"];

#[test]
#[ignore = "needs root: just test-root"]
fn products_start_kvorum_in_the_place_of_etcd() {
    let judges = judge::find();
    let Some(directory) = container::enter() else { return };
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/replace");
    let mut tested = 0;
    for file in std::fs::read_dir(sources).unwrap() {
        let file = file.unwrap().path();
        if file.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let product = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        let stem = file.file_stem().unwrap().to_str().unwrap();
        let programs = [("etcd", &*kvorum()), ("etcdctl", &*judges.etcdctl)];
        replace(Container::new(&directory, stem, &programs), &product);
        eprintln!("passed: {}", product["product"].as_str().unwrap());
        tested += 1;
    }
    assert!(tested > 0, "there are no products");
}

/// Starts the server as the product does, and does what the product does next.
fn replace(mut container: Container, product: &Value) {
    if let Some(path) = product["ca"].as_str() {
        let ca = Ca::new("etcd-ca");
        container.write(path, &ca.pem);
        for (path, key_path) in product["certificates"].as_object().unwrap() {
            let (certificate, key) = ca.issue_for("etcd", NAMES);
            container.write(path, &certificate);
            container.write(key_path.as_str().unwrap(), &key);
        }
    }
    for (path, lines) in product["files"].as_object().into_iter().flatten() {
        container.write(path, &texts(lines).join("\n"));
    }
    start(&mut container, product);
    for request in list(&product["requests"]) {
        send(request);
    }
    execute(&container, &product["commands"]);
    for path in texts(&product["creates"]) {
        assert!(container.path(path).exists(), "there is no {path}");
    }
    container.process.terminate();
    start(&mut container, product);
    execute(&container, &product["after_restart"]);
    container.process.terminate();
}

fn start(container: &mut Container, product: &Value) {
    container.process.forget_log();
    let environment = product["environment"].as_object().into_iter().flatten();
    let environment: Vec<(&str, &str)> =
        environment.map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
    container.start(&texts(&product["command"]), &environment);
    until_blocking("the server to be ready", || {
        if let Some(words) = container.process.last_words() {
            panic!("{}: {words}", product["product"]);
        }
        container.process.log().contains("ready to serve client requests").then_some(())
    });
    for url in texts(&product["probes"]) {
        let (address, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
        until_blocking(url, || {
            http::get(address, &format!("/{path}")).is_ok_and(|it| it.status == 200).then_some(())
        });
    }
}

/// Runs commands and checks what they print.
fn execute(container: &Container, commands: &Value) {
    for command in list(commands) {
        let (run, prints) = (texts(&command["run"]), command["prints"].as_str().unwrap());
        let output = container.exec(&run);
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert!(output.status.success() && printed.contains(prints), "{run:?}: {printed}");
    }
}

/// Sends a request to the JSON gateway. The first line of a streamed answer is enough.
fn send(request: &Value) {
    let path = request["path"].as_str().unwrap();
    let body = request["body"].to_string();
    let answer =
        http::request_until("127.0.0.1:2379", "POST", path, &[], body.as_bytes(), |body| {
            body.contains(&b'\n') || serde_json::from_slice::<Value>(body).is_ok()
        })
        .unwrap();
    let text = answer.text();
    let found: Value =
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    assert!(answer.status == 200 && includes(&found, &request["answer"]), "{path} {body}: {text}");
}

/// Whether all fields of `part` are in `whole`.
fn includes(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(name, value)| includes(&whole[name], value)),
        other => whole == other,
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn texts(value: &Value) -> Vec<&str> {
    list(value).iter().map(|text| text.as_str().unwrap()).collect()
}
