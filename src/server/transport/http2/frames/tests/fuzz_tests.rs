//! Damaged connections: `tests/fuzz/main.rs` explains how.

use kvorum_member::random::Rng;
use test_support::{damage, fuzz};

use super::super::super::hpack::tests::coded;
use super::*;

/// More than a case sends, except for a few.
const BUFFER_BYTES: usize = 16 << 10;
/// The most data that waits for its rest: the frames of a header block, and what was read after
/// them.
const HELD_BYTES_MAX: usize = BLOCK_FRAMES_MAX * (HEADER_BYTES + FRAME_BYTES_MAX) + BUFFER_BYTES;

fn whole() -> Vec<Vec<u8>> {
    let block = block(URL);
    let coded =
        [&[0x83, 0x86, 0x41][..], &coded(URL.as_bytes()), &[0xbe, 0x3f, 0xe1, 0x1f]].concat();
    let both = [&[3, 0, 0, 0, 0, 16][..], &coded, &[0; 3]].concat();
    vec![
        frame(4, 0, &[0, 3, 0, 0, 0, 100]),
        frame(TYPE_HEADERS, FLAG_END_HEADERS, &block),
        frame(TYPE_DATA, FLAG_END_STREAM, b"\x00\x00\x05\x01\x04message"),
        frame(TYPE_HEADERS, FLAG_END_HEADERS | FLAG_PADDED | FLAG_PRIORITY, &both),
        frame(TYPE_PING, 0, &[0; 8]),
        frame(TYPE_HEADERS, 0, &coded[..9]),
        frame(TYPE_CONTINUATION, 0, &coded[9..20]),
        frame(TYPE_CONTINUATION, FLAG_END_HEADERS, &coded[20..]),
        frame(TYPE_RST_STREAM, 0, &[0, 0, 0, 8]),
        frame(TYPE_PING, 0, &[0; 8]),
        frame(TYPE_PING, FLAG_ACK, &[0; 8]),
    ]
}

#[test]
fn damaged_frames_pass_and_are_not_kept() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let whole = whole();
    fuzz::run("-p kvorum-server", "damaged_frames_pass_and_are_not_kept", 300, |seed| {
        let rng = &mut Rng::new(seed);
        let mut frames = whole.clone();
        let at = rng.below(frames.len());
        if rng.chance(70) {
            // The length is correct, so that the frames after this one are found.
            let (kind, flags) = (frames[at][3], frames[at][4]);
            let mut payload = frames[at].split_off(HEADER_BYTES);
            damage::bytes(&mut payload, rng.next());
            let flags = if rng.chance(20) { rng.next() as u8 } else { flags };
            frames[at] = frame(kind, flags, &payload);
        }
        let mut sent = [&HTTP2_PREFACE[..], &frames.concat()].concat();
        if rng.chance(50) {
            damage::bytes(&mut sent, rng.next());
        }
        let counts = rng.chance(30);
        let (piece, read) = (1 + rng.below(sent.len().max(1)), 1 + rng.below(BUFFER_BYTES));
        let pings = counts.then(|| Pings::new(Duration::from_secs(3600), None));
        let received = runtime.block_on(async {
            let (near, mut far) = tokio::io::duplex(BUFFER_BYTES);
            let mut stream = Frames::new(near, pings);
            let sending = async {
                for piece in sent.chunks(piece) {
                    // Too many pings end the connection.
                    if far.write_all(piece).await.is_err() {
                        break;
                    }
                }
                drop(far);
            };
            let receiving = async {
                let (mut received, mut buffer) = (0, vec![0; read]);
                // The client is gone when the GOAWAY is sent.
                while let Ok(read @ 1..) = stream.read(&mut buffer).await {
                    received += read;
                    assert!(stream.held.len() <= HELD_BYTES_MAX, "{}", stream.held.len());
                }
                received
            };
            tokio::join!(sending, receiving).1
        });
        assert!(received == sent.len() || counts, "{received} of {}", sent.len());
    });
}
