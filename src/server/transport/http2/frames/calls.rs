//! Tracks the active calls of a connection and the frames that are sent, which [`Pings`] needs to
//! judge the client's pings.

use std::collections::HashSet;
use std::time::Instant;

use super::super::pings::Pings;
use super::{
    FLAG_ACK, FLAG_END_STREAM, Frame, HEADER_BYTES, TYPE_DATA, TYPE_HEADERS, TYPE_PING,
    TYPE_RST_STREAM,
};

/// Detects whether a client pings too often.
pub(super) struct Calls {
    pings: Pings,
    /// The streams of calls that neither side has ended.
    under_way: HashSet<u32>,
    /// The client's latest stream.
    pub(super) last_stream: u32,
    pub(super) sent: Sent,
}

impl Calls {
    pub(super) fn new(pings: Pings) -> Calls {
        Calls { pings, under_way: HashSet::new(), last_stream: 0, sent: Sent::default() }
    }

    /// Processes a received frame. Returns true if it is one ping too many.
    pub(super) fn is_one_too_many(&mut self, frame: &Frame) -> bool {
        match frame.kind {
            TYPE_HEADERS if frame.stream > self.last_stream => {
                self.last_stream = frame.stream;
                self.under_way.insert(frame.stream);
            }
            TYPE_RST_STREAM => {
                self.under_way.remove(&frame.stream);
            }
            TYPE_PING if frame.flags & FLAG_ACK == 0 => {
                return self.pings.is_one_too_many(Instant::now(), !self.under_way.is_empty());
            }
            _ => {}
        }
        false
    }

    /// Processes sent data.
    pub(super) fn sent(&mut self, written: &[u8]) {
        let Calls { pings, under_way, sent, .. } = self;
        sent.pass(written, |frame| {
            if matches!(frame.kind, TYPE_DATA | TYPE_HEADERS) {
                pings.reset();
                if frame.flags & FLAG_END_STREAM != 0 {
                    under_way.remove(&frame.stream);
                }
            } else if frame.kind == TYPE_RST_STREAM {
                under_way.remove(&frame.stream);
            }
        });
    }
}

/// Position in the frame that the library is sending.
#[derive(Default)]
pub(super) struct Sent {
    header: [u8; HEADER_BYTES],
    /// Number of header bytes that were sent; 0 while the payload is sent.
    filled: usize,
    /// Number of payload bytes that were not sent yet.
    rest: usize,
}

impl Sent {
    /// Calls `show` for each frame whose header was sent completely.
    fn pass(&mut self, mut written: &[u8], mut show: impl FnMut(&Frame)) {
        while !written.is_empty() {
            let step = self.step(written);
            let (now, later) = written.split_at_checked(step).unwrap_or((written, &[]));
            written = later;
            if self.rest > 0 {
                self.rest -= now.len();
                continue;
            }
            if let Some(space) = self.header.get_mut(self.filled..self.filled + now.len()) {
                space.copy_from_slice(now);
            }
            self.filled += now.len();
            if let Some(frame) = Frame::at(&self.header, 0).filter(|_| self.filled == HEADER_BYTES)
            {
                (self.filled, self.rest) = (0, frame.whole - HEADER_BYTES);
                show(&frame);
            }
        }
    }

    /// Returns how many bytes of `next` belong to the current header or payload.
    pub(super) fn step(&self, next: &[u8]) -> usize {
        let rest = if self.rest > 0 { self.rest } else { HEADER_BYTES - self.filled };
        rest.min(next.len())
    }

    /// Whether only complete frames were sent.
    pub(super) fn is_between_frames(&self) -> bool {
        self.filled == 0 && self.rest == 0
    }
}
