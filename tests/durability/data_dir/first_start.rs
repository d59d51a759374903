//! A failed first start leaves the data directory unchanged, so that the next start follows its
//! flags. When there is data, `--initial-cluster` is ignored. If it names another cluster, the start
//! warns or is refused.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use kvorum::config::Url;
use kvorum::pb::etcdserverpb::MemberAddRequest;
use kvorum::{Config, Server};
use test_common::cluster::Ask as _;
use test_common::judge;
use test_support::member::{TestServer, initial_cluster};
use test_support::ports::free_port;
use test_support::process::{Process, messages, strings};
use test_support::server;

use crate::data_dir::rig::{config, everything, files_below, put, soon};

fn url(text: &str) -> Url {
    text.parse().unwrap()
}

/// What a first start fails with, by what it is.
fn mistakes(config: &Config, taken: &Url, file: &Path) -> Vec<(&'static str, Config)> {
    let elsewhere = url("http://192.0.2.1:2380");
    let tls = vec![url("https://127.0.0.1:0")];
    let (bad, missing) = (Some(file.to_owned()), Some(file.with_file_name("missing")));
    let base = || config.clone();
    vec![
        ("a client port in use", Config { listen_client_urls: vec![taken.clone()], ..base() }),
        ("a peer port in use", Config { listen_peer_urls: vec![taken.clone()], ..base() }),
        ("a metrics port in use", Config { listen_metrics_urls: vec![taken.clone()], ..base() }),
        ("an address elsewhere", Config { listen_peer_urls: vec![elsewhere], ..base() }),
        (
            "a bad certificate",
            Config {
                listen_client_urls: tls.clone(),
                cert_file: bad.clone(),
                key_file: bad.clone(),
                ..base()
            },
        ),
        (
            "a bad certificate for peers",
            Config {
                listen_peer_urls: tls.clone(),
                peer_cert_file: bad.clone(),
                peer_key_file: bad,
                ..base()
            },
        ),
        ("a CA file that is not there", Config { peer_trusted_ca_file: missing.clone(), ..base() }),
        ("a name that is not in the cluster", Config { name: "other".to_owned(), ..base() }),
        (
            "certificates of its own, and a peer port in use",
            Config {
                auto_tls: true,
                peer_auto_tls: true,
                listen_client_urls: tls,
                listen_peer_urls: vec![taken.clone()],
                ..base()
            },
        ),
    ]
}

/// Everything below a directory, with what is in it.
fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    files_below(dir).into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

judge::also_with_etcd!(async a_first_start_that_fails_leaves_no_trace);
async fn a_first_start_that_fails_leaves_no_trace(judges: Option<judge::Judges>) {
    let dir = tempfile::tempdir().unwrap();
    let in_use = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = url(&format!("http://{}", in_use.local_addr().unwrap()));
    let file = dir.path().join("file");
    fs::write(&file, "nothing of use").unwrap();
    let data_dir = dir.path().join("above/data");
    let config = Config {
        listen_peer_urls: vec![url(&format!("http://127.0.0.1:{}", free_port()))],
        ..config(&data_dir)
    };
    for (what, mistake) in mistakes(&config, &taken, &file) {
        assert!(soon(what, Server::start(mistake.clone())).await.is_err(), "{what}");
        assert!(!data_dir.parent().unwrap().exists(), "{what}: it was not there before");
        fs::create_dir_all(&data_dir).unwrap();
        assert!(soon(what, Server::start(mistake)).await.is_err(), "{what}");
        assert_eq!(fs::read_dir(&data_dir).unwrap().count(), 0, "{what}: it was empty");
        fs::remove_dir_all(data_dir.parent().unwrap()).unwrap();
    }
    let server = soon("a start", Server::start(config.clone())).await.expect("it starts");
    put(&server, "a", "b").await;
    soon("a shutdown", server.shutdown()).await.unwrap();

    // An etcd's data is not touched either.
    let Some(judges) = judges else { return };
    let saved = dir.path().join("saved");
    let server = soon("a start", Server::start(client_config(&config))).await.expect("it starts");
    let endpoints = format!("--endpoints={}", server.client_urls()[0]);
    let run = |program: &Path, arguments: &[&str]| {
        let output = std::process::Command::new(program).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    run(&judges.etcdctl, &[&endpoints, "snapshot", "save", saved.to_str().unwrap()]);
    soon("a shutdown", server.shutdown()).await.unwrap();
    fs::remove_dir_all(&data_dir).unwrap();
    let restore = ["snapshot", "restore", saved.to_str().unwrap(), "--data-dir"];
    run(&judges.etcdutl, &[&restore[..], &[data_dir.to_str().unwrap()]].concat());
    let before = content(&data_dir);
    let mut mistakes = mistakes(&config, &taken, &file);
    // The data says who the member is, and not its flags.
    mistakes.retain(|(_, mistake)| mistake.name == config.name);
    for (what, mistake) in mistakes {
        assert!(soon(what, Server::start(mistake)).await.is_err(), "{what}");
        assert!(content(&data_dir) == before, "{what}");
    }
    let server = soon("a start", Server::start(config)).await.expect("it starts");
    assert_eq!(everything(&server).await.kvs.len(), 1);
    soon("a shutdown", server.shutdown()).await.unwrap();
}

fn client_config(config: &Config) -> Config {
    Config { listen_client_urls: vec![url("http://127.0.0.1:0")], ..config.clone() }
}

#[test]
fn an_initial_cluster_of_other_members_than_the_datas_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let [peer, client] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let start = |peer: &str, initial_cluster: Option<&str>| {
        let mut arguments = strings(&[
            if dir.path().join("data").exists() {
                "--initial-cluster-state=existing"
            } else {
                "--initial-cluster-state=new"
            },
            "--name=a",
            "--data-dir=data",
            &format!("--listen-peer-urls={peer}"),
            &format!("--initial-advertise-peer-urls={peer}"),
            &format!("--listen-client-urls={client}"),
            &format!("--advertise-client-urls={client}"),
        ]);
        arguments.extend(initial_cluster.map(|members| format!("--initial-cluster={members}")));
        let mut started = Process::start(&server::kvorum(), dir.path(), &arguments);
        started.wait_for_log("ready to serve client requests");
        let messages = messages(&started.log());
        started.terminate();
        messages.into_iter().find(|message| message.to_string().contains("names other members"))
    };
    let alone = format!("a={peer}");
    assert_eq!(start(&peer, Some(&alone)), None);
    assert_eq!(start(&peer, Some(&alone)), None);
    // A container that has another address than before.
    let moved = format!("http://127.0.0.1:{}", free_port());
    assert_eq!(start(&moved, None), None);
    let three = format!("{alone},b=http://127.0.0.1:1,c=http://127.0.0.1:2");
    let told = start(&peer, Some(&three)).expect("a warning").to_string();
    for words in [alone.as_str(), &three, "move the data directory away", "etcdctl member add"] {
        assert!(told.contains(words), "{words:?} is not in {told}");
    }
}

/// Two nodes that have each run alone, and now have the flags of one cluster. `has_own_urls` is false for the start
/// after a package's installation, which advertises the default peer URL.
fn installed_alone(dir: &Path, state: &str, has_own_urls: bool) -> [TestServer; 2] {
    let mut nodes = ["a", "b"].map(|name| TestServer::named(&server::kvorum(), dir, name, &[]));
    let both = format!("--initial-cluster={}", initial_cluster(&nodes));
    for node in &mut nodes {
        if !has_own_urls {
            node.flags = strings(&["--initial-advertise-peer-urls=http://localhost:2380"]);
        }
        node.serve();
        node.terminate();
        node.flags = vec![both.clone(), format!("--initial-cluster-state={state}")];
    }
    nodes
}

#[test]
fn a_node_from_a_start_without_flags_is_refused_in_a_cluster_until_its_data_is_moved() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = installed_alone(dir.path(), "new", false);
    for node in &mut nodes {
        for state in ["new", "existing", "auto"] {
            node.forget_log();
            node.spawn_with(&[&format!("--initial-cluster-state={state}")]);
            node.wait_for_log("has the data of a cluster of one");
            assert!(!node.ended().success());
        }
        fs::rename(node.data_dir(), node.data_dir().with_extension("old")).unwrap();
    }
    nodes.iter_mut().for_each(TestServer::spawn);
    for node in &mut nodes {
        node.wait_until_healthy();
    }
}

#[test]
fn a_node_that_has_run_alone_is_refused_beside_an_existing_cluster() {
    for state in ["new", "existing"] {
        let dir = tempfile::tempdir().unwrap();
        let [mut first, mut second] = installed_alone(dir.path(), state, true);
        first.serve();
        second.spawn();
        second.wait_for_log("has the data of another cluster");
        assert!(!second.ended().success());
    }
}

#[tokio::test]
async fn a_node_that_is_killed_after_member_add_restarts_with_the_longer_list() {
    let dir = tempfile::tempdir().unwrap();
    let [mut first, second] = installed_alone(dir.path(), "new", true);
    let longer_list = std::mem::take(&mut first.flags);
    first.serve();
    let request = MemberAddRequest { peer_ur_ls: vec![second.peer_url()], is_learner: true };
    first.members().member_add(request).await.unwrap();
    first.kill();
    first.flags = longer_list;
    first.serve();
}
