//! A DNS server on the usual port, in a network and with an `/etc/resolv.conf` of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use test_common::namespaces::{self, run};

/// Where a server listens that `/etc/resolv.conf` names.
const NAMED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);

/// The record types that the server knows.
const A: u16 = 1;
const SRV: u16 = 33;
/// No record type: marks a name whose lookups fail.
const FAILS: u16 = 0;

/// [`namespaces::enter`]. Programs trust the CA in `ca.pem` of the directory.
pub(crate) fn enter() -> Option<PathBuf> {
    namespaces::enter(&[("SSL_CERT_FILE", "ca.pem")])
}

/// Puts a file in place of a file in `/etc`, for this test only.
pub(crate) fn replace(path: &str, directory: &Path, content: &str) {
    let file = directory.join(Path::new(path).file_name().unwrap());
    std::fs::write(&file, content).unwrap();
    run("mount", &["--bind", file.to_str().unwrap(), path]);
}

/// The encoded records of each type, by name in lower case.
type Records = BTreeMap<(String, u16), Vec<Vec<u8>>>;

/// A DNS server. Its thread ends with the process.
pub(crate) struct Dns {
    records: Arc<Mutex<Records>>,
}

impl Dns {
    /// Starts a server without records, and makes the system ask it. `options` are further lines of
    /// `/etc/resolv.conf`.
    pub(crate) fn start(directory: &Path, options: &str) -> Dns {
        Dns::start_at(NAMED, directory, &format!("nameserver {NAMED}\n{options}\n"))
    }

    /// Starts a server where programs expect one if `/etc/resolv.conf` names none.
    pub(crate) fn start_unnamed(directory: &Path) -> Dns {
        Dns::start_at(Ipv4Addr::LOCALHOST, directory, "# empty\n")
    }

    /// Starts a further server without records. `/etc/resolv.conf` names it last.
    pub(crate) fn start_fallback(directory: &Path, before: &str) -> Dns {
        let address = Ipv4Addr::new(127, 0, 0, 54);
        Dns::start_at(address, directory, &format!("{before}nameserver {address}\r\n"))
    }

    fn start_at(address: Ipv4Addr, directory: &Path, resolv_conf: &str) -> Dns {
        replace("/etc/resolv.conf", directory, resolv_conf);
        let socket = UdpSocket::bind((address, 53)).unwrap();
        let records = Arc::new(Mutex::new(Records::new()));
        let shared = Arc::clone(&records);
        thread::spawn(move || {
            let mut query = [0; 512];
            loop {
                let (length, client) = socket.recv_from(&mut query).unwrap();
                if let Some(answer) = answer(&query[..length], &shared.lock().unwrap()) {
                    socket.send_to(&answer, client).unwrap();
                }
            }
        });
        Dns { records }
    }

    fn add(&self, name: &str, kind: u16, data: Vec<u8>) {
        self.records.lock().unwrap().entry((name.to_owned(), kind)).or_default().push(data);
    }

    /// Answers every query for this name with SERVFAIL.
    pub(crate) fn fail(&self, name: &str) {
        self.add(name, FAILS, Vec::new());
    }

    /// Removes all records of a service.
    pub(crate) fn remove_service(&self, service: &str) {
        self.records.lock().unwrap().remove(&(service.to_owned(), SRV));
    }

    /// Gives a host this machine's address.
    pub(crate) fn add_host(&self, name: &str) {
        self.add(name, A, Ipv4Addr::LOCALHOST.octets().to_vec());
    }

    /// Adds `target:port` to a service.
    pub(crate) fn add_service(&self, service: &str, target: &str, port: u16) {
        // Priority and weight are 0.
        let mut data = vec![0; 4];
        data.extend(port.to_be_bytes());
        for label in target.split('.') {
            data.push(label.len() as u8);
            data.extend(label.as_bytes());
        }
        data.push(0);
        self.add(service, SRV, data);
    }
}

/// The answer to a query with one question.
fn answer(query: &[u8], records: &Records) -> Option<Vec<u8>> {
    const HEADER_BYTES: usize = 12;
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while *query.get(at)? != 0 {
        let end = at + 1 + usize::from(query[at]);
        labels.push(String::from_utf8(query.get(at + 1..end)?.to_vec()).ok()?);
        at = end;
    }
    let question = query.get(HEADER_BYTES..at + 5)?;
    let name = labels.join(".").to_ascii_lowercase();
    let kind = u16::from_be_bytes([*query.get(at + 1)?, *query.get(at + 2)?]);
    let names: BTreeSet<&String> = records.keys().map(|(name, _)| name).collect();
    let found = records.get(&(name.clone(), kind)).map_or(&[][..], Vec::as_slice);
    // The answer is authoritative. The code 3 means that there is no such name, and 2 a failure.
    let code = if names.contains(&name) { 0 } else { 3 };
    let code = if records.contains_key(&(name, FAILS)) { 2 } else { code };
    let mut answer = [&query[..2], &[0x85, 0x80 | code, 0, 1, 0, found.len() as u8]].concat();
    answer.extend([0; 4]);
    answer.extend(question);
    for data in found {
        // The name is that of the question. The class is Internet, and the TTL is 0.
        answer.extend([0xc0, HEADER_BYTES as u8]);
        answer.extend(kind.to_be_bytes());
        answer.extend([0, 1, 0, 0, 0, 0]);
        answer.extend((data.len() as u16).to_be_bytes());
        answer.extend(data);
    }
    Some(answer)
}
