//! The groups of measurements, and the names that select them.

/// Measurements that run together, and share their tables.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Group {
    Headline,
    Calls,
    OneClient,
    ManyClients,
    Requests,
    Lists,
    Watch,
    Cluster,
    Maintenance,
    Operations,
    Kubernetes,
    ControlPlane,
    Million,
    BeyondMemory,
    Sled,
    Churn,
    SlidingWindow,
    EmptyServer,
    Failover,
    SnapshotCatchup,
    Count,
}

/// The program that a group measures beside kvorum.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Baseline {
    None,
    /// etcd, only for the tables.
    EtcdShown,
    /// etcd, and some limits are multiples of its figures.
    EtcdCompared,
    /// The kvorum of `--before`.
    Before,
}

/// The name and the defaults of a group.
pub struct Spec {
    pub group: Group,
    pub name: &'static str,
    pub subject: &'static str,
    pub baseline: Baseline,
    /// Whether `--assert` has something to check.
    pub has_limits: bool,
    pub rounds: usize,
    /// The duration of each run that ends by time.
    pub seconds: f64,
}

const fn spec(group: Group, name: &'static str, subject: &'static str) -> Spec {
    let baseline = Baseline::EtcdCompared;
    Spec { group, name, subject, baseline, has_limits: true, rounds: 3, seconds: 1.5 }
}

/// All groups, in the order in which `all` runs them.
pub static GROUPS: [Spec; 21] = [
    Spec {
        seconds: 1.0,
        ..spec(Group::Headline, "headline", "puts, gets and memory of one member and of three")
    },
    Spec {
        baseline: Baseline::None,
        has_limits: false,
        seconds: 0.5,
        ..spec(Group::Calls, "calls", "the library's calls, in process and through a socket")
    },
    spec(Group::OneClient, "one-client", "gets, puts and transactions, with and without fsync"),
    spec(Group::ManyClients, "many-clients", "puts of up to 1,000 clients and connections"),
    spec(Group::Requests, "requests", "gets, transactions, leases and watches with 10,000 keys"),
    spec(Group::Lists, "lists", "lists and memory with 50,000 and 100,000 keys of 1 KiB"),
    spec(
        Group::Watch,
        "watch",
        "1,000 watchers, a stop under load, and the watchers of an unknown client",
    ),
    spec(Group::Cluster, "cluster", "three members; processor time and memory are sums"),
    Spec {
        seconds: 3.0,
        ..spec(Group::Maintenance, "maintenance", "a steady load during growth and maintenance")
    },
    spec(Group::Operations, "operations", "restores, defragmentations and other long operations"),
    spec(Group::Kubernetes, "kubernetes", "5,000 nodes and 150,000 pods, as synthetic objects"),
    Spec {
        rounds: 5,
        ..spec(Group::ControlPlane, "control-plane", "starts and reads of a real kube-apiserver")
    },
    spec(Group::Million, "million", "1,000,000 keys of 1 KiB: memory, starts and a compaction"),
    Spec {
        rounds: 1,
        ..spec(Group::BeyondMemory, "beyond-memory", "4 GiB with 512 MiB of memory; needs a cgroup")
    },
    Spec { rounds: 1, ..spec(Group::Sled, "sled", "stores below and above the limit for sled") },
    Spec {
        rounds: 1,
        ..spec(Group::Churn, "churn", "memory and disk of a small control plane in half an hour")
    },
    Spec {
        baseline: Baseline::EtcdShown,
        rounds: 1,
        ..spec(Group::SlidingWindow, "sliding-window", "disk and memory while keys come and go")
    },
    Spec {
        baseline: Baseline::None,
        has_limits: false,
        ..spec(Group::EmptyServer, "empty-server", "a gRPC server that only answers")
    },
    Spec {
        rounds: 1,
        ..spec(Group::Failover, "failover", "the time without writes after a kill of the leader")
    },
    Spec {
        baseline: Baseline::EtcdShown,
        rounds: 1,
        ..spec(Group::SnapshotCatchup, "snapshot-catchup", "a member that is 1 GiB behind")
    },
    Spec {
        baseline: Baseline::Before,
        rounds: 1,
        ..spec(Group::Count, "count", "instructions, system calls, sleeps; needs perf or valgrind")
    },
];

/// The groups that run if none is named.
pub const QUICK: [Group; 2] = [Group::Headline, Group::Calls];

/// The groups of `tables`, which has most figures of docs/performance.md.
pub const TABLES: [Group; 10] = [
    Group::OneClient,
    Group::ManyClients,
    Group::Requests,
    Group::Lists,
    Group::Watch,
    Group::Cluster,
    Group::Maintenance,
    Group::Kubernetes,
    Group::Million,
    Group::BeyondMemory,
];

/// The rows of [`Group::Count`] with instructions and system calls. `--only` selects them.
pub const COUNT_ROWS: [&str; 9] = [
    "put, 1 client",
    "put, 100 clients",
    "transaction, 100 clients",
    "get, 100 clients",
    "list 500 keys, 8 clients",
    "first page of 10,000 keys, 8 clients",
    "lease keepalive, 100 clients",
    "event for 1,000 watchers",
    "event for 1,000 watchers, unknown client",
];

/// The rows of [`Group::Count`] with sleeps. `--only` selects them.
pub const SLEEP_ROWS: [&str; 7] = [
    "get, 1 client",
    "put, 1 client",
    "put, 1 client, no fsync",
    "get, 1 client, leader of three",
    "get, 1 client, follower of three",
    "put, 1 client, leader of three",
    "put, 1 client, follower of three",
];

/// The groups that `names` select and `skipped` do not, each once, in the order of `names`.
pub fn select(names: &[String], skipped: &[String]) -> Result<Vec<&'static Spec>, String> {
    let mut selected = if names.is_empty() { named("quick")? } else { Vec::new() };
    for name in names {
        for spec in named(name)? {
            if selected.iter().all(|known| known.group != spec.group) {
                selected.push(spec);
            }
        }
    }
    for name in skipped {
        for spec in named(name)? {
            selected.retain(|known| known.group != spec.group);
        }
    }
    if selected.is_empty() {
        return Err("--skip leaves nothing to measure; name more groups".to_owned());
    }
    Ok(selected)
}

/// The group with this name, or the groups of the set with this name.
fn named(name: &str) -> Result<Vec<&'static Spec>, String> {
    let name = name.to_lowercase();
    let is_named = |spec: &&Spec| match name.as_str() {
        "quick" => QUICK.contains(&spec.group),
        "tables" => TABLES.contains(&spec.group),
        "all" => true,
        _ => spec.name == name,
    };
    let specs: Vec<&Spec> = GROUPS.iter().filter(is_named).collect();
    if specs.is_empty() {
        let names = names(&GROUPS);
        return Err(format!("there is no group {name:?}; choose from quick, tables, all, {names}"));
    }
    Ok(specs)
}

/// The names of groups, with commas between them.
pub fn names<'a>(specs: impl IntoIterator<Item = &'a Spec>) -> String {
    specs.into_iter().map(|spec| spec.name).collect::<Vec<_>>().join(", ")
}
