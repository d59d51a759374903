//! Reads a range as a stream of messages.
//!
//! The client sets the pace. There is no deadline, so a list of any size can be read over a link of
//! any speed. The cost of a slow client is limited:
//!
//! - At most [`STREAM_MESSAGES_MAX`] messages wait for the client. The next one is read only when
//!   there is space.
//! - The revision stays pinned while the client takes messages, as long as the pin keeps less than
//!   [`HELD_BYTES_MAX`](crate::snapshot::held::HELD_BYTES_MAX) of compacted data in memory.
//! - If the client takes no message for [`STREAM_STALL_MAX`], the pin is released. When the client
//!   reads again, the stream continues unless a compaction has passed its revision; then it ends
//!   with "compacted". In etcd, every stream ends this way when a compaction passes its revision.
//!
//! As in etcd, the stream of a client with a user ends with [`Error::AuthOldRevision`] when any user
//! or role changes. The client may no longer be allowed to read the rest.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::mpsc::{self, Permit};
use tokio::time::{Instant, timeout};

use super::caller::check_auth_revision;
use super::read::KEYS_PER_STEP;
use super::{Engine, spans};
use crate::error::Error;
use crate::os::memory::Reservation;
use crate::os::task;
use crate::pb::etcdserverpb::{RangeRequest, RangeStreamResponse};
use crate::pb::kvorumpb::Identity;
use crate::snapshot::pins::ClientPin;
use crate::state::answer::{List, ListAnswer};
use crate::state::chunks::{Chunks, Ready};
use crate::state::{Access, check};
use crate::trace::Span;

/// Maximum number of messages that are queued for a slow client.
const STREAM_MESSAGES_MAX: usize = 4;
/// If a client takes no message for this long, a compaction may remove the versions that it has not
/// read yet.
const STREAM_STALL_MAX: Duration = Duration::from_secs(60);
/// While the client takes no message, the memory that its pin holds is measured at this interval.
const STREAM_HELD_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one streamed range.
struct Reader<M> {
    engine: Engine,
    identity: Option<Identity>,
    chunks: Chunks,
    pin: ClientPin,
    messages: mpsc::Sender<Result<M, Error>>,
    may_encode: bool,
    as_message: fn(List) -> M,
    /// Ends with the stream.
    _span: Option<Span>,
}

impl Engine {
    /// Reads a range at one revision as a stream of messages. Only the last message has the header,
    /// `more` and `count`. All messages merged equal the response of [`Engine::range`].
    ///
    /// Dropping the receiver cancels the read. A receiver that takes no message for a minute may
    /// then get [`Error::Compacted`].
    ///
    /// # Errors
    /// The errors of [`Engine::range`]. A sort order or a filter is also refused, because a stream
    /// does not support them.
    pub async fn range_stream(
        &self,
        request: RangeRequest,
    ) -> Result<mpsc::Receiver<Result<RangeStreamResponse, Error>>, Error> {
        let as_message = |list: List| RangeStreamResponse { range_response: Some(list.response) };
        self.list_stream(request, false, as_message).await
    }

    /// Like [`Engine::range_stream`], but `as_message` converts each part of the range to a message. With `may_encode`,
    /// key-value pairs may be returned in wire format in `encoded_kvs` instead of in `response.kvs`, which saves a copy
    /// when they are sent.
    #[doc(hidden)]
    pub async fn list_stream<M: Send + 'static>(
        &self,
        request: RangeRequest,
        may_encode: bool,
        as_message: fn(List) -> M,
    ) -> Result<mpsc::Receiver<Result<M, Error>>, Error> {
        tokio::task::coop::consume_budget().await;
        check::check_range_stream(&request)?;
        let span = self.span("range_streaming", || spans::range_stream(&request));
        self.before_read(request.serializable).await?;
        let identity = self.identity()?;
        let (messages, receiver) = mpsc::channel(STREAM_MESSAGES_MAX);
        // The revision is chosen and pinned under one hold of the state's lock, so no compaction comes in between.
        let begun = self.parts.shared.read(|state| {
            state.authorize(identity.as_ref(), Access::Read(&request.key, &request.range_end))?;
            let chunks = Chunks::new(request, state.store(), self.parts.limits.max_request_bytes)?;
            let pin = ClientPin::new(&self.parts.shared.pins, chunks.at());
            Ok((chunks, pin))
        });
        let (chunks, pin) =
            begun.await.inspect_err(|error| self.log_denied(error, identity.as_ref()))?;
        let engine = self.clone();
        let reader =
            Reader { engine, identity, chunks, pin, messages, may_encode, as_message, _span: span };
        task::spawn(reader.run());
        Ok(receiver)
    }
}

impl<M> Reader<M> {
    /// Scans the range in steps and sends its messages, until the range ends, a step fails or the client
    /// disconnects.
    async fn run(mut self) {
        let may_encode = self.may_encode;
        let answer = |range| ListAnswer { range, may_encode };
        loop {
            let ready = self.engine.parts.shared.read(|state| {
                check_auth_revision(state.auth(), self.identity.as_ref())?;
                // This also renews a released pin, unless a compaction has passed the revision.
                if !self.pin.is_readable(state.store()) {
                    return Err(Error::Compacted);
                }
                Ok(self.chunks.step(state.store(), KEYS_PER_STEP))
            });
            match ready.await {
                Ok(Ready::Nothing) => {
                    let _rows = match Reservation::new(self.chunks.size_bytes()) {
                        Ok(reservation) => reservation,
                        Err(error) => {
                            let _ = self.messages.send(Err(error.into())).await;
                            return;
                        }
                    };
                    // Let other tasks on this thread run first.
                    tokio::task::yield_now().await;
                    if self.messages.is_closed() {
                        return;
                    }
                }
                Ok(Ready::Message) => {
                    // The values are loaded without the state's lock. A failed read is sent as the last message.
                    let message = self.engine.read_records(answer(self.chunks.take())).await;
                    let message = message.map(self.as_message);
                    let Some(permit) =
                        wait_for_permit(&self.engine, &self.messages, &mut self.pin).await
                    else {
                        return;
                    };
                    let has_failed = message.is_err();
                    permit.send(message);
                    if has_failed {
                        return;
                    }
                }
                Ok(Ready::Last) => break,
                Err(error) => {
                    let _ = self.messages.send(Err(error)).await;
                    return;
                }
            }
            self.pin.release_if_too_much(&self.engine.parts.shared.state);
        }
        // The scan is complete, so compaction need not wait until the client takes the last message.
        drop(self.pin);
        let last = self.engine.read_records(answer(self.chunks.finish())).await;
        let last = last.map(|mut last| {
            self.engine.fill_header(&mut last.response.header);
            (self.as_message)(last)
        });
        let _ = self.messages.send(last).await;
    }
}

/// Waits until there is space for a message; `None` if the client has disconnected. Meanwhile, releases `pin` if
/// the client stalls or the pin holds too much memory.
async fn wait_for_permit<'a, M>(
    engine: &Engine,
    messages: &'a mpsc::Sender<M>,
    pin: &mut ClientPin,
) -> Option<Permit<'a, M>> {
    let mut permit = pin!(messages.reserve());
    let stall_deadline = Instant::now() + STREAM_STALL_MAX;
    loop {
        if let Ok(permit) = timeout(STREAM_HELD_INTERVAL, permit.as_mut()).await {
            return permit.ok();
        }
        if Instant::now() >= stall_deadline {
            pin.release();
            return permit.await.ok();
        }
        pin.release_if_too_much(&engine.parts.shared.state);
    }
}
