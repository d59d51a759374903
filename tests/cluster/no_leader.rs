//! What the log of a member says when it has no leader.

use futures_util::future::join_all;
use serde_json::Value;
use test_common::cluster::{Ask as _, Cluster, STEADY};
use test_support::wait::until;

fn warnings(log: &str, beginning: &str) -> Vec<Value> {
    let is_wanted = |line: &Value| {
        line["level"] == "warn" && line["msg"].as_str().unwrap().starts_with(beginning)
    };
    let lines = log.lines().filter_map(|line| serde_json::from_str(line).ok());
    lines.filter(is_wanted).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_repeats_the_cause_and_summarizes_its_slow_requests() {
    const WRITES: u64 = 20;
    // Only the writes take this long: they time out after seven seconds.
    let mut cluster = Cluster::start(&["--warning-unary-request-duration=6s"]).await;
    cluster[0].kill();
    cluster[1].kill();
    until("the loss of the leader", || async {
        (cluster[2].status().await?.leader == 0).then_some(())
    })
    .await;
    let logged = cluster[2].log().len();
    let written = join_all((0..WRITES).map(|_| cluster[2].put("key", "value"))).await;
    assert!(written.iter().all(Result::is_err));
    let log = until("the summary and the cause", || async {
        let log = cluster[2].log().split_off(logged);
        let has_both = log.contains("more requests took too long") && log.contains("no leader: ");
        has_both.then_some(log)
    })
    .await;

    let slow = warnings(&log, "request took too long");
    assert_eq!(slow.len(), 1, "{log}");
    assert_eq!(slow[0]["cause"], "this member has no leader");
    assert_eq!(warnings(&log, "more requests took too long")[0]["omitted"], WRITES - 1);
    let missing = warnings(&log, "no leader: connected to 1 of 3 voting members, need 2");
    let unreachable = missing[0]["unreachable"].as_str().unwrap();
    assert!((0..2).all(|at| unreachable.contains(&cluster[at].peer_url())), "{unreachable}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_causes_no_warning_and_a_crash_does() {
    let mut cluster = Cluster::start(&[STEADY]).await;
    let old = cluster.leader().await;
    let [new, third] = [(old + 1) % 3, (old + 2) % 3];
    let logged = [0, 1, 2].map(|at| cluster[at].log().len());
    cluster.move_leader(new).await;
    for at in 0..3 {
        let log = until("the new leader", || async {
            let log = cluster[at].log().split_off(logged[at]);
            log.contains("elected leader").then_some(log)
        })
        .await;
        assert_eq!(warnings(&log, "lost leader").len(), 0, "{log}");
    }
    cluster[new].kill();
    until("a warning", || async {
        warnings(&cluster[third].log().split_off(logged[third]), "lost leader").pop()
    })
    .await;
}
