//! Determines the address at which other machines can probably reach this one.
//!
//! It is the source address of the default route. Connecting a UDP socket selects route and source
//! address without sending anything. IPv4 is preferred, as in etcd.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Addresses reserved for documentation. They are reached by the default route.
const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];
/// Any port works, because nothing is sent.
const PORT: u16 = 9;

/// Returns the address, or `None` without a default route.
pub(super) fn find() -> Option<IpAddr> {
    ELSEWHERE.into_iter().find_map(sender_to)
}

fn sender_to(address: IpAddr) -> Option<IpAddr> {
    let unspecified: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    socket.connect(SocketAddr::new(address, PORT)).ok()?;
    socket.local_addr().ok().map(|local| local.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_sends_to_oneself_from_the_same_address() {
        let this = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 1));
        assert_eq!(sender_to(this), Some(this));
    }
}
