mod fuzz_tests;

use kvorum_member::os::task;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::super::hpack::tests::plain;
use super::*;

const URL: &str = "http://127.0.0.1:2379";

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[kind, flags, 0, 0, 0, 1]);
    frame.extend_from_slice(payload);
    frame
}

fn block(authority: &str) -> Vec<u8> {
    [&[0x83, 0x86, 0x41][..], &plain(authority.as_bytes()), &[0x40, 0x01, b'a', 0x81, 0x1f]]
        .concat()
}

async fn passed(sent: &[u8], piece: usize, read: usize) -> Vec<u8> {
    let (near, mut far) = tokio::io::duplex(64);
    let mut stream = Frames::new(near, None);
    let sending = async {
        for piece in sent.chunks(piece) {
            far.write_all(piece).await.unwrap();
        }
        drop(far);
    };
    let receiving = async {
        let (mut received, mut buffer) = (Vec::new(), vec![0; read]);
        loop {
            match stream.read(&mut buffer).await.unwrap() {
                0 => return received,
                read => received.extend_from_slice(&buffer[..read]),
            }
        }
    };
    tokio::join!(sending, receiving).1
}

/// Sends frames after a preface and SETTINGS, split at different positions, and checks what the
/// library reads.
async fn becomes(sent: &[Vec<u8>], expected: &[Vec<u8>]) {
    let whole = |frames: &[Vec<u8>]| {
        [HTTP2_PREFACE.to_vec(), frame(4, 0, &[0, 3, 0, 0, 0, 100]), frames.concat()].concat()
    };
    for piece in [1, 7, 1000] {
        for read in [1, 10, 8192] {
            assert_eq!(passed(&whole(sent), piece, read).await, whole(expected), "{piece} {read}");
        }
    }
}

#[tokio::test]
async fn every_block_is_looked_at_however_it_is_cut() {
    let filled = "x".repeat(URL.len());
    let data = frame(0, 1, b"\x00\x00\x05\x01\x04message");
    let calls = |url: &str| {
        let block = block(url);
        let padded = [&[3][..], &block, &[0; 3]].concat();
        let prioritized = [&[0, 0, 0, 0, 16][..], &block].concat();
        let both = [&[3, 0, 0, 0, 0, 16][..], &block, &[0; 3]].concat();
        let mut calls = vec![
            frame(TYPE_HEADERS, FLAG_END_HEADERS, &block),
            data.clone(),
            frame(TYPE_HEADERS, FLAG_END_HEADERS | FLAG_PADDED, &padded),
            frame(TYPE_HEADERS, FLAG_END_HEADERS | FLAG_PRIORITY, &prioritized),
            frame(TYPE_HEADERS, FLAG_END_HEADERS | FLAG_PADDED | FLAG_PRIORITY, &both),
            data.clone(),
        ];
        // The authority is in two frames, or the first frame is empty.
        for cut in [0, 10] {
            calls.push(frame(TYPE_HEADERS, 0, &block[..cut]));
            calls.push(frame(TYPE_CONTINUATION, 0, &block[cut..cut + 5]));
            calls.push(frame(TYPE_CONTINUATION, FLAG_END_HEADERS, &block[cut + 5..]));
        }
        calls.push(data.clone());
        calls
    };
    becomes(&calls(URL), &calls(&filled)).await;
    becomes(&calls("127.0.0.1:2379"), &calls("127.0.0.1:2379")).await;
}

#[tokio::test]
async fn a_block_of_many_frames_passes() {
    let more = 3 * BLOCK_FRAMES_MAX;
    // Complete fields, or one whose value ends in the last frame.
    let long = [0x00, 0x01, b'b', u8::try_from(4 * more + 1).unwrap()];
    for first in [&[][..], &long] {
        let first = |url: &str| frame(TYPE_HEADERS, 0, &[&block(url)[..], first].concat());
        let mut frames = vec![first(URL)];
        frames.extend((0..more).map(|_| frame(TYPE_CONTINUATION, 0, &[0x90; 4])));
        frames.push(frame(TYPE_CONTINUATION, FLAG_END_HEADERS, &[0x90]));
        let mut expected = frames.clone();
        expected[0] = first(&"x".repeat(URL.len()));
        becomes(&frames, &expected).await;
    }
}

/// The library is sending a frame when the client exceeds the ping limit.
#[tokio::test]
async fn the_goaway_follows_a_whole_frame() {
    let (near, mut far) = tokio::io::duplex(64);
    let pings = Pings::new(Duration::from_secs(3600), None);
    let (mut reading, mut writing) = tokio::io::split(Frames::new(near, Some(pings)));
    let data = frame(TYPE_DATA, 0, &[7; 1000]);
    let sent = data.clone();
    let writer = task::spawn(async move {
        writing.write_all(&sent).await.unwrap();
        // Data after the GOAWAY is discarded.
        writing.write_all(&sent).await.unwrap();
    });
    // Wait until the pipe is full.
    tokio::task::yield_now().await;
    let reader = task::spawn(async move {
        let mut received = Vec::new();
        reading.read_to_end(&mut received).await.unwrap();
        received
    });
    let ping = frame(TYPE_PING, 0, &[0; 8]);
    let call = frame(TYPE_HEADERS, FLAG_END_HEADERS, &block("a"));
    far.write_all(HTTP2_PREFACE).await.unwrap();
    far.write_all(&call).await.unwrap();
    // The first ping is not a strike.
    for _ in 0..4 {
        far.write_all(&ping).await.unwrap();
    }
    far.write_all(&call).await.unwrap();
    let mut received = Vec::new();
    far.read_to_end(&mut received).await.unwrap();
    let (first, rest) = received.split_at(data.len());
    assert!(first == data, "the frame is whole");
    let goaway = b"\0\0\x16\x07\0\0\0\0\0\0\0\0\x01\0\0\0\x0btoo_many_pings";
    assert_eq!(rest, goaway);
    drop(far);
    writer.await.unwrap();
    // The library gets neither the last ping nor the call after it.
    let looked_at = [HTTP2_PREFACE.to_vec(), call, ping.repeat(3)].concat();
    assert_eq!(reader.await.unwrap(), looked_at);
}

#[tokio::test]
async fn what_is_not_understood_passes_as_it_is() {
    let cases = [
        frame(TYPE_HEADERS, FLAG_END_HEADERS | FLAG_PADDED, &[200, 0x41, 3, b':', b'/', b'/']),
        frame(TYPE_HEADERS, FLAG_END_HEADERS | FLAG_PRIORITY, &[0, 0]),
        frame(TYPE_HEADERS, FLAG_END_HEADERS, &[0x41, 0x7f, 0xff, 0xff, 0xff]),
        // Another frame within a header block.
        [frame(TYPE_HEADERS, 0, &[0x83]), frame(0, 0, &block(URL))].concat(),
        vec![0xff; 40_000],
        frame(TYPE_HEADERS, 0, &block(URL))[..20].to_vec(),
    ];
    for case in cases {
        becomes(std::slice::from_ref(&case), std::slice::from_ref(&case)).await;
    }
    for cut in [0, 10] {
        assert_eq!(passed(&HTTP2_PREFACE[..cut], 1000, 1000).await, HTTP2_PREFACE[..cut]);
    }
}
