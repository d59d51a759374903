//! The ports that tests and benchmarks give to their servers.

use std::collections::BTreeSet;

use test_support::ports::{Ports, free_port};

/// Two blocks.
const TAKEN_PORTS: usize = 200;

#[test]
fn two_processes_that_begin_at_one_port_get_different_ports() {
    let mut both = [Ports::default(), Ports::default()];
    let mut taken = BTreeSet::new();
    for _ in 0..TAKEN_PORTS {
        both.iter_mut().for_each(|ports| assert!(taken.insert(ports.take().unwrap())));
    }
}

#[test]
fn free_ports_are_distinct_and_below_the_ephemeral_ports() {
    let mut taken = BTreeSet::new();
    for port in [(); 6].map(|()| free_port()) {
        assert!((10_000..32_000).contains(&port));
        assert!(taken.insert(port));
    }
}
