//! The Cluster service, which lists and changes the members. The engine does all checks and
//! sets the headers.

use super::call::{Method, forward};

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "MemberList" => forward!(member_list),
        "MemberAdd" => forward!(member_add),
        "MemberRemove" => forward!(member_remove),
        "MemberUpdate" => forward!(member_update),
        "MemberPromote" => forward!(member_promote),
        _ => return None,
    })
}
