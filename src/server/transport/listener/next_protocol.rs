//! What a connection does after HTTP/1.1, if a request changes its protocol: a WebSocket.
//!
//! The task of the connection does it, so that the connection limit and a shutdown apply to it too.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;

type Conversation = Pin<Box<dyn Future<Output = ()> + Send>>;

/// HTTP/1.1 requests have this in their extensions.
#[derive(Clone, Default)]
pub(crate) struct NextProtocol(Arc<Mutex<Option<Conversation>>>);

impl NextProtocol {
    /// Sets what runs after the response to the current request. That response must have status
    /// 101.
    #[cfg(feature = "gateway")]
    pub(crate) fn set(&self, conversation: impl Future<Output = ()> + Send + 'static) {
        *self.0.lock() = Some(Box::pin(conversation));
    }

    /// Runs it. Does nothing if no request has changed the protocol.
    pub(super) async fn run(&self) {
        let conversation = self.0.lock().take();
        if let Some(conversation) = conversation {
            conversation.await;
        }
    }
}
