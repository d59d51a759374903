//! `role add`, `delete`, `get`, `grant-permission`, `list` and `revoke-permission`.

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand};
use kvorum::client::prefix_range;
use kvorum::pb::authpb::Permission;
use kvorum::pb::authpb::permission::Type;
use kvorum::pb::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest,
};
use kvorum_member::pb::rpc;
use prost::Message as _;

use super::json::Json;
use super::kv::bytes;
use super::notation::quote;
use super::output::{Done, Reply};
use super::text::Text;
use super::words::word;
use super::{Call, Client, Failure, bad_arguments, fields};

/// A range end that means no upper limit.
const NO_END: &[u8] = b"\0";

const GRANT_NEEDS: &str =
    "role grant command requires role name, permission type, and key [endkey] as its argument";

#[derive(Args)]
pub(super) struct Range {
    /// Cover all keys that begin with the key
    #[arg(long)]
    prefix: bool,
    /// Cover the key and all keys that sort after it
    #[arg(long)]
    from_key: bool,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Creates a role, which has no permissions at first
    #[command(override_usage = "etcdctl role add <role name>")]
    Add,
    /// Removes a role, also from the users who have it
    #[command(override_usage = "etcdctl role delete <role name>")]
    Delete,
    /// Prints the keys that a role may read and write
    #[command(override_usage = "etcdctl role get <role name>")]
    Get,
    /// Allows a role to read or write a key or range
    #[command(
        override_usage = "etcdctl role grant-permission [options] <role> <type> <key> [endkey]"
    )]
    GrantPermission(Range),
    /// Prints the name of each role
    List,
    /// Removes the permission that a role has for a key or range
    #[command(override_usage = "etcdctl role revoke-permission <role name> <key> [endkey]")]
    RevokePermission(Range),
}

impl Command {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Add => add(call),
            Command::Delete => delete(call),
            Command::Get => get(call),
            Command::GrantPermission(flags) => grant_permission(call, flags),
            Command::List => list(call),
            Command::RevokePermission(flags) => revoke_permission(call, flags),
        }
    }
}

fn add(call: &Call) -> Result<(), Failure> {
    let [role] = call.exactly("role add command requires role name as its argument")?;
    let request = AuthRoleAddRequest { name: role.to_owned() };
    let response = call.connect()?.call(rpc::ROLE_ADD, request)?;
    call.print(&Done {
        name: "AuthRoleAddResponse",
        response: &response,
        header: response.header,
        sentence: format!("Role {role} created"),
    })
}

fn delete(call: &Call) -> Result<(), Failure> {
    let [role] = call.exactly("role delete command requires role name as its argument")?;
    let request = AuthRoleDeleteRequest { role: role.to_owned() };
    let response = call.connect()?.call(rpc::ROLE_DELETE, request)?;
    call.print(&Done {
        name: "AuthRoleDeleteResponse",
        response: &response,
        header: response.header,
        sentence: format!("Role {role} deleted"),
    })
}

fn get(call: &Call) -> Result<(), Failure> {
    let [role] = call.exactly("role get command requires role name as its argument")?;
    call.print(&Role::get(&call.connect()?, role)?)
}

fn list(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("role list command requires no arguments")?;
    let request = AuthRoleListRequest {};
    let response = call.connect()?.call(rpc::ROLE_LIST, request)?;
    call.print(&response)
}

fn grant_permission(call: &Call, flags: Range) -> Result<(), Failure> {
    let [role, kind, range @ ..] = call.arguments.positional.as_slice() else {
        return Err(bad_arguments(GRANT_NEEDS));
    };
    let (role, kind) = (word(role)?, word(kind)?);
    let [key, range_end @ ..] = range else { return Err(bad_arguments(GRANT_NEEDS)) };
    let perm_type = Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| bad_arguments(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = selected(flags, key, range_end)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
    let response = call.connect()?.call(rpc::ROLE_GRANT_PERMISSION, request)?;
    call.print(&Done {
        name: "AuthRoleGrantPermissionResponse",
        response: &response,
        header: response.header,
        sentence: format!("Role {role} updated"),
    })
}

fn revoke_permission(call: &Call, flags: Range) -> Result<(), Failure> {
    let [role, written, range_end @ ..] = call.arguments.positional.as_slice() else {
        return Err(bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let role = word(role)?;
    let (key, range_end) = selected(flags, written, range_end)?;
    let written = written.to_string_lossy();
    let what = match range_end.as_ref() {
        b"" => format!("key {written}"),
        NO_END => format!("range [{written}, <open ended>"),
        end => format!("range [{written}, {})", String::from_utf8_lossy(end)),
    };
    let request = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
    let response = call.connect()?.call(rpc::ROLE_REVOKE_PERMISSION, request)?;
    call.print(&Done {
        name: "AuthRoleRevokePermissionResponse",
        response: &response,
        header: response.header,
        sentence: format!("Permission of {what} is revoked from role {role}"),
    })
}

/// Returns the key and the range end of a permission. An empty range end means only the key.
fn selected(
    Range { prefix, from_key }: Range,
    key: &OsString,
    range_end: &[OsString],
) -> Result<(Bytes, Bytes), Failure> {
    if prefix && from_key {
        return Err(bad_arguments("--from-key and --prefix flags are mutually exclusive"));
    }
    let key = bytes(key);
    Ok(match range_end.first() {
        // As in etcdctl, an empty key is the first key, and its range end does not count.
        _ if key.is_empty() && !prefix && !from_key => (Bytes::from_static(NO_END), Bytes::new()),
        _ if key.is_empty() => (Bytes::from_static(NO_END), Bytes::from_static(NO_END)),
        Some(_) if prefix => {
            return Err(bad_arguments("unexpected endkey argument with --prefix flag"));
        }
        Some(_) if from_key => {
            return Err(bad_arguments("unexpected endkey argument with --from-key flag"));
        }
        Some(range_end) => (key, bytes(range_end)),
        None if prefix => prefix_range(key),
        None if from_key => (key, Bytes::from_static(NO_END)),
        None => (key, Bytes::new()),
    })
}

/// A role with its name, which the response does not contain.
pub(super) struct Role {
    name: String,
    response: AuthRoleGetResponse,
}

impl Role {
    pub(super) fn get(client: &Client, role: &str) -> Result<Role, Failure> {
        let name = role.to_owned();
        let request = AuthRoleGetRequest { role: name.clone() };
        Ok(Role { name, response: client.call(rpc::ROLE_GET, request)? })
    }
}

/// Returns the line for a permission.
fn range(permission: &Permission) -> Vec<u8> {
    let Permission { key, range_end, .. } = permission;
    let end: &[&[u8]] = match range_end.as_ref() {
        b"" => return [b"\t", key.as_ref()].concat(),
        NO_END => &[b"<open ended>"],
        end => &[end, b")"],
    };
    let mut line = [b"\t[", key.as_ref(), b", ", &end.concat()].concat();
    if !key.is_empty() && prefix_range(key.clone()).1 == *range_end {
        line.extend_from_slice(&[b" (prefix ", key.as_ref(), b")"].concat());
    }
    line
}

impl Reply for Role {
    fn simple(&self, text: &mut Text) {
        let permissions = &self.response.perm;
        // The role root has all permissions without a list of them.
        let is_root = self.name == "root" && permissions.is_empty();
        text.line(format!("Role {}", self.name));
        for (title, other) in [("KV Read:", Type::Write), ("KV Write:", Type::Read)] {
            text.line(title);
            if is_root {
                text.line("\t[, <open ended>");
            }
            let permissions = permissions.iter().filter(|found| found.perm_type() != other);
            permissions.for_each(|permission| text.line(range(permission)));
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.response.header.as_ref());
        for permission in &self.response.perm {
            // etcdctl writes two spaces here.
            let kind = permission.perm_type().as_str_name();
            fields::field(text, "PermType", format!(" {kind}"));
            fields::field(text, "Key", quote(&permission.key));
            fields::field(text, "RangeEnd", quote(&permission.range_end));
        }
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message("AuthRoleGetResponse", &self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Reply for AuthRoleListResponse {
    fn simple(&self, text: &mut Text) {
        self.roles.iter().for_each(|role| text.line(role));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        let roles = self.roles.iter().map(|role| format!(" {}", quote(role.as_bytes())));
        text.line(format!("\"Roles\" :{}", roles.collect::<String>()));
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message("AuthRoleListResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
