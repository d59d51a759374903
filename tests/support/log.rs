//! Captures what the thread of a test logs, while other tests run beside it.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

/// What a server logs if its clients have delayed its shutdown for as long as they can.
pub const SHUTDOWN_TIMED_OUT: &str = "did not finish before the shutdown timeout";

/// The log of the current thread, until this value is dropped.
pub struct TestLog {
    buffer: Buffer,
    _default: DefaultGuard,
    /// While a process has only one subscriber, tracing asks the first thread that reaches an event whether the event
    /// is enabled, and caches the answer for all threads. Another test could thus disable it. With two subscribers,
    /// tracing asks both.
    _second_subscriber: Dispatch,
}

impl TestLog {
    pub fn capture() -> TestLog {
        let second_subscriber = Dispatch::new(NoSubscriber::new());
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        let default = tracing::subscriber::set_default(subscriber);
        TestLog { buffer, _default: default, _second_subscriber: second_subscriber }
    }

    /// The lines so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.buffer.0.lock()).into_owned()
    }
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
