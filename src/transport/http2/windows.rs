//! The flow control windows of HTTP/2, for servers and clients.
//!
//! The receiver of a stream slows its sender by not reading. That must not harm the other calls of the connection.
//! But h2 charges each unread frame below 256 bytes with the difference, and closes the connection when these charges
//! reach half of its window. hyper has no other setting for that limit.

/// The window of a stream, in bytes: enough for the largest request.
/// etcd's window grows from 64 KiB to 16 MiB without TLS, and is 1 MiB with TLS.
pub(in crate::transport) const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// The window of a connection, in bytes. With it, a stream can fill its own window with frames of two bytes, and seven
/// streams can fill theirs with renewals. In etcd, unread data does not count against the connection at all.
pub(in crate::transport) const CONNECTION_WINDOW_BYTES: u32 = 256 * STREAM_WINDOW_BYTES;
