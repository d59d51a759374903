//! A service of three processes that needs no other server. Each process contains a member of the cluster.
//! One of them is elected and counts; all of them print the count.
//!
//! Copy this file to `src/main.rs`. docs/embedding.md has the dependencies and the commands.

use std::error::Error;
use std::time::Duration;

use kvorum::client::{Guard, Session};
use kvorum::{Client, Config, Server};
use tokio::time::{sleep, timeout};

/// After a crash of the elected process, the others wait this long.
const TTL_SECS: i64 = 5;
const STEP: Duration = Duration::from_millis(500);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, members] = &arguments[..] else {
        return Err("give two arguments: NAME a=URL,b=URL,c=URL".into());
    };
    let server =
        Server::start_early(Config::member(name, format!("{name}.data"), members)?).await?;
    let client = server.client();
    let mut session = None;
    let serve = async {
        server.ready().await?;
        println!("ready");
        tokio::select! {
            () = campaign(&client, name, &mut session) => {}
            () = print_counts(&client) => {}
        }
        Ok::<(), Box<dyn Error>>(())
    };
    tokio::select! {
        served = serve => served?,
        interrupted = tokio::signal::ctrl_c() => interrupted?,
        _ = server.wait_for_failure() => {} // `shutdown` returns the reason.
    }
    if let Some(session) = session {
        // If this fails, the others wait for the TTL.
        let _ = timeout(STEP, session.close()).await;
    }
    Ok(server.shutdown().await?)
}

/// Counts whenever this process is elected.
async fn campaign(client: &Client, name: &str, session: &mut Option<Session>) {
    loop {
        let term = async {
            let session = session.insert(client.session(TTL_SECS).await?);
            let guard = client.election("counter").campaign(session, name).await?;
            println!("elected");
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
