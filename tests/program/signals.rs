//! Signals that stop the program, sent to a real process in the same way as by wrappers and
//! terminals.

use std::process::Command;

use rustix::process::Signal;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

fn send(server: &TestServer, signals: &[Signal]) {
    for signal in signals {
        server.signal(*signal);
    }
}

#[test]
fn signals_that_arrive_together_are_one_request_for_an_orderly_shutdown() {
    let mut server = TestServer::start(&kvorum(), &[]);
    // While it is stopped they gather, and it finds all of them at once.
    server.freeze();
    send(&server, &[Signal::TERM, Signal::INT, Signal::HUP, Signal::CONT]);
    let status = until_blocking("the end", || server.exit_status());
    assert_eq!(status.code(), Some(0));
    let log = server.log();
    assert_eq!(log.matches("received signal; shutting down").count(), 1, "{log}");
    assert!(!log.contains("received a second signal"), "{log}");
}

#[test]
fn the_signals_that_etcd_ignores_end_nothing() {
    let mut server = TestServer::start(&kvorum(), &[]);
    send(&server, &[Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XCPU, Signal::XFSZ]);
    server.wait_until_healthy();
    assert_eq!(server.terminate().code(), Some(0));
}

/// A server that a shell starts with this command before the program's name.
fn start_with(command: &str) -> TestServer {
    let directory = tempfile::tempdir().unwrap();
    let wrapper = directory.path().join("kvorum");
    let program = kvorum().display().to_string();
    let script = format!("#!/bin/sh\nexec {command} '{program}' \"$@\"\n");
    // If this process wrote the file, a child of another test could inherit it, and it would not start.
    let write = ["-c", r#"printf %s "$1" >"$0" && chmod +x "$0""#];
    assert!(Command::new("sh").args(write).arg(&wrapper).arg(script).status().unwrap().success());
    TestServer::start(&wrapper, &[])
}

#[test]
fn a_hang_up_ends_it_in_order_unless_nohup_started_it() {
    // These tests may have been started with `nohup` themselves.
    let mut server = start_with("env --default-signal=HUP");
    send(&server, &[Signal::HUP]);
    assert_eq!(until_blocking("the end", || server.exit_status()).code(), Some(0));
    assert!(server.log().contains("received signal; shutting down"), "{}", server.log());

    let mut server = start_with("nohup");
    send(&server, &[Signal::HUP]);
    // A signal that is ignored leaves no trace: the next one shows that it ended nothing.
    assert_eq!(server.terminate().code(), Some(0));
    assert!(server.log().contains("\"signal\":\"terminated\""), "{}", server.log());
}
