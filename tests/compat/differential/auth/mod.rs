//! Authentication: random users with valid, outdated and wrong tokens change users and roles, and
//! read and write data. Both servers must allow and deny the same, with the same errors.
//!
//! Odd seeds use JSON Web Tokens, which become outdated with every change of users and roles. Even
//! seeds use simple tokens, which remain valid until the user's password changes.
//!
//! ```text
//! KVORUM_SEEDS=0..100 just test-etcd differential::auth
//! ```

mod steps;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthUserGetRequest,
    AuthenticateRequest, AuthenticateResponse, WatchRequest, watch_request::RequestUnion,
};
use kvorum_member::random::Rng;
use prost::Message as _;
use serde_json::json;
use test_common::accepted::{
    JWT_AFTER_NEW_PASSWORD, NO_KEYS, PERMISSION_TWICE, SIMPLE_TOKENS_AFTER_RESTART,
    WATCH_AFTER_REVOCATION,
};
use test_common::grpc::RawClient;
use test_common::judge;
use test_support::server;

use crate::differential::accept::has_backward_range;
use crate::differential::generate::Op;
use crate::differential::half::METHOD;
use crate::differential::lockstep::{Mismatch, Pair, describe, patient, same};
use crate::differential::report::Report;
use crate::differential::{ops, run_all, seeds};
use steps::{Actor, ROLES, ROOT, Step, Steps, USERS};

/// Seeds of an ordinary run.
const SEEDS: Range<u64> = 0..2;
/// How clients send a token: the metadata key, and what comes before the token.
const HEADERS: [(&str, &str); 4] =
    [("token", ""), ("authorization", ""), ("authorization", "Bearer "), ("token", "Bearer ")];

/// The calls that can take a permission away.
const REVOKING: [&str; 7] = [
    "AuthEnable",
    "UserDelete",
    "UserChangePassword",
    "UserRevokeRole",
    "RoleDelete",
    "RoleGrantPermission",
    "RoleRevokePermission",
];

/// A login.
struct Session {
    user: &'static str,
    /// The tokens of both servers.
    tokens: [String; 2],
    /// [`Run::changes`] when it was made.
    changes: usize,
}

/// Both servers, and what the clients know.
struct Run {
    pair: Pair,
    /// Clients of both servers without a token.
    plain: [RawClient; 2],
    sessions: Vec<Session>,
    passwords: BTreeMap<&'static str, &'static str>,
    is_enabled: bool,
    /// How often users and roles have changed.
    changes: usize,
}

impl Run {
    fn new(pair: Pair) -> Run {
        Run {
            plain: [pair.left.client.clone(), pair.right.client.clone()],
            pair,
            sessions: Vec::new(),
            passwords: BTreeMap::new(),
            is_enabled: false,
            changes: 0,
        }
    }

    /// Has all further calls made by `actor`.
    async fn act_as(&mut self, actor: Actor, header: usize) -> Result<(), Mismatch> {
        let earlier = |choice: u64| {
            let at = choice.checked_rem(self.sessions.len() as u64)?;
            Some(self.sessions[at as usize].tokens.clone())
        };
        let tokens = match actor {
            Actor::Nobody => None,
            Actor::User(name) => self.log_in_if_needed(name).await?,
            Actor::Earlier(choice) => earlier(choice),
            Actor::Cut(choice) => earlier(choice).map(|tokens| {
                tokens.map(|mut token| {
                    token.pop();
                    token
                })
            }),
            Actor::Wrong(token) => Some([token, token].map(str::to_owned)),
        };
        self.call_with(tokens, header);
        Ok(())
    }

    fn call_with(&mut self, tokens: Option<[String; 2]>, header: usize) {
        let [left, right] = [0, 1].map(|side| {
            let client = self.plain[side].clone();
            let Some(tokens) = &tokens else { return client };
            let (key, prefix) = HEADERS[header];
            client.with_metadata(key, &format!("{prefix}{}", tokens[side]))
        });
        self.pair.left.call_with(left);
        self.pair.right.call_with(right);
    }

    async fn log_in_if_needed(
        &mut self,
        name: &'static str,
    ) -> Result<Option<[String; 2]>, Mismatch> {
        let is_current = |session: &&Session| {
            session.user == name && (session.changes == self.changes || !self.is_enabled)
        };
        if let Some(session) = self.sessions.iter().rfind(is_current) {
            return Ok(Some(session.tokens.clone()));
        }
        match self.passwords.get(name) {
            Some(password) if self.is_enabled => self.log_in(name, password).await,
            _ => Ok(None),
        }
    }

    /// Logs in on both, and returns the tokens if that succeeds.
    async fn log_in(
        &mut self,
        name: &'static str,
        password: &str,
    ) -> Result<Option<[String; 2]>, Mismatch> {
        let method = "etcdserverpb.Auth/Authenticate";
        let (user, password) = (name.to_owned(), password.to_owned());
        let request = AuthenticateRequest { name: user, password }.encode_to_vec();
        let request = Bytes::from(request);
        let (left, right) = tokio::join!(
            patient(self.pair.left.client.unary(method, request.clone())),
            patient(self.pair.right.client.unary(method, request.clone()))
        );
        let tokens = [&left, &right].map(|answer| {
            let answer = answer.as_ref().ok()?;
            Some(AuthenticateResponse::decode(answer.clone()).ok()?.token)
        });
        self.pair.compare(method, &request, left, right)?;
        let [Some(left), Some(right)] = tokens else { return Ok(None) };
        let tokens = [left, right];
        let (session, changes) = (tokens.clone(), self.changes);
        self.sessions.push(Session { user: name, tokens: session, changes });
        Ok(Some(tokens))
    }

    async fn take(&mut self, actor: Actor, header: usize, step: &Step) -> Result<(), Mismatch> {
        if NO_KEYS.applies(self.is_enabled && self.concerns_no_keys(step)) {
            return Ok(());
        }
        if let Step::Auth { method: "RoleGrantPermission", request, .. } = step
            && PERMISSION_TWICE.applies(self.would_grant_twice(request).await?)
        {
            return Ok(());
        }
        let may_end_watches = WATCH_AFTER_REVOCATION
            .applies(matches!(step, Step::Auth { method, .. } if REVOKING.contains(method)));
        let compacts =
            matches!(step, Step::Data(Op::Unary { method: "etcdserverpb.KV/Compact", .. }));
        if compacts || may_end_watches {
            // It may have to write to settle the watches.
            self.act_as(Actor::User(ROOT), 0).await?;
            self.pair.execute(&Op::Settle).await?;
        }
        self.act_as(actor, header).await?;
        match step {
            Step::Data(op) => self.pair.execute(op).await,
            Step::Watch { stream, request } => self.pair.watch_as_user(*stream, request).await,
            Step::Snapshot => self.snapshot().await,
            Step::Login { name, password } => self.log_in(name, password).await.map(drop),
            Step::Auth { method, request, password } => {
                if self.call(method, request.clone()).await? {
                    self.learn(method, *password);
                    if may_end_watches {
                        self.act_as(Actor::User(ROOT), 0).await?;
                        self.pair.reopen_watches().await?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Whether it is a transaction of empty transactions, or one of its ranges ends before it starts.
    fn concerns_no_keys(&self, step: &Step) -> bool {
        let (method, request) = match step {
            Step::Data(Op::Unary { method, request }) => (*method, request.clone()),
            Step::Data(Op::RangeStream { request }) => {
                ("etcdserverpb.KV/RangeStream", request.clone())
            }
            Step::Watch { request, .. } => {
                let request = Some(RequestUnion::CreateRequest(request.clone()));
                let request = WatchRequest { request_union: request };
                (METHOD, request.encode_to_vec().into())
            }
            _ => return false,
        };
        let request = self.pair.wire.request(method, &request);
        let text = request.to_string();
        let is_empty = text.contains("\"request_txn\"") && !text.contains("\"key\"");
        is_empty || has_backward_range(&request)
    }

    /// Calls the Auth service and returns whether it succeeded.
    async fn call(&mut self, method: &str, request: Bytes) -> Result<bool, Mismatch> {
        let method = format!("etcdserverpb.Auth/{method}");
        let answer = self.pair.call(&method, request.clone(), request).await?;
        Ok(answer.get("ok").is_some())
    }

    fn learn(&mut self, method: &str, password: Option<(&'static str, Option<&'static str>)>) {
        match method {
            "UserGet" | "UserList" | "RoleGet" | "RoleList" | "AuthStatus" => return,
            "AuthEnable" => self.is_enabled = true,
            "AuthDisable" => self.is_enabled = false,
            _ => {}
        }
        self.changes += 1;
        if let Some((user, _)) = password {
            let is_jwt = |session: &Session| session.tokens[0].starts_with("eyJ");
            self.sessions.retain(|session| {
                !JWT_AFTER_NEW_PASSWORD.applies(session.user == user && is_jwt(session))
            });
        }
        match password {
            Some((user, Some(password))) => drop(self.passwords.insert(user, password)),
            Some((user, None)) => drop(self.passwords.remove(user)),
            None => {}
        }
    }

    /// Whether etcd would overlook that the role has a permission for this range.
    async fn would_grant_twice(&mut self, request: &Bytes) -> Result<bool, Mismatch> {
        let request = AuthRoleGrantPermissionRequest::decode(request.clone());
        let request = request.expect("it was encoded here");
        let Some(new) = request.perm else { return Ok(false) };
        self.act_as(Actor::User(ROOT), 0).await?;
        let role = AuthRoleGetRequest { role: request.name }.encode_to_vec();
        let role = self.pair.left.client.unary("etcdserverpb.Auth/RoleGet", role.into()).await;
        let Ok(role) = role else { return Ok(false) };
        let role = AuthRoleGetResponse::decode(role).expect("a role");
        let same_key = role.perm.iter().filter(|one| one.key == new.key);
        Ok(same_key.skip(1).any(|one| one.range_end == new.range_end))
    }

    /// Compares only how it ends, since every server has a file of its own.
    async fn snapshot(&mut self) -> Result<(), Mismatch> {
        let method = "etcdserverpb.Maintenance/Snapshot";
        let (left, right) = tokio::join!(
            self.pair.left.client.collect(method, Bytes::new()),
            self.pair.right.client.collect(method, Bytes::new())
        );
        let [left, right] = [left, right].map(|(_, end)| {
            let end = end.map_err(|status| format!("{:?}: {}", status.code(), status.message()));
            json!(end)
        });
        same(|| method.to_owned(), left, right).map(drop)
    }

    /// Kills both, starts them again and compares data, users, roles and earlier tokens.
    async fn compare_after_crash(&mut self, has_simple_tokens: bool) -> Result<(), Mismatch> {
        self.act_as(Actor::User(ROOT), 0).await?;
        self.pair.crash().await?;
        self.plain = [self.pair.left.client.clone(), self.pair.right.client.clone()];
        if !SIMPLE_TOKENS_AFTER_RESTART.applies(has_simple_tokens) {
            for choice in 0..self.sessions.len() as u64 {
                self.act_as(Actor::Earlier(choice), 0).await?;
                self.call("UserList", Bytes::new()).await?;
            }
        }
        self.changes += 1;
        self.act_as(Actor::User(ROOT), 0).await?;
        for method in ["AuthStatus", "UserList", "RoleList"] {
            self.call(method, Bytes::new()).await?;
        }
        for name in USERS {
            let request = AuthUserGetRequest { name: name.to_owned() };
            self.call("UserGet", request.encode_to_vec().into()).await?;
        }
        for role in ROLES {
            let request = AuthRoleGetRequest { role: role.to_owned() };
            self.call("RoleGet", request.encode_to_vec().into()).await?;
        }
        self.pair.compare_after_crash().await
    }

    fn describe(&self, actor: Actor, step: &Step) -> String {
        let step = match step {
            Step::Data(op) => self.pair.describe(op),
            Step::Auth { method, request, .. } => {
                describe(&self.pair.wire, &format!("etcdserverpb.Auth/{method}"), request)
            }
            step => format!("{step:?}"),
        };
        format!("{actor:?}: {step}")
    }
}

/// Runs one seed; an error is the report of the first mismatch.
async fn run(seed: u64, ops: usize, left: &Path, right: &Path) -> Result<(), String> {
    let directory = tempfile::Builder::new().prefix("kvorum-test-").tempdir().unwrap();
    let key = directory.path().join("key");
    std::fs::write(&key, "a key of both servers, longer than a hash of 32 bytes").unwrap();
    let has_simple_tokens = seed.is_multiple_of(2);
    let tokens = if has_simple_tokens {
        "--auth-token=simple".to_owned()
    } else {
        format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display())
    };
    let flags = ["--bcrypt-cost=4", tokens.as_str()];
    let mut report = Report::new("auth", seed, ops);
    let pair = Pair::start((left, &flags), (right, &flags)).await;
    let mut run = Run::new(pair.map_err(|mismatch| report.of(mismatch))?);
    let mut rng = Rng::new(seed);
    let mut steps = Steps::new(&mut rng);
    for index in 0..ops {
        let (actor, step) = steps.next(&mut rng, &mut run.pair.known, index, run.is_enabled);
        let header = rng.weighted(&[70, 10, 10, 10]);
        let description = run.describe(actor, &step);
        if let Err(mut mismatch) = run.take(actor, header, &step).await {
            mismatch.operation = format!("{} in {description}", mismatch.operation);
            return Err(report.with_last_words(mismatch, &mut run.pair));
        }
        report.done(description);
    }
    run.compare_after_crash(has_simple_tokens).await.map_err(|mismatch| report.of(mismatch))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn users_may_do_what_etcd_allows_them() {
    let judges = judge::find();
    let (kvorum, seeds, ops) = (server::kvorum(), seeds(SEEDS), ops());
    let reports = run_all(seeds.clone(), |seed| run(seed, ops, &judges.etcd, &kvorum)).await;
    assert!(reports.is_empty(), "{} of the seeds {seeds:?} differ", reports.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn empty_names_get_the_answers_of_etcd() {
    let judges = judge::find();
    let flags = ["--bcrypt-cost=4"];
    let pair = Pair::start((&judges.etcd, &flags), (&server::kvorum(), &flags)).await;
    let mut run = Run::new(pair.unwrap());
    let actors = [Actor::Nobody, Actor::Wrong("wrong"), Actor::User("ann"), Actor::User(ROOT)];
    // Before and after authentication is enabled.
    for preparation in [Vec::new(), Steps::new(&mut Rng::new(0)).next.into()] {
        for step in &preparation {
            run.take(Actor::Nobody, 0, step).await.unwrap();
        }
        for step in &steps::with_empty_names() {
            for actor in actors {
                let taken = run.take(actor, 0, step).await;
                assert!(taken.is_ok(), "{actor:?}: {taken:?}");
            }
        }
    }
    assert!(run.is_enabled);
}
