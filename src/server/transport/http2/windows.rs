//! The flow control windows of HTTP/2, for servers and clients.
//!
//! The receiver of a stream slows its sender by not reading. That must not harm the other calls of the connection.
//! But h2 charges each unread frame below 256 bytes with the difference, and closes the connection when these charges
//! reach half of its window. hyper has no other setting for that limit.
//!
//! An unread frame also takes about that much memory. So a stream that is full of renewals takes 15 times its window.

/// The window of a stream that a client sends, in bytes. A larger request takes several round trips.
/// etcd's window grows from 64 KiB to 16 MiB without TLS, and is 1 MiB with TLS.
pub(crate) const CLIENT_STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The window of a stream that a member sends, in bytes. It is also hyper's default for responses.
pub(crate) const MEMBER_STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// The window of a connection, in bytes. With it, a stream can fill its own window with frames of two bytes, and seven
/// streams can fill theirs with renewals. In etcd, unread data does not count against the connection at all.
pub(in crate::transport) const fn connection_window_bytes(stream_window_bytes: u32) -> u32 {
    256 * stream_window_bytes
}

/// The window of a connection whose streams have hyper's default window.
pub(in crate::transport) const CONNECTION_WINDOW_BYTES: u32 =
    connection_window_bytes(MEMBER_STREAM_WINDOW_BYTES);
