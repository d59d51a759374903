//! The memory that this process may use, and the part of it that large responses have reserved.

mod limit;
mod reservation;

pub(crate) use self::limit::limit_bytes;
pub(crate) use self::reservation::{LARGE_BYTES, Reservation, TooLarge};
