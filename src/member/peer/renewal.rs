//! A lease renewal that a follower forwards, with the time for which it has waited there.
//!
//! The leader can reuse an older confirmation for a renewal that was sent earlier.

use std::time::Duration;

use tonic::Request;

use crate::pb::etcdserverpb::LeaseKeepAliveRequest;

const WAITED_MS: &str = "kvorum-waited-ms";

pub(crate) fn request(id: i64, waited: Duration) -> Request<LeaseKeepAliveRequest> {
    let mut request = Request::new(LeaseKeepAliveRequest { id });
    if let Ok(waited_ms @ 1..) = u64::try_from(waited.as_millis()) {
        request.metadata_mut().insert(WAITED_MS, waited_ms.into());
    }
    request
}

pub fn waited(request: &Request<LeaseKeepAliveRequest>) -> Duration {
    let text = request.metadata().get(WAITED_MS).and_then(|value| value.to_str().ok());
    Duration::from_millis(text.and_then(|text| text.parse().ok()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_learns_no_more_than_the_time_that_a_renewal_has_waited() {
        assert_eq!(waited(&request(1, Duration::from_micros(700_900))), Duration::from_millis(700));
        assert_eq!(waited(&Request::new(LeaseKeepAliveRequest { id: 1 })), Duration::ZERO);
    }
}
