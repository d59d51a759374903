//! kvorum's own service for `kvorum top`.

use super::forward::forward;
use crate::engine::Engine;
use crate::pb::kvorumpb::{UsageRequest, UsageResponse, usage_server};

pub(super) struct Usage {
    pub(super) engine: Engine,
}

#[tonic::async_trait]
impl usage_server::Usage for Usage {
    forward! {
        measure(UsageRequest) -> UsageResponse;
    }
}
