use std::fs;

use super::entry::{ADD_NODE, CONF_CHANGE, ConfChange};
use super::*;
use crate::pb::etcdserverpb as etcd;
use crate::pb::kvorumpb::{AuthChange, Command, Identity, auth_change, command::Request};

/// A log in etcd's format.
#[derive(Default)]
struct Written {
    bytes: Vec<u8>,
    crc: u32,
}

impl Written {
    fn frame(&mut self, record: &Record) -> &mut Written {
        let record = record.encode_to_vec();
        let padding = (8 - record.len() % 8) % 8;
        let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        self.bytes.extend((record.len() as u64 | top << 56).to_le_bytes());
        self.bytes.extend(&record);
        self.bytes.extend(vec![0; padding]);
        self
    }

    fn record(&mut self, kind: i64, message: &impl prost::Message) -> &mut Written {
        let data = message.encode_to_vec();
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let crc = self.crc;
        self.frame(&Record { kind, crc, data: Some(data) })
    }

    fn crc(&mut self) -> &mut Written {
        let crc = self.crc;
        self.frame(&Record { kind: CRC, crc, data: None })
    }

    fn entry(&mut self, index: u64, data: &[u8]) -> &mut Written {
        self.record(ENTRY, &RaftEntry { kind: 0, term: 3, index, data: data.to_vec() })
    }

    fn begun() -> Written {
        let mut written = Written::default();
        written.crc().record(METADATA, &Metadata { node_id: 7, cluster_id: 9 });
        written
    }

    fn read(&self, applied: u64) -> Result<Wal, WalError> {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("0000000000000000-0000000000000000.wal"), &self.bytes).unwrap();
        read(dir.path(), applied)
    }
}

fn indexes(wal: &Wal) -> Vec<u64> {
    wal.unapplied.iter().map(|entry| entry.index).collect()
}

/// A command of a client that has proved nothing.
fn command(request: Request) -> Change {
    let identity = Some(Identity::default());
    Change::Command(Box::new(Command { request: Some(request), identity, header: None }))
}

/// A put, encoded as a field of a request.
const PUT: &[u8] = b"\x22\x03\x0a\x01a";

#[test]
fn entries_that_change_data_and_are_not_applied_are_found() {
    let mut log = Written::begun();
    log.entry(1, PUT).entry(2, b"").entry(3, PUT).entry(4, b"\x08\x01").entry(5, PUT);
    log.record(STATE, &RaftState { term: 4, commit: 5 });
    let wal = log.read(2).unwrap();
    assert_eq!((wal.member_id, wal.cluster_id, wal.term, wal.last_index), (7, 9, 4, 5));
    assert_eq!(indexes(&wal), [3, 5]);
    let put = etcd::PutRequest { key: "a".into(), ..etcd::PutRequest::default() };
    let change = command(Request::Put(put));
    assert_eq!(wal.unapplied[0], Unapplied { index: 3, term: 3, change });
    // The next leader overwrites the entries from index 4 on.
    log.entry(4, b"");
    assert_eq!(indexes(&log.read(2).unwrap()), [3]);
    assert_eq!(indexes(&log.read(3).unwrap()), [0; 0]);
}

#[test]
fn the_newest_snapshot_that_is_committed_counts() {
    let mut log = Written::begun();
    for index in [0, 7, 9] {
        log.record(SNAPSHOT, &RaftSnapshot { index, term: 2 });
    }
    assert_eq!(log.read(0).unwrap().snapshot_index, 0);
    log.record(STATE, &RaftState { term: 2, commit: 8 });
    assert_eq!(log.read(0).unwrap().snapshot_index, 7);
}

#[test]
fn requests_that_are_not_known_are_told_from_those_that_change_nothing() {
    // The first byte or two are the tag of the field: adding a user, publishing a member's name
    // in the v2 API (where field 4 is a text) and in etcd 3.6, a field of a later etcd, and adding
    // a user whose password is not hashed.
    let add_user = auth_change::Change::UserAdd(etcd::AuthUserAddRequest::default());
    let add_user = Request::Auth(AuthChange { change: Some(add_user) });
    let requests: [(&[u8], Option<Change>); 5] = [
        (b"\xe2\x44\x00", Some(command(add_user))),
        (b"\x08\x01\x12\x03PUT\x22\x03abc", None),
        (b"\xaa\x51\x00", None),
        (b"\xfa\x7f\x00", Some(Change::Other)),
        (b"\xe2\x44\x06\x0a\x01a\x12\x01b", Some(Change::Other)),
    ];
    for (data, expected) in requests {
        let entry = RaftEntry { kind: 0, term: 2, index: 1, data: data.to_vec() };
        assert_eq!(change(&entry), expected, "{data:x?}");
    }
    let entry = RaftEntry { kind: CONF_CHANGE, term: 2, index: 1, data: Vec::new() };
    assert_eq!(change(&entry), Some(Change::Members));
}

/// etcd checks them when it applies them. It has checked compactions before, and makes some itself.
#[test]
fn changes_of_keys_are_those_of_the_user_in_the_header() {
    let header = b"\xa2\x06\x09\x12\x05alice\x18\x07";
    let of_user = Some(Identity { user: "alice".to_owned(), auth_revision: 7 });
    for (request, expected) in [(PUT, of_user), (b"\x3a\x02\x08\x01", None)] {
        let data = [&header[..], request].concat();
        let entry = RaftEntry { kind: 0, term: 2, index: 1, data };
        let Some(Change::Command(command)) = change(&entry) else { panic!("{request:x?}") };
        assert_eq!(command.identity, expected);
    }
}

#[test]
fn a_log_that_holds_only_its_first_members_says_who_they_are() {
    let mut log = Written::begun();
    for index in 1..=2_u64 {
        let context = format!(r#"{{"id":{index},"peerURLs":["http://h:{index}"],"name":"m"}}"#);
        let change = ConfChange { kind: ADD_NODE, context: context.into_bytes() };
        let data = change.encode_to_vec();
        log.record(ENTRY, &RaftEntry { kind: CONF_CHANGE, term: 1, index, data });
    }
    log.record(SNAPSHOT, &RaftSnapshot { index: 2, term: 1 });
    let read = |log: &Written| {
        let Wal { founders, has_only_founders, unapplied, .. } = log.read(0).unwrap();
        assert!(unapplied.is_empty());
        let ids: Vec<u64> = founders.iter().map(|member| member.id).collect();
        (ids, has_only_founders)
    };
    assert_eq!(read(&log), (vec![1, 2], true));
    // The first entry after an election.
    log.entry(3, b"");
    assert_eq!(read(&log), (vec![1, 2], false));
    // A log whose first files were removed.
    assert_eq!(read(Written::begun().entry(3, b"")), (vec![], false));
}

#[test]
fn a_torn_end_is_no_damage_and_a_changed_byte_is() {
    let mut log = Written::begun();
    log.entry(1, PUT);
    let whole = log.bytes.len();
    log.entry(2, &[0x22; 2000]);
    let mut torn = Written { bytes: log.bytes.clone(), crc: 0 };
    torn.bytes.truncate(whole + 600);
    assert_eq!(torn.read(0).unwrap().last_index, 1);
    torn.bytes.resize(log.bytes.len(), 0);
    assert_eq!(torn.read(0).unwrap().last_index, 1);
    log.bytes[whole + 600] ^= 1;
    let error = log.read(0).unwrap_err().to_string();
    assert!(error.contains("checksum mismatch"), "{error}");
}

#[test]
fn files_follow_each_other_without_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let error = read(dir.path(), 0).unwrap_err();
    assert!(matches!(error, WalError::Missing(_)), "{error}");
    let mut first = Written::begun();
    first.entry(1, PUT);
    let mut second = Written { bytes: Vec::new(), crc: first.crc };
    second.crc().record(METADATA, &Metadata { node_id: 7, cluster_id: 9 }).entry(2, PUT);
    let file = |sequence: u64| dir.path().join(format!("{sequence:016x}-{:016x}.wal", 0));
    fs::write(file(3), &first.bytes).unwrap();
    fs::write(file(4), &second.bytes).unwrap();
    assert_eq!(indexes(&read(dir.path(), 0).unwrap()), [1, 2]);
    fs::rename(file(4), file(5)).unwrap();
    assert!(matches!(read(dir.path(), 0), Err(WalError::Gap(_))));
    fs::rename(file(3), file(4)).unwrap();
    fs::write(file(4), &Written::begun().bytes).unwrap();
    let error = read(dir.path(), 0).unwrap_err().to_string();
    assert!(error.contains("does not continue that of the previous file"), "{error}");
}
