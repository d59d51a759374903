//! `user add`, `delete`, `get`, `grant-role`, `list`, `passwd` and `revoke-role`, and `auth`.

use clap::{Args, Subcommand};
use kvorum::pb::authpb::UserAddOptions;
use kvorum::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
};
use kvorum_member::pb::rpc;
use prost::Message as _;

use super::json::Json;
use super::output::{Done, Reply, write};
use super::role::Role;
use super::text::Text;
use super::{Call, Failure, bad_arguments, with_etcdctls_code};
use crate::program::cli::password;

#[derive(Args)]
pub(super) struct Prompt {
    /// Ask for the password on the terminal; with =false it is read from standard input [default: true]
    #[arg(long, short, default_value_t = true)]
    interactive: bool,
}

#[derive(Args)]
pub(super) struct Add {
    #[command(flatten)]
    prompt: Prompt,
    /// Use this password and do not ask for one
    #[arg(long, value_name = "TEXT")]
    new_user_password: Option<String>,
    /// Add a user without password, who needs a client certificate
    #[arg(long)]
    no_password: bool,
}

#[derive(Subcommand)]
pub(super) enum Auth {
    /// Lets every client do everything without a login
    Disable,
    /// Requires clients to log in; the user root must exist
    Enable,
    /// Shows whether clients must log in
    Status,
}

impl Auth {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Auth::Disable => auth_disable(call),
            Auth::Enable => auth_enable(call),
            Auth::Status => auth_status(call),
        }
    }
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Creates a user, who has no roles at first
    #[command(override_usage = "etcdctl user add <user name or user:password> [options]")]
    Add(Add),
    /// Removes the user with this name
    #[command(override_usage = "etcdctl user delete <user name>")]
    Delete,
    /// Prints the roles that a user has
    #[command(override_usage = "etcdctl user get <user name> [options]")]
    Get {
        /// Also print what each role allows
        #[arg(long)]
        detail: bool,
    },
    /// Lets a user do what a role allows
    #[command(override_usage = "etcdctl user grant-role <user name> <role name>")]
    GrantRole,
    /// Prints the name of each user
    List,
    /// Asks for a new password and sets it for a user
    #[command(override_usage = "etcdctl user passwd <user name> [options]")]
    Passwd(Prompt),
    /// Removes one of the roles that a user has
    #[command(override_usage = "etcdctl user revoke-role <user name> <role name>")]
    RevokeRole,
}

impl Command {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Add(flags) => add(call, flags),
            Command::Delete => delete(call),
            Command::Get { detail } => get(call, detail),
            Command::GrantRole => grant_role(call),
            Command::List => list(call),
            Command::Passwd(prompt) => passwd(call, prompt),
            Command::RevokeRole => revoke_role(call),
        }
    }
}

fn add(call: &Call, Add { prompt, new_user_password, no_password }: Add) -> Result<(), Failure> {
    let [written] = call.exactly("user add command requires user name as its argument")?;
    let (user, password) =
        match (new_user_password.as_deref().unwrap_or_default(), written.split_once(':')) {
            _ if no_password => (written, String::new()),
            ("", Some(("", _))) => return Err(bad_arguments("empty user name is not allowed")),
            ("", Some((user, password))) => (user, password.to_owned()),
            ("", None) => (written, new_password(prompt, written)?),
            (password, _) => (written, password.to_owned()),
        };
    let request = AuthUserAddRequest {
        name: user.to_owned(),
        password,
        options: Some(UserAddOptions { no_password }),
        hashed_password: String::new(),
    };
    let response = call.connect()?.call(rpc::USER_ADD, request)?;
    call.print(&Done {
        name: "AuthUserAddResponse",
        response: &response,
        header: response.header,
        sentence: format!("User {user} created"),
    })
}

/// Reads the new password of a user.
fn new_password(prompt: Prompt, user: &str) -> Result<String, Failure> {
    let password =
        if prompt.interactive { password::ask_twice(user) } else { password::piped_new() };
    password.map_err(with_etcdctls_code)
}

fn delete(call: &Call) -> Result<(), Failure> {
    let [user] = call.exactly("user delete command requires user name as its argument")?;
    let request = AuthUserDeleteRequest { name: user.to_owned() };
    let response = call.connect()?.call(rpc::USER_DELETE, request)?;
    call.print(&Done {
        name: "AuthUserDeleteResponse",
        response: &response,
        header: response.header,
        sentence: format!("User {user} deleted"),
    })
}

/// A user with its name, which the response does not contain.
struct User<'a> {
    name: &'a str,
    response: AuthUserGetResponse,
}

fn get(call: &Call, detail: bool) -> Result<(), Failure> {
    let [name] = call.exactly("user get command requires user name as its argument")?;
    let client = call.connect()?;
    let request = AuthUserGetRequest { name: name.to_owned() };
    let response = client.call(rpc::USER_GET, request)?;
    if !detail {
        return call.print(&User { name, response });
    }
    write(format!("User: {name}\n"))?;
    for role in &response.roles {
        write(b"\n")?;
        call.print(&Role::get(&client, role)?)?;
    }
    Ok(())
}

impl Reply for User<'_> {
    fn simple(&self, text: &mut Text) {
        text.line(format!("User: {}", self.name));
        let roles = self.response.roles.iter().map(|role| format!(" {role}"));
        text.line(format!("Roles:{}", roles.collect::<String>()));
    }

    fn fields(&self, _: &mut Text) -> Option<()> {
        None
    }

    fn json(&self, json: &Json) -> String {
        json.message("AuthUserGetResponse", &self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

fn grant_role(call: &Call) -> Result<(), Failure> {
    let [user, role] =
        call.exactly("user grant command requires user name and role name as its argument")?;
    let request = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    let response = call.connect()?.call(rpc::USER_GRANT_ROLE, request)?;
    call.print(&Done {
        name: "AuthUserGrantRoleResponse",
        response: &response,
        header: response.header,
        sentence: format!("Role {role} is granted to user {user}"),
    })
}

fn list(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("user list command requires no arguments")?;
    let request = AuthUserListRequest {};
    let response = call.connect()?.call(rpc::USER_LIST, request)?;
    call.print(&response)
}

impl Reply for AuthUserListResponse {
    fn simple(&self, text: &mut Text) {
        self.users.iter().for_each(|user| text.line(user));
    }

    fn fields(&self, _: &mut Text) -> Option<()> {
        None
    }

    fn json(&self, json: &Json) -> String {
        json.message("AuthUserListResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

fn passwd(call: &Call, prompt: Prompt) -> Result<(), Failure> {
    let [user] = call.exactly("user passwd command requires user name as its argument")?;
    let request = AuthUserChangePasswordRequest {
        name: user.to_owned(),
        password: new_password(prompt, user)?,
        hashed_password: String::new(),
    };
    let response = call.connect()?.call(rpc::USER_CHANGE_PASSWORD, request)?;
    call.print(&Done {
        name: "AuthUserChangePasswordResponse",
        response: &response,
        header: response.header,
        sentence: "Password updated".to_owned(),
    })
}

fn revoke_role(call: &Call) -> Result<(), Failure> {
    let [user, role] =
        call.exactly("user revoke-role requires user name and role name as its argument")?;
    let request = AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
    let response = call.connect()?.call(rpc::USER_REVOKE_ROLE, request)?;
    call.print(&Done {
        name: "AuthUserRevokeRoleResponse",
        response: &response,
        header: response.header,
        sentence: format!("Role {role} is revoked from user {user}"),
    })
}

/// Enables authentication. Gives the user `root` its role if that is missing.
fn auth_enable(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("auth enable command does not accept any arguments")?;
    let client = call.connect()?;
    let enable = || -> Result<AuthEnableResponse, Failure> {
        client.call(rpc::AUTH_ENABLE, AuthEnableRequest {})
    };
    match enable() {
        Err(failure) if failure.is(&kvorum::Error::RootRoleNotExist) => {
            let request = AuthRoleAddRequest { name: "root".to_owned() };
            match client.call(rpc::ROLE_ADD, request) {
                Err(failure) if !failure.is(&kvorum::Error::RoleAlreadyExists) => {
                    return Err(failure);
                }
                _ => {}
            }
            let (user, role) = ("root".to_owned(), "root".to_owned());
            let request = AuthUserGrantRoleRequest { user, role };
            client.call(rpc::USER_GRANT_ROLE, request)?;
            enable()?;
        }
        enabled => drop(enabled?),
    }
    write(b"Authentication Enabled\n")
}

fn auth_disable(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("auth disable command does not accept any arguments")?;
    let request = AuthDisableRequest {};
    call.connect()?.call(rpc::AUTH_DISABLE, request)?;
    write(b"Authentication Disabled\n")
}

fn auth_status(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("auth status command does not accept any arguments")?;
    let request = AuthStatusRequest {};
    let response = call.connect()?.call(rpc::AUTH_STATUS, request)?;
    call.print(&response)
}

impl Reply for AuthStatusResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format!("Authentication Status: {}", self.enabled));
        text.line(format!("AuthRevision: {}", self.auth_revision));
    }

    fn fields(&self, _: &mut Text) -> Option<()> {
        None
    }

    fn json(&self, json: &Json) -> String {
        json.message("AuthStatusResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
