//! A view continues after temporary errors of its watch and of its read.

use test_common::frozen_clock::FrozenClock;
use test_support::wait::soon;

use super::proxy::{RANGE, RESET, WATCH};
use super::rig::{Rig, TIMEOUT, deadline_exceeded};

#[tokio::test]
async fn a_view_watches_again_after_its_watch_has_timed_out() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let view = client.view("key").await.unwrap();
    let put = rig.direct.put("key", "new").await.unwrap();
    let silent = rig.proxy.catch(WATCH);
    let view = view.share();
    let _silent = silent.await;
    FrozenClock::new().advance(TIMEOUT).await;
    soon("the change", view.wait_for(put.revision)).await.unwrap();
    assert_eq!(view.get("key").unwrap().unwrap().value, "new");
}

#[tokio::test]
async fn a_view_whose_lost_events_are_compacted_reads_again_until_that_succeeds() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    rig.direct.put("key/deleted", "").await.unwrap();
    let view = client.view("key/").await.unwrap();
    let clock = FrozenClock::new();
    let stream = rig.proxy.catch(WATCH);
    let view = view.share();
    let mut stream = stream.await;
    let confirmation = stream.apply_next().await;
    stream.deliver(confirmation);

    rig.direct.delete("key/deleted").await.unwrap();
    let put = rig.direct.put("key/new", "").await.unwrap();
    rig.direct.compact(put.revision).await.unwrap();
    let read = rig.proxy.catch(RANGE);
    stream.interrupt(RESET);
    drop(clock);
    read.await.end(deadline_exceeded());
    soon("the changes", view.wait_for(put.revision)).await.unwrap();
    assert_eq!(view.list().unwrap().kvs, rig.direct.get_prefix("key/").await.unwrap().kvs);
}
