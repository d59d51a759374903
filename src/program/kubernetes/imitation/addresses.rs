//! The addresses of nodes, pods and load balancers. They are in 198.18.0.0/15, which is reserved for tests.

use std::net::Ipv4Addr;

/// The most nodes. They have the first addresses.
pub(crate) const NODES_MAX: usize = 100;

/// The next addresses are those of load balancers. They are used again after this many.
const BALANCERS_MAX: usize = 10_000;

const FIRST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const COUNT: usize = (1 << 17) - 2;

pub(in super::super) fn is_imitated(address: Ipv4Addr) -> bool {
    (address.to_bits().wrapping_sub(FIRST.to_bits()) as usize) < COUNT
}

pub(super) fn of_node(index: usize) -> String {
    Ipv4Addr::from_bits(FIRST.to_bits() + index as u32).to_string()
}

pub(super) fn of_balancer(number: usize) -> String {
    of_node(NODES_MAX + number % BALANCERS_MAX)
}

pub(super) fn of_pod(number: usize) -> String {
    let first = NODES_MAX + BALANCERS_MAX;
    of_node(first + number % (COUNT - first))
}
