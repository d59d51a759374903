//! The memory that this process may use, and the part of it that responses have reserved.

mod budget;
mod limit;
mod reservation;
mod spare_buffers;

pub(crate) use self::budget::check_free;
pub use self::budget::{LARGE_BYTES, Priority, SMALL_BYTES, TooLarge, is_low};
pub use self::limit::limit_bytes;
pub use self::reservation::{Reservation, Uncounted};
pub(crate) use self::spare_buffers::SpareBuffers;

/// Makes glibc reuse the buffers of lists. Otherwise it returns each one to the system at once, and the next
/// list pays for a page fault every 4 KiB. glibc keeps twice as much as the largest block that was freed, so a
/// server that sends no lists does not call this.
pub fn keep_buffers() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| drop(std::hint::black_box(Vec::<u8>::with_capacity(4 * LARGE_BYTES))));
}
