//! A service of several processes that needs no other server. Each process contains a member of the cluster.
//! One of them is elected and counts; all of them print the count.
//!
//! Copy this file to `src/main.rs`. docs/embedding.md has the dependencies and the commands.

use std::error::Error;
use std::time::Duration;

use kvorum::client::{Guard, Session};
use kvorum::{Client, Config, Server};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// After a crash of the elected process, the others wait this long.
const TTL_SECS: i64 = 5;
const STEP: Duration = Duration::from_millis(500);
/// The elected process writes a backup after so many counts.
const BACKUP_EVERY: i64 = 10;
const USAGE: &str = "give NAME MEMBERS [restore FILE], or NAME connect ENDPOINTS";

/// Starts a member, or connects to etcd. The rest of the program is the same for both.
async fn start(name: &str, arguments: &[&str]) -> Result<(Client, Option<Server>), Box<dyn Error>> {
    let member = |members| Config::member(name, format!("{name}.data"), members);
    let config = match *arguments {
        ["connect", endpoints] => return Ok((Client::connect(endpoints).await?, None)),
        [members] => member(members)?.create_or_join(),
        [members, "restore", file] => member(members)?.create_or_join().restore(file),
        _ => return Err(USAGE.into()),
    };
    let server = Server::start(config).await?;
    Ok((server.client(), Some(server)))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (name, arguments) = arguments.split_first().ok_or(USAGE)?;
    let (client, server) = start(name, arguments).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut leave = signal(SignalKind::user_defined1())?;
    println!("ready");
    let (mut session, mut must_leave) = (None, false);
    tokio::select! {
        () = campaign(&client, name, &mut session) => {}
        () = print_counts(&client) => {}
        interrupted = tokio::signal::ctrl_c() => interrupted?,
        _ = terminate.recv() => {}
        _ = leave.recv() => must_leave = true,
        // `shutdown` returns the reason.
        Some(_) = async { Some(server.as_ref()?.wait_for_failure().await) } => {}
    }
    if let Some(session) = session {
        // If this fails, the others wait for the TTL.
        let _ = timeout(STEP, session.close()).await;
    }
    if let Some(server) = server {
        let left = if must_leave { server.leave().await } else { Ok(()) };
        server.shutdown().await?;
        left?;
    }
    Ok(())
}

/// Counts whenever this process is elected. A lost session stays lost, so each attempt begins a new one.
async fn campaign(client: &Client, name: &str, session: &mut Option<Session>) {
    loop {
        let term = async {
            let session = session.insert(client.session(TTL_SECS).await?);
            let guard = client.election("counter").campaign(session, name).await?;
            println!("elected with the token {}", guard.revision());
            tokio::select! {
                () = guard.lost() => Err(kvorum::Error::SessionLost),
                counted = count(client, &guard) => counted,
            }
        };
        if let Err(error) = term.await {
            println!("not elected: {error}");
        }
        sleep(STEP).await;
    }
}

async fn count(client: &Client, guard: &Guard) -> Result<(), kvorum::Error> {
    loop {
        let count = client.get("count").await?.map_or(0, |count| count.version);
        let put = client.put("count", (count + 1).to_string());
        // The condition also protects the count from a process that was paused.
        if !client.txn().when(guard.is_held()).then(put).await?.succeeded {
            return Err(kvorum::Error::SessionLost);
        }
        if count % BACKUP_EVERY == 0
            && let Err(error) = client.save_snapshot("backup.db").await
        {
            println!("no backup: {error}");
        }
        sleep(STEP).await;
    }
}

async fn print_counts(client: &Client) {
    loop {
        if let Ok(mut view) = client.watch("count").view().await {
            while view.recv().await.is_ok() {
                view.iter().for_each(|count| println!("count {}", count.value.escape_ascii()));
            }
        }
        sleep(STEP).await;
    }
}
