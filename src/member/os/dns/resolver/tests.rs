use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::Record;
use hickory_resolver::proto::rr::rdata::{A, PTR, SRV};
use tokio::net::UdpSocket;

use super::*;
use crate::os::task;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

/// How a name server behaves.
#[derive(Debug, Clone, Copy)]
enum Server {
    /// Has the records of `n1.zone.test`.
    Knows,
    /// The same, with a delay that lets a quick server answer first.
    KnowsLate,
    Answers(ResponseCode),
    Silent,
}

async fn start(server: Server) -> SocketAddr {
    let name = |text| Name::from_ascii(text).unwrap();
    let host = name("n1.zone.test.");
    let records = [
        (host.clone(), RData::A(A::new(10, 0, 0, 1))),
        (name("1.0.0.10.in-addr.arpa."), RData::PTR(PTR(host.clone()))),
        (name("_s._tcp.zone.test."), RData::SRV(SRV::new(0, 0, 2380, host))),
    ];
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    task::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            let asked = Message::from_vec(&buffer[..length]).unwrap();
            let query = asked.queries[0].clone();
            let mut answer = Message::response(asked.metadata.id, OpCode::Query);
            answer.add_query(query.clone());
            match server {
                Server::Silent => continue,
                Server::Answers(code) => answer.metadata.response_code = code,
                Server::Knows | Server::KnowsLate => {
                    for (name, data) in &records {
                        if name == query.name() && data.record_type() == query.query_type() {
                            answer.add_answer(Record::from_rdata(name.clone(), 60, data.clone()));
                        }
                    }
                }
            }
            if matches!(server, Server::KnowsLate) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            socket.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
        }
    });
    address
}

async fn resolver(text: &str, servers: &[Server]) -> Resolver {
    let mut conf = Conf::parse(text, "");
    conf.servers = join_all(servers.iter().copied().map(start)).await;
    Resolver { conf, hosts: String::new() }
}

#[tokio::test]
async fn the_first_server_that_works_decides() {
    use ResponseCode::{NXDomain, Refused, ServFail};
    use Server::{Answers, Knows, KnowsLate, Silent};
    for (servers, expected) in [
        (&[KnowsLate, Answers(NXDomain)][..], Ok(1)),
        (&[Answers(ServFail), Answers(Refused), Knows], Ok(1)),
        (&[Silent, Knows], Ok(1)),
        (&[Answers(ServFail), Answers(NXDomain), Answers(Refused)], Ok(0)),
        (&[Answers(NXDomain), Answers(ServFail)], Ok(0)),
        (&[Answers(ServFail), Answers(Refused)], Err(())),
    ] {
        let resolver = resolver("options timeout:30", servers).await;
        let (addresses, names, service) = tokio::join!(
            resolver.addresses("n1.zone.test"),
            resolver.names(ADDRESS),
            resolver.service("_s._tcp.zone.test"),
        );
        let counts = [addresses.map(|a| a.len()), names.map(|n| n.len()), service.map(|s| s.len())];
        assert_eq!(counts.map(|count| count.map_err(drop)), [expected; 3], "{servers:?}");
    }
}

#[tokio::test]
async fn a_later_server_cannot_deny_a_name_while_an_earlier_one_may_answer() {
    let servers = [Server::Silent, Server::Answers(ResponseCode::NXDomain)];
    let resolver = resolver("options timeout:2", &servers).await;
    let began = std::time::Instant::now();
    assert_eq!(resolver.addresses("n1.zone.test").await, Ok(Vec::new()));
    assert!(began.elapsed() > NEXT_SERVER_AFTER * 3 / 2);
}

#[tokio::test]
async fn the_hosts_file_comes_before_the_search_domains() {
    let mut resolver = resolver("search other.test zone.test", &[Server::Knows]).await;
    assert_eq!(resolver.addresses("n1").await, Ok(vec![ADDRESS]));
    assert_eq!(resolver.service("_s._tcp").await, Ok(vec![("n1.zone.test".to_owned(), 2380)]));
    resolver.hosts = "::2 N1 # n2\r\nwrong n1\r\n::ffff:10.0.0.2 alias n1\r\n".to_owned();
    let listed: [IpAddr; 2] = ["10.0.0.2", "::2"].map(|address| address.parse().unwrap());
    assert_eq!(resolver.addresses("n1").await, Ok(listed.to_vec()));
    assert_eq!(resolver.addresses("n2").await, Ok(Vec::new()));
    assert_eq!(resolver.names(listed[0]).await, Ok(vec!["alias".to_owned(), "n1".to_owned()]));
}
