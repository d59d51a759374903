//! The workload, with `Client::connect`.
//!
//! Each key `item/N` has a watcher. Another one watches all of them, and three watch `bulk/`. The first of many
//! sessions holds a lock. One task writes the items in turn, and one creates a short watch each second.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum::Client;
use kvorum::client::Watcher;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Fault, Outcome, PASSWORD, Plan, USER};

const SESSION_TTL_SECS: i64 = 10;
const BULK_WATCHERS: i64 = 3;
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// This number of reads begins in each interval. Each is dropped after its timeout.
const DROPPED_READS: usize = 200;
const DROPPED_READ_INTERVAL: Duration = Duration::from_millis(500);
const DROPPED_READ_TIMEOUT: Duration = Duration::from_millis(30);
const CATCH_UP_TIME: Duration = Duration::from_secs(60);

/// The longest time between two calls of `note`.
#[derive(Default)]
struct Gaps {
    last: Option<Instant>,
    longest_ms: Arc<AtomicI64>,
}

impl Gaps {
    fn note(&mut self) {
        if let Some(last) = self.last.replace(Instant::now()) {
            self.longest_ms.fetch_max(last.elapsed().as_millis() as i64, Ordering::Relaxed);
        }
    }
}

/// Runs the workload until `disturb` has ended.
pub(super) async fn work(
    endpoints: &str,
    plan: &Plan,
    disturb: impl Future<Output = ()>,
) -> Outcome {
    let client = Client::connect(endpoints).user(USER, PASSWORD).await.unwrap();
    let (stop, is_stopped) = watch::channel(false);
    let events = Arc::new(AtomicI64::new(0));
    let mut tasks = JoinSet::new();
    for number in 0..plan.watches {
        let watcher = client.watch(format!("item/{number}")).await.unwrap();
        tasks.spawn(count(watcher, Arc::clone(&events), Gaps::default()));
    }
    let event_gaps = Gaps::default();
    let event_gap_ms = Arc::clone(&event_gaps.longest_ms);
    tasks.spawn(count(
        client.watch_prefix("item/").await.unwrap(),
        Arc::clone(&events),
        event_gaps,
    ));
    for _ in 0..BULK_WATCHERS {
        let watcher = client.watch_prefix("bulk/").await.unwrap();
        let (events, mut is_stopped) = (Arc::clone(&events), is_stopped.clone());
        let reads_at_once = !plan.has(Fault::UnreadWatchers);
        tasks.spawn(async move {
            is_stopped.wait_for(|is_stopped| *is_stopped || reads_at_once).await.unwrap();
            count(watcher, events, Gaps::default()).await;
        });
    }
    let mut sessions = Vec::new();
    for _ in 0..plan.sessions {
        sessions.push(client.session(SESSION_TTL_SECS).await.unwrap());
    }
    let guard = client.mutex("lock").lock(&sessions[0]).await.unwrap();
    let writer = tokio::spawn(write(client.clone(), plan.watches, is_stopped));
    tasks.spawn(watch_shortly(client.clone()));
    if plan.has(Fault::GivingUp) {
        tasks.spawn(give_up(client.clone()));
    }

    disturb.await;
    stop.send_replace(true);
    let (failed_writes, write_gap_ms) = writer.await.unwrap();

    let began = Instant::now();
    let mut missing_events = -1;
    while missing_events != 0 && began.elapsed() < CATCH_UP_TIME {
        missing_events = expected_events(&client).await - events.load(Ordering::Relaxed);
        sleep(Duration::from_millis(100)).await;
    }
    let mut lost_sessions = 0;
    for session in &sessions {
        if session.is_lost() || client.lease(session.lease_id()).time_to_live().await.is_err() {
            lost_sessions += 1;
        }
    }
    let is_lock_lost = guard.is_lost() || client.get(guard.key()).await.unwrap().is_none();
    let event_gap_ms = event_gap_ms.load(Ordering::Relaxed);
    Outcome {
        lost_sessions,
        is_lock_lost,
        missing_events,
        failed_writes,
        write_gap_ms,
        event_gap_ms,
    }
}

async fn count(mut watcher: Watcher, events: Arc<AtomicI64>, mut gaps: Gaps) {
    // A watch that ends is reported through its missing events.
    while let Ok(changes) = watcher.recv().await {
        events.fetch_add(changes.events.len() as i64, Ordering::Relaxed);
        gaps.note();
    }
}

/// Returns the number of failed writes, and the longest gap in milliseconds.
async fn write(client: Client, items: usize, is_stopped: watch::Receiver<bool>) -> (i64, i64) {
    let mut failed = 0;
    let mut gaps = Gaps::default();
    gaps.note();
    for number in (0..items).cycle().take_while(|_| !*is_stopped.borrow()) {
        match client.put(format!("item/{number}"), "value").await {
            Ok(_) => gaps.note(),
            Err(_) => failed += 1,
        }
        sleep(WRITE_PAUSE).await;
    }
    gaps.note();
    (failed, gaps.longest_ms.load(Ordering::Relaxed))
}

/// A server checks the token of a stream only for a new watch.
async fn watch_shortly(client: Client) {
    loop {
        let _watcher = client.watch("short").await;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn give_up(client: Client) {
    loop {
        let read = || timeout(DROPPED_READ_TIMEOUT, client.get("item/0").into_future());
        join_all((0..DROPPED_READS).map(|_| read())).await;
        sleep(DROPPED_READ_INTERVAL).await;
    }
}

async fn expected_events(client: &Client) -> i64 {
    let bulk = client.get_prefix("bulk/").count_only().await.unwrap();
    let items = client.get_prefix("item/").keys_only().await.unwrap();
    // Its own watcher and that of the prefix get each version of an item.
    BULK_WATCHERS * bulk.count + items.kvs.iter().map(|item| 2 * item.version).sum::<i64>()
}
