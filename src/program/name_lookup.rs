//! Lets a static binary with glibc look up names only in `/etc/hosts` and DNS.
//!
//! For the other sources in `/etc/nsswitch.conf`, glibc would load libraries of the machine. They can
//! belong to another version of glibc, and then crash the process.

use std::ffi::{c_char, c_int};

/// Call it before the first thread starts.
#[allow(unsafe_code, reason = "no crate has this function of glibc's nss.h")]
pub(crate) fn use_files_and_dns() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    // SAFETY: both are C strings that live for ever, and no lookup runs. It fails only for an unknown
    // database or without memory.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
