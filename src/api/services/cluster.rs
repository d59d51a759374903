//! The Cluster service, which lists and changes the members. The [`Engine`] does all checks and
//! sets the headers.

use super::forward::forward;
use crate::engine::Engine;
use crate::pb::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, cluster_server,
};

pub(super) struct Cluster {
    pub(super) engine: Engine,
}

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    forward! {
        member_list(MemberListRequest) -> MemberListResponse;
        member_add(MemberAddRequest) -> MemberAddResponse;
        member_remove(MemberRemoveRequest) -> MemberRemoveResponse;
        member_update(MemberUpdateRequest) -> MemberUpdateResponse;
        member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
    }
}
