//! Commands continue if a server is killed, hangs or cannot serve them, in kvorum's etcdctl as in the original.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use test_common::cluster::LONG_TIMEOUTS;
use test_common::judge;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

fn start(etcdctl: &Path, server: &TestServer, line: &str) -> Process {
    let line = format!("--endpoints={} {} {line}", server.client_url(), LONG_TIMEOUTS.join(" "));
    Process::start(etcdctl, server.directory(), &strings(&line.split(' ').collect::<Vec<_>>()))
}

fn output(etcdctl: &Path, server: &TestServer, line: &str) -> String {
    let mut process = start(etcdctl, server, line);
    assert!(process.ended().success(), "{line}");
    process.log()
}

judge::also_with_etcd!(a_lock_and_an_election_are_won_after_a_restart);
fn a_lock_and_an_election_are_won_after_a_restart(judges: Option<judge::Judges>) {
    let etcdctl = judge::etcdctl_or_own(judges);
    // kvorum's etcdctl also watches its own key.
    let count = if etcdctl == judge::own_etcdctl() { 2 } else { 1 };
    let watchers = format!("\netcd_debugging_mvcc_watcher_total {count}");
    for line in ["lock --ttl=600 name", "elect name proposal"] {
        let mut server = TestServer::start(&kvorum(), &[]);
        output(&etcdctl, &server, "put name/holder value");
        let waiter = start(&etcdctl, &server, line);
        until_blocking("the watch of the waiter", || {
            let metrics = super::http::get(&server.client_address(), "/metrics").ok()?;
            metrics.text().contains(&watchers).then_some(())
        });
        server.kill();
        server.restart();
        assert!(!waiter.log().contains("name/"), "{}", waiter.log());
        output(&etcdctl, &server, "del name/holder");
        waiter.wait_for_log("name/");
    }
}

judge::also_with_etcd!(a_watch_whose_token_has_expired_continues_after_a_restart);
fn a_watch_whose_token_has_expired_continues_after_a_restart(judges: Option<judge::Judges>) {
    let etcdctl = judge::etcdctl_or_own(judges);
    let mut server = TestServer::start(&kvorum(), &["--auth-token-ttl=2", "--bcrypt-cost=4"]);
    for line in ["put key first", "user add root:secret", "auth enable"] {
        output(&etcdctl, &server, line);
    }
    let watch = start(&etcdctl, &server, "--user=root:secret watch --rev=1 key");
    watch.wait_for_log("first");
    // After a restart, a token is valid for at most twice its TTL.
    std::thread::sleep(Duration::from_secs(5));
    server.kill();
    server.restart();
    output(&etcdctl, &server, "--user=root:secret put key second");
    watch.wait_for_log("second");
}

judge::also_with_etcd!(an_observer_of_an_election_continues_after_a_restart);
fn an_observer_of_an_election_continues_after_a_restart(judges: Option<judge::Judges>) {
    let etcdctl = judge::etcdctl_or_own(judges);
    let mut server = TestServer::start(&kvorum(), &[]);
    output(&etcdctl, &server, "put name/leader first");
    let observer = start(&etcdctl, &server, "elect --listen name");
    observer.wait_for_log("first");
    server.restart();
    output(&etcdctl, &server, "put name/leader second");
    observer.wait_for_log("second");
    assert_eq!(observer.log().matches("first").count(), 1, "{}", observer.log());
}

judge::also_with_etcd!(an_endpoint_that_hangs_is_skipped);
fn an_endpoint_that_hangs_is_skipped(judges: Option<judge::Judges>) {
    let [hanging, server] = [(); 2].map(|()| TestServer::start(&kvorum(), &[]));
    hanging.freeze();
    let etcdctl = judge::etcdctl_or_own(judges);
    let endpoints = format!("--endpoints={},{}", hanging.client_url(), server.client_url());
    let mut put = Command::new(etcdctl);
    // The timeout suits a busy machine. `a_client_leaves_an_endpoint_that_hangs_within_three_seconds` limits the time.
    let put = put.args([&endpoints, "--command-timeout=60s", "put", "k", "v"]).output().unwrap();
    assert_eq!(put.stdout, b"OK\n", "{put:?}");
}

judge::also_with_etcd!(a_learner_is_skipped);
fn a_learner_is_skipped(judges: Option<judge::Judges>) {
    let voter = TestServer::start(&kvorum(), &[]);
    let mut learner = TestServer::new(&kvorum(), voter.directory(), "learner", &[]);
    (learner.name, learner.peer_port) = ("learner".to_owned(), free_port());
    let (first, second) = (voter.peer_url(), learner.peer_url());
    let add = format!("member add learner --learner --peer-urls={second}");
    output(&judge::own_etcdctl(), &voter, &add);
    let members = format!("--initial-cluster=default={first},learner={second}");
    learner.spawn_with(&[&members, "--initial-cluster-state=existing"]);
    learner.wait_until_healthy();
    let etcdctl = judge::etcdctl_or_own(judges);
    let line = format!("--endpoints={} put k v", voter.client_url());
    assert!(output(&etcdctl, &learner, &line).ends_with("OK\n"));
}

judge::also_with_etcd!(a_watch_ends_when_nobody_reads_its_output);
fn a_watch_ends_when_nobody_reads_its_output(judges: Option<judge::Judges>) {
    let etcdctl = judge::etcdctl_or_own(judges);
    let server = TestServer::start(&kvorum(), &[]);
    let mut watch = Command::new(&etcdctl);
    watch.args(["--endpoints", &server.client_url(), "watch", "--rev=1", "k"]);
    let mut watch = Process::of(watch.stdout(Stdio::piped())).unwrap();
    drop(watch.take_output());
    let ended = until_blocking("the end of the watch", || {
        output(&etcdctl, &server, "put k v");
        watch.exit_status()
    });
    // SIGPIPE ends the original.
    assert_eq!(ended.success(), etcdctl == judge::own_etcdctl());
}

judge::also_with_etcd!(a_script_may_omit_the_host_and_pipe_the_password);
fn a_script_may_omit_the_host_and_pipe_the_password(judges: Option<judge::Judges>) {
    let server = TestServer::start(&kvorum(), &["--bcrypt-cost=4"]);
    for line in ["user add root:secret", "auth enable"] {
        output(&judge::own_etcdctl(), &server, line);
    }
    let etcdctl = judge::etcdctl_or_own(judges);
    // Without a terminal, also if the test has one.
    let script = "echo secret | setsid --wait \"$0\" --endpoints=:$1 --user=root $2 $3 put k v";
    let mut put = Command::new("sh");
    put.args(["-c", script]).arg(etcdctl).arg(server.client_port.to_string()).args(LONG_TIMEOUTS);
    let put = put.output().unwrap();
    assert!(put.stdout.ends_with(b"OK\n"), "{put:?}");
}
