//! `Explorer` with closures on live clusters. The rules of its judge have unit tests with saved traces.

use std::time::{Duration, SystemTime};

use kvorum::testing::explore::Verdict;
use kvorum::testing::{Cluster, Exploration, Explorer};
use kvorum::{Client, Error};

async fn explore(faults: &str, test: impl AsyncFn(Client) -> Result<(), Error>) -> Exploration {
    let explorer = Explorer::default().faults(faults).unwrap().parallel(2);
    explorer.run(async |cluster: &Cluster| test(cluster.connect(0)).await).await.unwrap()
}

/// Puts until that succeeds.
async fn put(etcd: &Client, key: &str, value: &str) {
    while etcd.put(key.to_owned(), value.to_owned()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn now() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos()
}

#[track_caller]
fn assert_reports(found: &Exploration, schedule: &str, text: &str) {
    let [report] = &found.reports[..] else { panic!("{found}") };
    assert!(report.schedule == schedule && report.symptoms[0].text.contains(text), "{found}");
}

#[tokio::test]
async fn an_order_that_is_created_twice_is_one_report_even_if_the_test_cleans_up() {
    let found = explore("lose-response,kill", async |etcd| {
        while etcd.put(format!("orders/{}", now()), "book").await.is_err() {}
        etcd.delete_prefix("orders/").await.map(drop)
    });
    let found = found.await;
    assert_reports(
        &found,
        "at the 1st put below orders/: lose-response",
        "wrote 2 keys like orders/*, not 1",
    );
    let killed = (
        "during the 1st put below orders/: kill leader, restart all".to_owned(),
        Verdict::Reported(0),
    );
    assert!(found.plans.contains(&killed), "{:?}", found.plans);
}

#[tokio::test]
async fn random_keys_times_revisions_and_races_get_no_report() {
    let found = explore("requests,kill", async |etcd| {
        let work = async |name: &str| {
            let value = format!(r#"{{"name":"{name}","second":{}}}"#, now() / 1_000_000_000);
            put(&etcd, &format!("jobs/{}", now()), &value).await;
        };
        tokio::join!(work("a"), work("b"));
        let last = etcd.get_prefix("jobs/").await?.kvs.iter().map(|kv| kv.mod_revision).max();
        etcd.put("revision", format!("{last:?}")).await.map(drop)
    });
    let found = found.await;
    assert!(
        found.has_passed() && found.plans.iter().any(|(_, one)| *one == Verdict::PassedOn),
        "{found}"
    );
}

#[tokio::test]
async fn the_order_of_the_puts_in_a_transaction_does_not_count() {
    let runs = std::cell::Cell::new(0);
    let found = explore("lose-response", async |etcd| {
        let mut keys = ["alice", "bob"];
        keys.rotate_left(runs.replace(runs.get() + 1) % 2);
        etcd.txn().then(etcd.put(keys[0], "1")).then(etcd.put(keys[1], "1")).await.map(drop)
    });
    assert_eq!(found.await.tried(), 1);
}

#[tokio::test]
async fn a_panic_counts_after_the_test_has_recovered() {
    let recovers = explore("lose-response", async |etcd| {
        put(&etcd, "a", "1").await;
        assert_eq!(etcd.get("a").await?.unwrap().version, 1);
        Ok(())
    });
    assert_reports(&recovers.await, "at the 1st put below a: lose-response", "failed later");
}

#[tokio::test]
async fn a_failed_assertion_is_a_bug() {
    let found = explore("lose-response", async |etcd| {
        let is_accepted = etcd.put("order", "book").await.is_ok();
        assert_eq!(is_accepted, etcd.get("order").await?.is_some());
        Ok(())
    });
    let found = found.await;
    assert_reports(&found, "at the 1st put below order: lose-response", "left: false right: true");
    assert!(!found.has_passed() && found.reports[0].symptoms[0].kind == "failed-assertion");
}

#[tokio::test]
async fn a_test_that_unwraps_the_error_of_its_client_is_undecided() {
    let found = explore("lose-response", async |etcd| {
        etcd.put("a", "1").await.unwrap();
        etcd.put("b", "1").await.expect("the second put");
        etcd.put("c", "1").await.unwrap_or_else(|error| panic!("{error}"));
        etcd.put("d", "1").await.unwrap_or_else(|error| panic!("it failed with {error:?}"));
        let task = tokio::spawn(async move { etcd.put("e", "1").await.unwrap() });
        task.await.unwrap();
        Ok(())
    });
    let found = found.await;
    let are_undecided = found.plans.iter().all(|(_, verdict)| *verdict == Verdict::PassedOn);
    assert!(found.has_passed() && found.tried() == 5 && are_undecided, "{found}");
}

#[tokio::test]
async fn a_test_that_is_killed_runs_again_on_its_data() {
    let found = explore("restart-command", async |etcd| {
        if etcd.get("first").await?.is_none() {
            etcd.put("first", "1").await?;
            etcd.put("second", "1").await?;
        }
        Ok(())
    });
    let found = found.await;
    assert!(
        found.has_passed() && found.undecided[0].text.contains("Missing at the end: second."),
        "{found}"
    );
}
