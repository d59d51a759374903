//! Commands that wait continue after their server was killed, in kvorum's etcdctl as in the original.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::common::judge;
use super::common::process::{Process, strings};
use super::common::server::{TestServer, kvorum};
use super::common::wait::until_blocking;

fn clients(test: &str) -> impl Iterator<Item = PathBuf> {
    judge::find(test).map(|judges| judges.etcdctl).into_iter().chain([judge::own_etcdctl()])
}

fn start(etcdctl: &Path, server: &TestServer, line: &str) -> Process {
    let line = format!("--endpoints={} {line}", server.client_url());
    Process::start(etcdctl, server.directory(), &strings(&line.split(' ').collect::<Vec<_>>()))
}

fn output(etcdctl: &Path, server: &TestServer, line: &str) -> String {
    let mut process = start(etcdctl, server, line);
    assert!(process.ended().success(), "{line}");
    process.log()
}

#[test]
fn a_lock_and_an_election_are_won_after_a_restart() {
    for etcdctl in clients("a_lock_and_an_election_are_won_after_a_restart") {
        for line in ["lock --ttl=60 name", "elect name proposal"] {
            let mut server = TestServer::start(&kvorum(), &[]);
            output(&etcdctl, &server, "put name/holder value");
            let waiter = start(&etcdctl, &server, line);
            until_blocking("the watch of the waiter", || {
                let metrics = super::http::get(&server.client_address(), "/metrics").ok()?;
                metrics.text().contains("\netcd_debugging_mvcc_watcher_total 1").then_some(())
            });
            server.kill();
            server.restart();
            assert!(!waiter.log().contains("name/"), "{}", waiter.log());
            output(&etcdctl, &server, "del name/holder");
            waiter.wait_for_log("name/");
        }
    }
}

#[test]
fn a_watch_whose_token_has_expired_continues_after_a_restart() {
    for etcdctl in clients("a_watch_whose_token_has_expired_continues_after_a_restart") {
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
}
