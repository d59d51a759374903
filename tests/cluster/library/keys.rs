//! Ranges, pages, sorting, filters, and the types of keys.

use bytes::Bytes;
use kvorum::client::{Compare, Event, GetPrefix, GetResponse, SortOrder, SortTarget};
use kvorum::{Client, Error};

use super::single;

fn names(response: &GetResponse) -> String {
    response.kvs.iter().map(|kv| kv.key.escape_ascii().to_string()).collect()
}

async fn read(request: GetPrefix) -> String {
    names(&request.await.unwrap())
}

/// Puts the keys at the revisions 2 to 6.
async fn fill(client: &Client) {
    for (key, value) in [("c", "1"), ("a", "5"), ("e", "3"), ("b", "2"), ("d", "4")] {
        client.put(key, value).await.unwrap();
    }
}

#[tokio::test]
async fn keys_and_values_can_be_borrowed_or_converted() {
    struct Own;
    impl From<Own> for Bytes {
        fn from(_: Own) -> Bytes {
            Bytes::from_static(b"own")
        }
    }
    async fn borrowed(client: &Client, key: &str, value: &[u8]) -> bool {
        client.put(&key, &value).await.unwrap();
        client.txn().when(Compare::value(&key).equal(&value)).await.unwrap().succeeded
    }
    async fn generic(client: &Client, key: impl Into<Bytes>) -> Bytes {
        client.get(key).await.unwrap().unwrap().value
    }
    let (_server, client) = single().await;
    let (key, value) = (String::from("key"), vec![0, 255]);
    assert!(borrowed(&client, &key, &value).await);
    assert_eq!(client.get(&key).await.unwrap().unwrap().value, value);
    assert!(client.get(&std::sync::Arc::<str>::from("key")).await.unwrap().is_some());
    client.put(Own, b"array").await.unwrap();
    assert_eq!(generic(&client, "own").await, "array");
}

#[tokio::test]
async fn ranges_are_read_sorted_filtered_counted_and_deleted() {
    let (_server, client) = single().await;
    fill(&client).await;
    let all = || client.get_prefix("");
    for (from, to, keys) in
        [("b", "d", "bc"), ("", "c", "ab"), ("d", "\0", "de"), ("a", "", ""), ("d", "b", "")]
    {
        assert_eq!(read(client.get_range(from, to)).await, keys, "{from:?}..{to:?}");
    }
    assert_eq!(read(all().sort(SortTarget::Value, SortOrder::Ascend)).await, "cbeda");
    assert_eq!(read(all().sort(SortTarget::Create, SortOrder::Descend).limit(2)).await, "db");
    assert_eq!(read(all().min_create_revision(3).max_create_revision(4)).await, "ae");
    client.put("c", "again").await.unwrap();
    assert_eq!(read(all().min_mod_revision(6)).await, "cd");
    assert_eq!(read(all().max_mod_revision(3)).await, "a");
    let counted = all().count_only().await.unwrap();
    assert_eq!((counted.count, counted.kvs.len()), (5, 0));
    let missing = client.get("missing").response().await.unwrap();
    assert_eq!((missing.revision, missing.count), (7, 0));

    let holds = async |compare| client.txn().when(compare).await.unwrap().succeeded;
    assert!(holds(Compare::version("a").up_to("c").equal(1)).await);
    assert!(!holds(Compare::version("a").up_to("d").equal(1)).await);
    assert!(!holds(Compare::mod_revision("").prefix().less(7)).await);

    // In the protocol, an empty end would select the key itself.
    assert_eq!(client.delete_range("a", "").await.unwrap().deleted, 0);
    assert_eq!(client.delete_range("b", "e").await.unwrap().deleted, 3);
    assert_eq!(read(all()).await, "ae");
}

#[tokio::test]
async fn pages_are_of_one_revision() {
    let (_server, client) = single().await;
    for (order, expected) in
        [(SortOrder::Ascend, ["ab", "cd", "e"]), (SortOrder::Descend, ["ed", "cb", "a"])]
    {
        fill(&client).await;
        let revision = client.get("a").response().await.unwrap().revision;
        let mut pages = client.get_prefix("").sort(SortTarget::Key, order).pages(2);
        let mut read = Vec::new();
        while let Some(page) = pages.next().await.unwrap() {
            assert_eq!(page.revision, revision);
            read.push(names(&page));
            client.delete_prefix("").await.unwrap();
        }
        assert_eq!(read, expected);
    }
    let mut by_value = client.get_prefix("").sort(SortTarget::Value, SortOrder::Ascend).pages(2);
    assert!(matches!(by_value.next().await, Err(Error::Unimplemented(_))));
}

#[tokio::test]
async fn a_put_can_keep_the_value_or_the_lease() {
    let (_server, client) = single().await;
    let lease = client.lease_grant(60).await.unwrap().id();
    client.put("key", "first").await.unwrap();
    client.put("key", "").ignore_value().lease(lease).await.unwrap();
    let before = client.put("key", "second").ignore_lease().prev_kv().await.unwrap().prev_kv;
    assert_eq!(before.unwrap().value, "first");
    assert_eq!(client.get("key").await.unwrap().unwrap().lease, lease);
}

#[tokio::test]
async fn watches_have_ranges_and_filters() {
    let (_server, client) = single().await;
    let mut puts = client.watch_range("d", "e").no_delete().await.unwrap();
    let mut deletes = client.watch_range("b", "c").no_put().await.unwrap();
    fill(&client).await;
    client.delete_prefix("").await.unwrap();
    fill(&client).await;
    assert_eq!([puts.recv().await.unwrap().revision, puts.recv().await.unwrap().revision], [6, 12]);
    let deleted = deletes.recv().await.unwrap().events;
    assert_eq!(deleted, [Event::Delete { key: "b".into(), prev_kv: None }]);
    let empty = client.watch_range("b", "a").await.unwrap_err();
    assert_eq!(empty.to_string(), "mvcc: watcher range is empty");
}
