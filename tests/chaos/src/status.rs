//! Asks the members for their state: who leads, and whether they answer.

use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions, StatusResponse};
use tokio::time::{sleep, timeout};

use crate::client::TIMEOUT;
use crate::cluster::Cluster;
use crate::schedule::Role;

/// How long a cluster has to work again once nothing is broken.
pub const RECOVERY: Duration = Duration::from_secs(60);
/// Between two looks at whether it does.
pub const POLL: Duration = Duration::from_millis(100);

/// A client for a few calls.
pub async fn connect(endpoints: &[String]) -> Option<Client> {
    let options = ConnectOptions::new().with_connect_timeout(TIMEOUT).with_timeout(10 * TIMEOUT);
    Client::connect(endpoints, Some(options)).await.ok()
}

/// The status of a member, if it responds.
pub async fn of(endpoint: &str) -> Option<StatusResponse> {
    let mut client = connect(&[endpoint.to_owned()]).await?;
    timeout(TIMEOUT, client.status()).await.ok()?.ok()
}

/// A client of a member that has just answered a linearizable read.
pub async fn up_to_date(endpoint: String) -> Option<Client> {
    let mut client = connect(&[endpoint]).await?;
    timeout(TIMEOUT, client.get("health", None)).await.ok()?.ok()?;
    Some(client)
}

/// Waits until every member answers a linearizable read, and says who does not.
pub async fn healthy(cluster: &Cluster) -> Result<(), String> {
    let began = Instant::now();
    for member in 0..cluster.members.len() {
        while up_to_date(cluster.endpoint(member)).await.is_none() {
            if began.elapsed() > RECOVERY {
                let name = &cluster.members[member].name;
                return Err(format!("{name} answers no linearizable read for {RECOVERY:?}"));
            }
            sleep(POLL).await;
        }
    }
    Ok(())
}

/// Which member has which role. The followers are counted in a circle from the leader on.
#[derive(Debug, Clone)]
pub struct Roles {
    leader: usize,
    /// The member ID of each member.
    ids: Vec<u64>,
}

impl Roles {
    /// Waits until all members respond and one of them leads.
    pub async fn find(cluster: &Cluster) -> Result<Roles, String> {
        let began = Instant::now();
        while began.elapsed() < RECOVERY {
            if let Some(roles) = Roles::ask(cluster).await {
                return Ok(roles);
            }
            sleep(POLL).await;
        }
        Err(format!("a member reports no status, or none leads, for {RECOVERY:?}"))
    }

    async fn ask(cluster: &Cluster) -> Option<Roles> {
        let mut ids = Vec::new();
        let mut leader = None;
        for member in 0..cluster.members.len() {
            let status = of(&cluster.endpoint(member)).await?;
            let id = status.header()?.member_id();
            if status.leader() == id {
                leader = Some(member);
            }
            ids.push(id);
        }
        Some(Roles { leader: leader?, ids })
    }

    /// The member with a role.
    pub fn member(&self, role: Role) -> usize {
        (self.leader + role.0) % self.ids.len()
    }

    /// The ID of the member with a role.
    pub fn id(&self, role: Role) -> u64 {
        self.ids[self.member(role)]
    }
}
