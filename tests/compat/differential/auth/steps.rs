//! Random steps of clients with and without users: changes of users and roles, logins, and requests
//! for data. There are few users, roles and ranges, so that steps affect each other.

use std::collections::VecDeque;

use bytes::Bytes;
use kvorum::pb::authpb::{Permission, UserAddOptions};
use kvorum::pb::etcdserverpb::*;
use kvorum::pb::{v3electionpb::LeaderRequest, v3lockpb::UnlockRequest};
use kvorum_member::random::Rng;
use prost::Message as _;

use crate::differential::generate::{self, Known, Op};

/// The user with the role of the same name. It always has a password, so that it can log in.
pub(crate) const ROOT: &str = "root";
pub(crate) const USERS: [&str; 5] = [ROOT, "ann", "ben", "cat", ""];
pub(crate) const ROLES: [&str; 5] = [ROOT, "r1", "r2", "r3", ""];
const PASSWORDS: [&str; 5] = ["1", "22", "a\0b", "", TOO_LONG];
/// One byte more than bcrypt takes.
const TOO_LONG: &str = "0123456789012345678901234567890123456789012345678901234567890123456789012";
/// Tokens that no server issued.
const WRONG: [&str; 6] = ["", "wrong", "wrong.1", "wrong.", ".", "e30.e30."];
/// Most permissions are for these, so that they are also revoked.
const RANGES: [(&[u8], &[u8]); 10] = [
    (b"\0", b"\0"),
    (b"a", b"b"),
    (b"a", b""),
    (b"a/", b"a0"),
    (b"a/1", b"a/3"),
    (b"a/2", b""),
    (b"ab", b"b/1"),
    (b"b", b"\0"),
    (b"b", b"c"),
    (b"\xff", b""),
];

/// Who makes a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Actor {
    /// A client without a token.
    Nobody,
    /// A user that has logged in since the last change of users and roles.
    User(&'static str),
    /// A client with one of all tokens so far, which may no longer be valid.
    Earlier(u64),
    /// The same with a token that was cut.
    Cut(u64),
    /// A client with a token that no server issued.
    Wrong(&'static str),
}

/// What it requests.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    /// Something that also works without users.
    Data(Op),
    /// A new watcher, on an existing stream if there is a number to choose it by.
    Watch { stream: Option<u64>, request: WatchCreateRequest },
    /// The end of a snapshot.
    Snapshot,
    /// A login.
    Login { name: &'static str, password: &'static str },
    /// A call of the Auth service. If it succeeds, the user has this password, or none.
    Auth {
        method: &'static str,
        request: Bytes,
        password: Option<(&'static str, Option<&'static str>)>,
    },
}

/// The steps of a run.
pub(crate) struct Steps {
    /// What comes next, before anything random.
    pub(crate) next: VecDeque<Step>,
}

impl Steps {
    /// Begins with some users and roles, and enables authentication.
    pub(crate) fn new(rng: &mut Rng) -> Steps {
        let mut next = VecDeque::new();
        for (name, password) in [("ann", "1"), ("ben", "22"), ("cat", "")] {
            next.push_back(user_add(name, password, None));
        }
        for (role, range) in [("r1", 0), ("r2", 1), ("r3", rng.below(RANGES.len()))] {
            next.push_back(auth("RoleAdd", &AuthRoleAddRequest { name: role.to_owned() }));
            let perm_type = if role == "r2" { 2 } else { rng.below(3) as i32 };
            next.push_back(grant(role, Some(permission(perm_type, RANGES[range]))));
        }
        for (user, role) in [("ann", "r1"), ("ann", "r2"), ("ben", "r2"), ("cat", "r3")] {
            next.push_back(grant_role(user, role));
        }
        next.extend(enabling());
        Steps { next }
    }

    /// The step number `index`, and who takes it.
    pub(crate) fn next(
        &mut self,
        rng: &mut Rng,
        known: &mut Known,
        index: usize,
        is_enabled: bool,
    ) -> (Actor, Step) {
        if !is_enabled && self.next.is_empty() && rng.chance(8) {
            self.next.extend(enabling());
        }
        let step = self.next.pop_front().unwrap_or_else(|| step(rng, known, index));
        (actor(rng, &step), step)
    }
}

/// Each call that has the name of a user or role, with an empty one.
pub(crate) fn with_empty_names() -> Vec<Step> {
    let revoke = |name: &str, role: &str| {
        auth("UserRevokeRole", &AuthUserRevokeRoleRequest { name: name.into(), role: role.into() })
    };
    let methods = "UserAdd UserGet UserDelete UserChangePassword RoleAdd RoleGet RoleDelete \
                   RoleGrantPermission RoleRevokePermission";
    let mut steps: Vec<_> = methods.split(' ').map(|method| auth(method, &())).collect();
    for (user, role) in [("", ""), ("ann", ""), ("", ROOT)] {
        steps.extend([grant_role(user, role), revoke(user, role)]);
    }
    steps.push(grant("", Some(permission(0, RANGES[0]))));
    steps.push(Step::Login { name: "", password: "" });
    steps
}

/// Enables authentication, also if `root` was removed. The first attempts then fail.
fn enabling() -> [Step; 5] {
    let enable = || auth("AuthEnable", &AuthEnableRequest {});
    [enable(), user_add(ROOT, "root", None), enable(), grant_role(ROOT, ROOT), enable()]
}

fn actor(rng: &mut Rng, step: &Step) -> Actor {
    let for_root = match step {
        // Watchers and alarms must not stay behind.
        Step::Data(Op::Settle) => 100,
        Step::Data(Op::Unary { method: "etcdserverpb.Maintenance/Alarm", request }) => {
            let action = AlarmRequest::decode(request.clone()).map(|request| request.action);
            if action == Ok(2) { 100 } else { 50 }
        }
        Step::Data(Op::Unary { method, .. })
            if method.ends_with("/Compact") || method.contains("Maintenance") =>
        {
            50
        }
        Step::Auth { .. } => 70,
        _ => 12,
    };
    if rng.chance(for_root) {
        return Actor::User(ROOT);
    }
    match rng.weighted(&[65, 15, 4, 8, 8]) {
        0 => Actor::User(rng.pick(&USERS[1..4])),
        1 => Actor::Earlier(rng.next()),
        2 => Actor::Cut(rng.next()),
        3 => Actor::Wrong(rng.pick(&WRONG)),
        _ => Actor::Nobody,
    }
}

fn step(rng: &mut Rng, known: &mut Known, index: usize) -> Step {
    match rng.weighted(&[700, 250, 30, 4, 10, 10]) {
        0 => match generate::operation(rng, known, index) {
            Op::Watch { request } => watch(rng, known, request),
            Op::CancelWatch { .. } | Op::Progress => Step::Data(Op::Settle),
            op => Step::Data(op),
        },
        1 => change(rng),
        2 => Step::Login { name: rng.pick(&USERS), password: rng.pick(&PASSWORDS) },
        3 => Step::Snapshot,
        4 => {
            let name = Bytes::from_static(rng.pick(&[b"a", b"b"]));
            Step::Data(generate::unary("v3electionpb.Election/Leader", &LeaderRequest { name }))
        }
        _ => {
            let request = UnlockRequest { key: generate::key(rng) };
            Step::Data(generate::unary("v3lockpb.Lock/Unlock", &request))
        }
    }
}

fn watch(rng: &mut Rng, known: &Known, mut request: WatchCreateRequest) -> Step {
    let start = request.start_revision;
    if start > known.revision || (start >= 0 && start < known.compacted) {
        request.start_revision = 0;
    }
    Step::Watch { stream: rng.chance(40).then(|| rng.next()), request }
}

/// A call of the Auth service: mostly changes.
fn change(rng: &mut Rng) -> Step {
    let user = rng.pick(&USERS);
    let role = rng.pick(&ROLES);
    let name = || user.to_owned();
    match rng.weighted(&[12, 5, 7, 16, 7, 8, 4, 8, 3, 22, 8, 8, 4, 4, 2, 2]) {
        0 => {
            let no_password = rng.chance(10) && user != ROOT;
            let options = rng.chance(50).then_some(UserAddOptions { no_password });
            user_add(user, password(rng, user), options)
        }
        1 => {
            let request = AuthUserDeleteRequest { name: name() };
            with_password("UserDelete", &request, user, None)
        }
        2 => {
            let password = password(rng, user);
            let (is_wrong, name) = (password.is_empty() && rng.chance(50), name());
            let request = AuthUserChangePasswordRequest {
                name,
                password: password.to_owned(),
                // Not base64.
                hashed_password: if is_wrong { "!" } else { "" }.to_owned(),
            };
            with_password("UserChangePassword", &request, user, Some(password))
        }
        3 => grant_role(user, role),
        4 => {
            let request = AuthUserRevokeRoleRequest { name: name(), role: role.to_owned() };
            auth("UserRevokeRole", &request)
        }
        5 => auth("UserGet", &AuthUserGetRequest { name: name() }),
        6 => auth("UserList", &AuthUserListRequest {}),
        7 => auth("RoleAdd", &AuthRoleAddRequest { name: role.to_owned() }),
        8 => auth("RoleDelete", &AuthRoleDeleteRequest { role: role.to_owned() }),
        9 => {
            // Also a type that does not exist.
            let perm_type = if rng.chance(4) { 7 } else { rng.below(3) as i32 };
            let perm = if rng.chance(85) {
                permission(perm_type, rng.pick(&RANGES))
            } else {
                let key = generate::key(rng);
                Permission { perm_type, range_end: generate::range_end(rng, &key), key }
            };
            grant(role, (!rng.chance(3)).then_some(perm))
        }
        10 => {
            let (key, range_end) = rng.pick(&RANGES);
            let (key, range_end) = (Bytes::from_static(key), Bytes::from_static(range_end));
            let role = role.to_owned();
            auth("RoleRevokePermission", &AuthRoleRevokePermissionRequest { role, key, range_end })
        }
        11 => auth("RoleGet", &AuthRoleGetRequest { role: role.to_owned() }),
        12 => auth("RoleList", &AuthRoleListRequest {}),
        13 => auth("AuthStatus", &AuthStatusRequest {}),
        14 => auth("AuthDisable", &AuthDisableRequest {}),
        _ => auth("AuthEnable", &AuthEnableRequest {}),
    }
}

fn password(rng: &mut Rng, user: &str) -> &'static str {
    if user == ROOT { rng.pick(&["root", "toor"]) } else { rng.pick(&PASSWORDS) }
}

fn permission(perm_type: i32, (key, range_end): (&'static [u8], &'static [u8])) -> Permission {
    let (key, range_end) = (Bytes::from_static(key), Bytes::from_static(range_end));
    Permission { perm_type, key, range_end }
}

fn user_add(name: &'static str, password: &'static str, options: Option<UserAddOptions>) -> Step {
    let has_none = options.is_some_and(|options| options.no_password);
    let request = AuthUserAddRequest {
        name: name.to_owned(),
        password: password.to_owned(),
        options,
        hashed_password: String::new(),
    };
    with_password("UserAdd", &request, name, (!has_none).then_some(password))
}

fn grant_role(user: &str, role: &str) -> Step {
    let (user, role) = (user.to_owned(), role.to_owned());
    auth("UserGrantRole", &AuthUserGrantRoleRequest { user, role })
}

fn grant(role: &str, perm: Option<Permission>) -> Step {
    let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
    auth("RoleGrantPermission", &request)
}

fn auth(method: &'static str, request: &impl prost::Message) -> Step {
    Step::Auth { method, request: request.encode_to_vec().into(), password: None }
}

fn with_password(
    method: &'static str,
    request: &impl prost::Message,
    user: &'static str,
    password: Option<&'static str>,
) -> Step {
    let request = request.encode_to_vec().into();
    Step::Auth { method, request, password: Some((user, password)) }
}
