//! Many clients authenticate at once, while another client measures the latency of its puts.
//!
//! ```text
//! add --users ─▶ AuthEnable ─▶ put for a while: the normal latency
//!             ─▶ all clients authenticate, while puts go on ─▶ latency meanwhile, processor, memory
//! ```
//!
//! This happens after a network failure, or when a restart has invalidated all tokens. A password
//! costs 50 ms of a processor at the default `--bcrypt-cost`. The client that puts already has a
//! token. Each other client has its own connection, and authenticates at least once. It repeats
//! that after a random pause until `--seconds` are over.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvorum::pb::authpb::{Permission, permission::Type};
use kvorum::pb::etcdserverpb::{
    AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest, AuthRoleAddResponse,
    AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, AuthUserAddRequest,
    AuthUserAddResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthenticateRequest,
    AuthenticateResponse,
};
use kvorum_member::random::Rng;
use prost::Message;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::{Connection, frame};
use crate::load::client_thread::{self, ClientThread};
use crate::load::paced::{Latencies, Paced, RATE};
use crate::load::requests::{PREFIX, PREFIX_END};
use crate::load::{calls, usage};
use crate::report::figures::Figures;
use crate::report::slowdown;
use crate::scenarios::plan::Plan;
use crate::servers::server::Server;

/// The default of `--users`.
const USERS: usize = 10;
const CLIENTS: usize = 1_000;
/// The average time until a client authenticates again.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// How long puts are measured before.
const USUAL: Duration = Duration::from_secs(15);
/// How long a call may take that adds a user or a role.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Users that are added at a time.
const ADDED_AT_ONCE: usize = 8;
/// How long all clients may take.
const TIMEOUT: Duration = Duration::from_secs(1_800);
const AUTHENTICATE: &str = "etcdserverpb.Auth/Authenticate";
const ROOT: &str = "root";
/// The name of the user that puts, and of its role.
const WRITER: &str = "writer";

/// The number of users, and how long the clients authenticate.
#[derive(Clone)]
struct Clients {
    users: usize,
    duration: Duration,
}

/// Measures an empty server.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let clients = Clients { users: plan.options.users.unwrap_or(USERS), duration: plan.duration };
    let count = plan.scaled(CLIENTS);
    // The server inherits the limit.
    usage::allow_connections(count)?;
    let server = plan.server(side).await?;
    let endpoint = server.endpoint().to_owned();
    enable(&endpoint, clients.users).await?;
    let authenticate = AuthenticateRequest { name: WRITER.to_owned(), password: password(WRITER) };
    let writer: AuthenticateResponse = call(&endpoint, AUTHENTICATE, &authenticate).await?;
    let token = Some(writer.token.as_str());

    let usual_cpu = Cpu::of(&server);
    let usual = Paced::puts_for(&endpoint, RATE, token, USUAL).await?;
    figures.amount("CPU before", usual_cpu.percent(), "% of a processor");

    let thread = {
        let (endpoint, clients) = (endpoint.clone(), clients.clone());
        let connect = async move || client_thread::connect(&endpoint, count).await;
        ClientThread::start(connect, async move |connections| {
            clients.authenticate(connections).await
        })
    };
    let thread = thread.await?;
    figures.memory("memory before", &[server.pid()])?;
    let memory = usage::PeakMemory::start(server.pid());
    let puts = Paced::puts(&endpoint, RATE, token).await?;
    let meanwhile_cpu = Cpu::of(&server);
    let (all_once, authentications) = tokio::time::timeout(TIMEOUT, thread.go())
        .await
        .map_err(|_| format!("clients still authenticate after {TIMEOUT:?}"))??;
    figures.amount("CPU meanwhile", meanwhile_cpu.percent(), "% of a processor");
    slowdown::record(figures, usual, puts.done().await);
    figures.size("memory meanwhile, at most", memory.most_bytes());
    figures.time("until all clients have authenticated once", all_once);
    figures.amount("number of authentications", authentications.all.count() as f64, "");
    figures.paced("authentications", authentications);
    Ok(())
}

/// The processor time of a server since a point in time.
struct Cpu {
    pid: u32,
    used: Duration,
    since: Instant,
}

impl Cpu {
    fn of(server: &Server) -> Cpu {
        let pid = server.pid();
        Cpu { pid, used: usage::cpu(pid).unwrap_or_default(), since: Instant::now() }
    }

    fn percent(&self) -> f64 {
        let used = usage::cpu(self.pid).unwrap_or_default().saturating_sub(self.used);
        100.0 * used.as_secs_f64() / self.since.elapsed().as_secs_f64()
    }
}

impl Clients {
    /// Returns the time until each client has authenticated once, and all latencies.
    async fn authenticate(self, connections: Vec<Connection>) -> (Duration, Latencies) {
        let latencies = Rc::new(RefCell::new(Latencies::default()));
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        for (number, connection) in connections.into_iter().enumerate() {
            let (clients, latencies) = (self.clone(), Rc::clone(&latencies));
            tasks.spawn_local(async move {
                clients.authenticate_one(number, connection, begun, &latencies).await
            });
        }
        let first = tasks.join_all().await;
        let latencies = latencies.borrow().clone();
        (first.into_iter().max().unwrap_or_default(), latencies)
    }

    /// Returns the time of the client's first result.
    async fn authenticate_one(
        &self,
        number: usize,
        mut connection: Connection,
        begun: Instant,
        latencies: &RefCell<Latencies>,
    ) -> Duration {
        let name = user(number % self.users);
        let request = frame(&AuthenticateRequest { password: password(&name), name });
        let mut random = Rng::new(number as u64);
        let mut first = None;
        loop {
            let since = Instant::now();
            let result = match connection.path(AUTHENTICATE) {
                Ok(path) => connection.unary(&path, request.clone()).await.map(drop),
                Err(error) => Err(error),
            };
            latencies.borrow_mut().count(since, result);
            let first = *first.get_or_insert_with(|| begun.elapsed());
            // A random time of up to two intervals, so that clients are not synchronized.
            let per_mille = random.next() % 2_000;
            tokio::time::sleep(LOGIN_INTERVAL * per_mille as u32 / 1_000).await;
            if begun.elapsed() >= self.duration {
                return first;
            }
        }
    }
}

fn user(number: usize) -> String {
    format!("user-{number}")
}

fn password(user: &str) -> String {
    format!("password of {user}")
}

/// Adds the users, and enables authentication.
async fn enable(endpoint: &str, users: usize) -> Result<(), Failure> {
    for name in [ROOT, WRITER] {
        let role = AuthRoleAddRequest { name: name.to_owned() };
        let _: AuthRoleAddResponse = call(endpoint, "etcdserverpb.Auth/RoleAdd", &role).await?;
    }
    let permission = Permission {
        perm_type: Type::Readwrite as i32,
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
    };
    let grant = AuthRoleGrantPermissionRequest { name: WRITER.to_owned(), perm: Some(permission) };
    let method = "etcdserverpb.Auth/RoleGrantPermission";
    let _: AuthRoleGrantPermissionResponse = call(endpoint, method, &grant).await?;
    let mut names = [ROOT, WRITER].map(str::to_owned).into_iter().chain((0..users).map(user));
    let mut adding = JoinSet::new();
    loop {
        while adding.len() < ADDED_AT_ONCE
            && let Some(name) = names.next()
        {
            let endpoint = endpoint.to_owned();
            adding.spawn_local(async move {
                add(&endpoint, name).await.map_err(|error| error.to_string())
            });
        }
        match adding.join_next().await {
            Some(added) => added??,
            None => break,
        }
    }
    let method = "etcdserverpb.Auth/AuthEnable";
    let _: AuthEnableResponse = call(endpoint, method, &AuthEnableRequest {}).await?;
    Ok(())
}

async fn add(endpoint: &str, name: String) -> Result<(), Failure> {
    let role = if name == ROOT { ROOT } else { WRITER }.to_owned();
    let user =
        AuthUserAddRequest { name: name.clone(), password: password(&name), ..Default::default() };
    let _: AuthUserAddResponse = call(endpoint, "etcdserverpb.Auth/UserAdd", &user).await?;
    let grant = AuthUserGrantRoleRequest { user: name, role };
    let method = "etcdserverpb.Auth/UserGrantRole";
    let _: AuthUserGrantRoleResponse = call(endpoint, method, &grant).await?;
    Ok(())
}

async fn call<T: Message + Default>(
    endpoint: &str,
    method: &str,
    request: &impl Message,
) -> Result<T, Failure> {
    calls::call(endpoint, method, request, SETUP_TIMEOUT).await
}
