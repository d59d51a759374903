//! Counts the frames of a body in the memory budget until the connection has sent them.
//!
//! A connection takes as many frames as the client's window allows, even if the client has stopped reading its socket.
//! So while the memory is low, a body waits until its last counted frame is sent.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::task::AtomicWaker;
use kvorum_member::os::memory::{Reservation, Uncounted};

/// About what a frame takes in the queue of its connection, in addition to its bytes. That queue doubles when it is full.
const FRAME_OVERHEAD_BYTES: usize = 512;

/// The frames of one body.
#[derive(Default)]
pub(super) struct Unsent {
    uncounted: Uncounted,
    /// Belongs to the last counted frame.
    last: Weak<WakeOnDrop>,
}

impl Unsent {
    pub(super) fn add(&mut self, frame: BytesMut) -> Bytes {
        let Some(reservation) = self.uncounted.add(frame.capacity() + FRAME_OVERHEAD_BYTES) else {
            return frame.freeze();
        };
        let sent = Arc::default();
        self.last = Arc::downgrade(&sent);
        Bytes::from_owner(CountedFrame { frame, _reservation: reservation, _sent: sent })
    }

    /// Ready once the last counted frame is dropped.
    pub(super) fn poll_sent(&self, cx: &Context<'_>) -> Poll<()> {
        let Some(last) = self.last.upgrade() else { return Poll::Ready(()) };
        // If the frame is dropped meanwhile, the end of `last` wakes the task.
        last.0.register(cx.waker());
        Poll::Pending
    }
}

struct CountedFrame {
    frame: BytesMut,
    _reservation: Reservation,
    _sent: Arc<WakeOnDrop>,
}

impl AsRef<[u8]> for CountedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

#[derive(Default)]
struct WakeOnDrop(AtomicWaker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}
