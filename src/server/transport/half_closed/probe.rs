//! Finds out whether an HTTP/1 client that has closed its sending side still reads.
//!
//! TCP tells the two cases apart only after a write: a socket that is closed responds with a reset, and the next write
//! fails. Every response begins with the same bytes. So a probe sends these bytes early, one at a time, and they are
//! later left out of the response. A client that still reads receives what it would receive without the probe.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::time::{Sleep, sleep};

/// The beginning of each status line.
const RESPONSE_START: &[u8; 7] = b"HTTP/1.";
/// The pause after each of these bytes, in which the reset can arrive. On the same machine it arrives during the write.
const PAUSES_MS: [u64; RESPONSE_START.len()] = [0, 4, 16, 64, 256, 1024, 0];

/// See the module documentation.
#[derive(Default)]
pub(super) struct Probe {
    /// How many bytes of the next response were sent early.
    sent_bytes: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Probe {
    /// Returns the error of a client that no longer reads, and otherwise stays pending. The next byte of `stream` must
    /// be the first one of a response.
    pub(super) fn poll_error(
        &mut self,
        cx: &mut Context<'_>,
        mut stream: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Error> {
        for (byte, pause_ms) in RESPONSE_START.iter().zip(PAUSES_MS).skip(self.sent_bytes) {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            match ready!(stream.as_mut().poll_write(cx, &[*byte])) {
                Ok(0) => return Poll::Ready(io::ErrorKind::WriteZero.into()),
                Ok(_) => self.sent_bytes += 1,
                Err(error) => return Poll::Ready(error),
            }
            if pause_ms > 0 {
                self.pause = Some(Box::pin(sleep(Duration::from_millis(pause_ms))));
            }
            // TLS may have buffered the byte.
            if let Err(error) = ready!(stream.as_mut().poll_flush(cx)) {
                return Poll::Ready(error);
            }
        }
        Poll::Pending
    }

    /// Returns how many bytes of a write of `length` bytes count as written, because they were sent early.
    pub(super) fn skip_sent(&mut self, length: usize) -> usize {
        let skipped = self.sent_bytes.min(length);
        self.sent_bytes -= skipped;
        skipped
    }
}
