//! Test clusters in this process, as the tests of a Rust program start them.
//!
//! [`harness`](crate::servers::harness) starts this as a process of its own, so that its processor time and its
//! memory are those of the clusters. Standard input says what to do, one cluster after another:
//!
//! ```text
//! start 3         ready http://127.0.0.1:40001 http://127.0.0.1:40002 http://127.0.0.1:40003
//! kill-leader     killed
//! end             ended
//! ```
//!
//! `tests/judge/clusters` does the same with etcd. These lines are only for kvorum:
//!
//! ```text
//! start-in DIR        ready …      three members that sync their writes to this directory
//! leader              leader 2
//! delay-disk 2 250    delayed      each sync of this member takes 250 ms longer
//! ```

use std::time::Duration;

use kvorum::testing::Cluster;

use crate::error::Failure;

/// The argument with which kvorum-bench becomes this process.
pub const COMMAND: &str = "serve-clusters";

/// Executes the lines of standard input.
pub async fn run() -> Result<(), Failure> {
    let mut running = None;
    // The members run on this thread, so another one waits for the next line.
    let next_line = || tokio::task::spawn_blocking(|| std::io::stdin().lines().next());
    while let Some(line) = next_line().await? {
        let answer = execute(&line?, &mut running).await;
        println!("{}", answer.unwrap_or_else(|error| format!("failed {error}")));
    }
    Ok(())
}

async fn execute(line: &str, running: &mut Option<Cluster>) -> Result<String, Failure> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match (&words[..], running.as_ref()) {
        (["start", members], None) => {
            let cluster = running.insert(
                Cluster::builder().kvorum_errors().members(members.parse()?).start().await?,
            );
            Ok(format!("ready {}", cluster.endpoints().join(" ")))
        }
        (["start-in", _, ..], None) => {
            let directory = line.trim_start_matches("start-in").trim();
            // The defaults of a server, not the short times of tests.
            let timing = |config: &mut kvorum::Config| {
                (config.heartbeat_interval, config.election_timeout) = (100, 1000);
            };
            let cluster = running.insert(
                Cluster::builder()
                    .kvorum_errors()
                    .config(timing)
                    .directory(directory)
                    .start()
                    .await?,
            );
            Ok(format!("ready {}", cluster.endpoints().join(" ")))
        }
        (["leader"], Some(cluster)) => Ok(format!("leader {}", cluster.leader().await?)),
        (["delay-disk", member, delay_ms], Some(cluster)) => {
            cluster.delay_disk(member.parse()?, Duration::from_millis(delay_ms.parse()?)).await?;
            Ok("delayed".to_owned())
        }
        (["kill-leader"], Some(cluster)) => {
            cluster.kill(cluster.leader().await?).await?;
            Ok("killed".to_owned())
        }
        (["end"], Some(_)) => {
            if let Some(cluster) = running.take() {
                cluster.shutdown().await?;
            }
            Ok("ended".to_owned())
        }
        _ => Err(format!("{line:?} is impossible now").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn clusters_follow_one_another() {
        let mut running = None;
        for _ in 0..2 {
            let ready = execute("start 3", &mut running).await.expect("a cluster");
            assert_eq!(ready.matches(" http://127.0.0.1:").count(), 3, "{ready}");
            assert!(execute("start 3", &mut running).await.is_err(), "one at a time");
            assert_eq!(execute("kill-leader", &mut running).await.expect("a leader"), "killed");
            assert_eq!(execute("end", &mut running).await.expect("an end"), "ended");
            assert!(execute("end", &mut running).await.is_err());
        }
    }
}
