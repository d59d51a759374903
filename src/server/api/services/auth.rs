//! The Auth service. The engine does the work.

use kvorum_member::error::status::status;
use kvorum_member::pb::etcdserverpb::AuthStatusRequest;
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Method, answer, forward};
use super::pieces::encode;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Authenticate" => forward!(authenticate),
        "AuthEnable" => forward!(auth_enable),
        "AuthDisable" => forward!(auth_disable),
        "UserAdd" => forward!(user_add),
        "UserGet" => forward!(user_get),
        "UserList" => forward!(user_list),
        "UserDelete" => forward!(user_delete),
        "UserChangePassword" => forward!(user_change_password),
        "UserGrantRole" => forward!(user_grant_role),
        "UserRevokeRole" => forward!(user_revoke_role),
        "RoleAdd" => forward!(role_add),
        "RoleGet" => forward!(role_get),
        "RoleList" => forward!(role_list),
        "RoleDelete" => forward!(role_delete),
        "RoleGrantPermission" => forward!(role_grant_permission),
        "RoleRevokePermission" => forward!(role_revoke_permission),
        "AuthStatus" => |call| answer(auth_status(call)),
        _ => return None,
    })
}

async fn auth_status(call: Call) -> Result<Body, Status> {
    let (engine, AuthStatusRequest {}) = call.request().await?;
    encode(&engine.current_auth_status().await.map_err(status)?)
}
