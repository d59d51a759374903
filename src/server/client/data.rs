//! The types that can be keys and values.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

/// A key or a value: anything that converts to [`Bytes`], or a reference to a string or to bytes.
///
/// | You have | Pass | |
/// |---|---|---|
/// | a literal, `String`, `Vec<u8>` or `Bytes` | `key` | It is not copied |
/// | a `&str` or `&[u8]` of any lifetime, or one of the above that you still need | `&key` | It is copied |
///
/// ```
/// # use kvorum_server::client::Client;
/// # use kvorum_member::error::Error;
/// # async fn example(client: kvorum_server::client::Client) -> Result<(), kvorum_member::error::Error> {
/// async fn store(client: &Client, key: &str, value: &[u8]) -> Result<(), Error> {
///     client.put(&key, &value).await.map(drop)
/// }
/// # store(&client, "key", b"value").await
/// # }
/// ```
///
/// Without the `&`, the compiler asks for a `'static` lifetime. It infers `How`. `T` is a number in
/// comparisons of numbers.
pub trait Data<How, T = Bytes> {
    /// Converts or copies it.
    fn into_data(self) -> T;
}

// Implementations for `T: Into<Bytes>` and for references overlap, as far as the compiler knows, unless
// they differ in `How`. One for `&str` itself would be ambiguous, because `&'static str` converts.
/// The `How` of [`Data`] that is converted.
#[derive(Debug)]
pub enum Moved {}

/// The `How` of [`Data`] that is copied.
#[derive(Debug)]
pub enum Copied {}

impl<T, Value: Into<T>> Data<Moved, T> for Value {
    fn into_data(self) -> T {
        self.into()
    }
}

macro_rules! copied {
    ($($borrowed:ty),+) => {$(
        impl Data<Copied> for &$borrowed {
            #[allow(clippy::string_slice, reason = "this is the whole string")]
            fn into_data(self) -> Bytes {
                copy(&self[..])
            }
        }
    )+};
}

copied!(&str, &String, String, Arc<str>, Box<str>, Cow<'_, str>);
copied!(&[u8], &Vec<u8>, Vec<u8>, Arc<[u8]>, Box<[u8]>, Cow<'_, [u8]>, &Bytes, Bytes);

impl<const LENGTH: usize> Data<Copied> for &[u8; LENGTH] {
    fn into_data(self) -> Bytes {
        copy(self)
    }
}

pub(super) fn copy(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}
