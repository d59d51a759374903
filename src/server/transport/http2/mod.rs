//! Makes the HTTP/2 library behave as grpc-go does, with its settings and by inspecting the frames that it reads.

mod authority;
pub(super) mod frames;
mod hpack;
pub(super) mod pings;
pub(super) mod windows;
