//! Runs the tests of `tests/third-party`: a third-party etcd client with an embedded server.

#[test]
fn a_third_party_client_works_without_a_socket() {
    if let Some(mut command) = apart::cargo("test", "third-party") {
        // tests/compat/examples/rust.rs runs the example.
        command.arg("--lib");
        apart::succeeds(command);
    }
}

use crate::common::apart;
