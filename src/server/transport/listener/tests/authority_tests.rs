//! Calls with an invalid `:authority`, on one connection and in such numbers that HPACK's dynamic
//! table evicts the first headers. The library's client cannot send such calls.

use super::*;
use crate::transport::http2::frames::HTTP2_PREFACE;

/// An HTTP/2 encoder that adds headers to the dynamic table, like those of Go and Netty.
#[derive(Default)]
struct Encoder {
    /// The newest field is first.
    table: Vec<(String, String)>,
}

impl Encoder {
    fn field(&mut self, name: &str, value: &str, block: &mut Vec<u8>) {
        let field = (name.to_owned(), value.to_owned());
        if let Some(at) = self.table.iter().position(|other| *other == field) {
            integer(0x80, 7, 62 + at, block);
            return;
        }
        match name {
            ":authority" => block.push(0x41),
            ":path" => block.push(0x44),
            _ => {
                block.push(0x40);
                text(name, block);
            }
        }
        text(value, block);
        self.table.insert(0, field);
        while self.table.iter().map(|(name, value)| name.len() + value.len() + 32).sum::<usize>()
            > 4096
        {
            self.table.pop();
        }
    }
}

fn integer(first: u8, bits: u32, value: usize, block: &mut Vec<u8>) {
    let most = (1 << bits) - 1;
    if value < most {
        block.push(first | value as u8);
    } else {
        assert!(value - most < 0x80);
        block.extend([first | most as u8, (value - most) as u8]);
    }
}

fn text(text: &str, block: &mut Vec<u8>) {
    integer(0, 7, text.len(), block);
    block.extend(text.as_bytes());
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Makes calls with each authority in turn, and checks that all succeed.
async fn call(mut io: impl Io, authorities: &[&str], count: u32) {
    let mut encoder = Encoder::default();
    io.write_all(HTTP2_PREFACE).await.unwrap();
    io.write_all(&frame(4, 0, 0, &[])).await.unwrap();
    for at in 0..count {
        let authority = authorities[at as usize % authorities.len()];
        let stream = 2 * at + 1;
        // `:method: POST` and `:scheme: http`.
        let mut block = vec![0x83, 0x86];
        encoder.field(":path", "/", &mut block);
        encoder.field(":authority", authority, &mut block);
        encoder.field("te", "trailers", &mut block);
        encoder.field("x-trace", &format!("{at:050}"), &mut block);
        io.write_all(&frame(1, 0x5, stream, &block)).await.unwrap();
        let mut is_ok = false;
        loop {
            let mut header = [0; 9];
            let read = timeout(WAIT_TIMEOUT, io.read_exact(&mut header)).await.unwrap();
            read.unwrap_or_else(|error| panic!("call {at} with {authority:?}: {error}"));
            let [high, middle, low, kind, flags, on @ ..] = header;
            let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
            io.read_exact(&mut payload).await.unwrap();
            match kind {
                4 if flags & 1 == 0 => io.write_all(&frame(4, 1, 0, &[])).await.unwrap(),
                0 | 1 if u32::from_be_bytes(on) == stream => {
                    // `:status: 200`
                    is_ok |= kind == 1 && payload.first() == Some(&0x88);
                    if flags & 1 != 0 {
                        break;
                    }
                }
                3 | 7 => panic!("call {at} with {authority:?}: frame {kind}, {payload:?}"),
                _ => {}
            }
        }
        assert!(is_ok, "call {at} with {authority:?}");
    }
}

#[tokio::test]
async fn any_authority_is_taken_for_as_long_as_the_connection_lasts() {
    let ca = TestCa::new();
    ca.issue("server", "server");
    let tls = Tls::load(ca.settings("server")).unwrap();
    let plain = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    let secured = Server::start("https://127.0.0.1:0", Some(tls), ServeOptions::default());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.sock");
    let url = format!("unix://{}", path.display());
    let _local = Server::start(&url, None, ServeOptions::default());

    // etcd's clients 3.5.0 and 3.4, and Python's gRPC client over a Unix socket.
    let cases = ["#initially=[127.0.0.1:2379]", "http://127.0.0.1:2379", "run%2Fetcd.sock", ""];
    for authority in cases {
        call(plain.tcp().await, &[authority], 200).await;
        call(secure(&secured, &tls_client(&ca, None, &[b"h2"])).await.unwrap(), &[authority], 200)
            .await;
        call(UnixStream::connect(&path).await.unwrap(), &[authority], 200).await;
    }
    // If clients share a connection through a proxy, a valid authority may come first.
    let mixed = [&["127.0.0.1:2379"], &cases[..]].concat();
    call(plain.tcp().await, &mixed, 500).await;
}
