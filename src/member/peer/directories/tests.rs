use std::fs;

use tempfile::TempDir;

use super::known::IDS_MAX;
use super::*;
use crate::random::scramble;

const NEW: Age = Age::New(Usage::Unused);

struct Member(u64, Directories);

fn open(dir: &TempDir, member: u64, age: Age, seed: u64) -> Member {
    Member(member, Directories::open(Some(dir.path()), false, member, age, scramble(seed)))
}

fn in_memory(member: u64, age: Age, seed: u64) -> Member {
    Member(member, Directories::open(None, false, member, age, scramble(seed)))
}

fn new(member: u64, seed: u64) -> Member {
    in_memory(member, NEW, seed)
}

fn told(by: &Member) -> DirectoryIds {
    let mut metadata = MetadataMap::new();
    by.1.add_to_metadata(&mut metadata);
    DirectoryIds::read(&metadata).unwrap()
}

/// The steps of a link.
async fn link(from: &Member, to: &Member) -> Result<(), Refused> {
    let members = [from.0, to.0].map(|id| MemberRecord { id, ..MemberRecord::default() });
    from.1.connect(to.0, &told(to), &members).await?;
    to.1.receive(&told(from)).await
}

/// The same for a promise.
async fn connect(from: &Member, to: &Member) -> Result<(), Refused> {
    from.1.has_promised().store(true, Ordering::SeqCst);
    link(from, to).await
}

fn published(id: u64) -> MemberRecord {
    MemberRecord { id, client_urls: vec![String::new()], ..MemberRecord::default() }
}

#[tokio::test]
async fn a_member_refuses_another_directory_of_a_peer_that_it_has_only_heard_of() {
    let dir = TempDir::new().unwrap();
    let (first, third) = (new(1, 10), open(&dir, 3, NEW, 30));
    connect(&new(2, 20), &first).await.unwrap();
    connect(&first, &third).await.unwrap();
    let (third, empty) = (open(&dir, 3, Age::Written, 31), new(2, 21));
    assert!(matches!(connect(&third, &empty).await, Err(Refused::Mismatch(ids)) if ids == [2]));
    assert!(matches!(connect(&empty, &third).await, Err(Refused::Replaced(2))));
    connect(&empty, &new(4, 40)).await.unwrap();
    assert!(third.1.receive(&told(&empty)).await.is_err());
    connect(&third, &first).await.unwrap();
}

#[tokio::test]
async fn a_survivor_stops_no_member_of_a_cluster_that_was_created_again() {
    let (survivor, again) = (new(1, 10), new(2, 21));
    connect(&new(2, 20), &survivor).await.unwrap();
    connect(&again, &new(3, 31)).await.unwrap();
    assert!(matches!(connect(&again, &survivor).await, Err(Refused::Mismatch(_))));
    assert_eq!(told(&survivor).get(3), None, "it learns nothing from the other cluster");
}

#[tokio::test]
async fn a_member_that_has_lost_only_the_file_gets_its_id_back() {
    let (dir, peer) = (TempDir::new().unwrap(), new(2, 20));
    connect(&open(&dir, 1, NEW, 10), &peer).await.unwrap();
    let path = IdFile::of(dir.path(), false).path;
    let intact = fs::read(&path).unwrap();
    for at in 0..=intact.len() {
        let mut damaged = intact.clone();
        match damaged.get_mut(at) {
            Some(byte) => *byte ^= 1,
            None => damaged.clear(),
        }
        fs::write(&path, damaged).unwrap();
        let member = open(&dir, 1, Age::Written, 11);
        connect(&member, &peer).await.unwrap();
        assert_eq!(fs::read(&path).unwrap(), intact, "damage at {at}");
    }
}

#[tokio::test]
async fn nobody_learns_the_id_of_an_unused_directory() {
    let upgraded = in_memory(1, Age::Written, 10);
    connect(&upgraded, &new(2, 21)).await.unwrap();
    link(&new(2, 22), &upgraded).await.unwrap();
    connect(&new(2, 20), &upgraded).await.unwrap();
}

#[tokio::test]
async fn a_new_member_does_not_keep_the_id_in_a_leftover_file() {
    let dir = TempDir::new().unwrap();
    let id = |age, random| open(&dir, 1, age, random).1.known().stored().ids.get(1);
    assert_eq!(id(Age::Unwritten(Usage::Unused), 10), Some(scramble(10)));
    assert_eq!(id(Age::Unwritten(Usage::Unused), 11), Some(scramble(10)));
    assert_eq!(id(NEW, 12), Some(scramble(12)));
}

#[tokio::test]
async fn an_unused_directory_is_found_by_the_member_list_of_a_peer_without_ids() {
    let dir = TempDir::new().unwrap();
    // A heartbeat may reach its log before it stops.
    for age in [NEW, Age::Written] {
        let refused =
            open(&dir, 1, age, 10).1.connect(2, &DirectoryIds::default(), &[published(1)]).await;
        assert!(matches!(refused, Err(Refused::Replaced(1))), "{age:?}");
    }
    let alone = open(&dir, 1, Age::Written, 10);
    alone.1.known().set_members(&[published(1)]);
    alone.1.connect(2, &DirectoryIds::default(), &[published(1)]).await.unwrap();

    connect(&open(&dir, 1, NEW, 10), &new(2, 20)).await.unwrap();
    open(&dir, 1, Age::Written, 10)
        .1
        .connect(2, &DirectoryIds::default(), &[published(1)])
        .await
        .unwrap();
}

#[tokio::test]
async fn only_an_unused_member_needs_to_write_the_file() {
    let dir = TempDir::new().unwrap();
    let (unused, used) = (open(&dir, 1, NEW, 10), open(&dir, 1, NEW, 10));
    connect(&used, &new(2, 20)).await.unwrap();
    dir.close().unwrap();
    assert!(matches!(connect(&unused, &new(2, 20)).await, Err(Refused::WriteFailed(_))));
    connect(&new(3, 30), &used).await.unwrap();
    assert_eq!(told(&used).get(3), Some(scramble(30)));
}

#[tokio::test]
async fn only_removed_members_are_forgotten() {
    let member = new(1, 10);
    member.1.known().set_members(&[published(1), published(2)]);
    for id in 2..=IDS_MAX as u64 {
        connect(&new(id, id), &member).await.unwrap();
    }
    assert_eq!(told(&member).get(3), Some(scramble(3)));
    connect(&new(1000, 1), &member).await.unwrap();
    assert_eq!(told(&member).to_string(), format!("1={:x},2={:x},", scramble(10), scramble(2)));
}

#[tokio::test]
async fn two_members_that_have_lost_the_file_wait_for_the_third() {
    let third = new(3, 30);
    for id in [1, 2] {
        connect(&new(id, id), &third).await.unwrap();
    }
    let [first, second] = [1, 2].map(|id| in_memory(id, Age::Written, 10 + id));
    for (from, to) in [(&first, &second), (&second, &first), (&first, &third), (&second, &third)] {
        from.1.known().set_members(&[1, 2, 3].map(published));
        connect(from, to).await.unwrap();
    }
    assert_eq!(told(&first).get(1), Some(scramble(1)));
}

#[tokio::test]
async fn a_directory_of_an_earlier_version_gets_an_id_when_no_peer_knows_one() {
    let upgraded = in_memory(1, Age::Written, 10);
    upgraded.1.known().set_members(&[1, 2, 3].map(published));
    for (peer, id) in [(2, None), (3, Some(scramble(10)))] {
        connect(&upgraded, &new(peer, peer)).await.unwrap();
        assert_eq!(told(&upgraded).get(1), id);
    }
}

#[test]
fn a_damaged_file_is_not_found_again() {
    let dir = TempDir::new().unwrap();
    let path = IdFile::of(dir.path(), false).path;
    for damaged in [&[][..], &[0xff]] {
        fs::write(&path, damaged).unwrap();
        open(&dir, 1, Age::Written, 10);
        assert!(!path.exists());
    }
}

#[test]
fn only_one_of_two_voters_may_forget_its_vote() {
    let learner = |id| MemberRecord { is_learner: true, ..published(id) };
    for (members, may_forget) in [
        (vec![published(1), published(2), learner(3)], true),
        (vec![published(1), published(2), published(3)], false),
        (vec![learner(1), published(2)], false),
        (vec![published(1), published(3)], false),
    ] {
        let mut known = KnownDirectories::new(1, 10, Stored::default());
        known.set_members(&members);
        assert_eq!(known.may_forget_vote(2), may_forget, "{members:?}");
    }
}

#[tokio::test]
async fn only_a_member_with_data_shows_a_second_cluster_and_only_until_that_grows() {
    let (used, empty) = (new(2, 20), new(3, 30));
    connect(&used, &in_memory(1, Age::New(Usage::Alone), 10)).await.unwrap();
    link(&empty, &used).await.unwrap();
    let again = in_memory(1, Age::New(Usage::Alone), 11);
    let shows = |by: &Member| again.1.known().is_second_cluster(by.0, &told(by));
    assert!(shows(&used) && !shows(&empty));
    connect(&again, &new(4, 40)).await.unwrap();
    assert!(!shows(&used));
}

#[tokio::test]
async fn a_forced_member_recognizes_only_the_unforced_members_of_its_own_cluster() {
    let dir = TempDir::new().unwrap();
    let (first, second) = (open(&dir, 1, NEW, 10), new(2, 20));
    connect(&first, &second).await.unwrap();
    connect(&second, &first).await.unwrap();
    let is_split = |at: &Member, by: &Member| at.1.known().is_split_by_force(by.0, &told(by));
    assert!(!is_split(&first, &second));
    let forced = open(&dir, 1, Age::Written, 11);
    forced.1.force().await.unwrap();
    assert!(is_split(&forced, &second) && !is_split(&second, &forced));
    assert!(matches!(connect(&forced, &second).await, Err(Refused::Mismatch(_))));
    let created_again = new(3, 31);
    connect(&new(1, 12), &created_again).await.unwrap();
    assert!(!is_split(&forced, &created_again));
}

#[test]
fn members_from_different_snapshots_refuse_each_other_and_only_an_unused_one_adopts_a_snapshot() {
    let ids = |text| DirectoryIds::parse(text).unwrap();
    let known = |text, usage| KnownDirectories::new(1, 0, Stored { ids: ids(text), usage });
    let received = |text, usage, theirs| {
        known(text, usage).receive(&ids(theirs)).map(|stored| stored.ids.to_string())
    };
    for usage in [Usage::Unused, Usage::Used] {
        assert!(matches!(received("0=5,1=a", usage, "0=6"), Err(Refused::OtherSnapshot)));
        assert_eq!(received("0=5,1=a", usage, "0=5,2=b").unwrap(), "0=5,1=a,2=b,");
        assert_eq!(received("0=5,1=a", usage, "2=b").unwrap(), "0=5,1=a,2=b,");
    }
    assert_eq!(received("1=a", Usage::Unused, "0=5").unwrap(), "0=5,1=a,");
    assert_eq!(received("1=a", Usage::Used, "0=5").unwrap(), "1=a,");
    // Two restores of one file are still two clusters.
    assert!(known("0=5,1=a", Usage::Used).is_unrelated(&ids("0=5,1=b")));
}
