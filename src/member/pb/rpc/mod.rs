//! One constant for each gRPC method of `proto/`, such as [`PUT`]. A wrong path or message type does not compile.

use std::marker::PhantomData;

include!("constants.rs");

/// A method with requests of the type `Q` and responses of the type `A`.
pub struct Rpc<Q, A> {
    /// Such as `/etcdserverpb.KV/Put`.
    pub path: &'static str,
    messages: PhantomData<fn(Q) -> A>,
}

impl<Q, A> Rpc<Q, A> {
    const fn new(path: &'static str) -> Rpc<Q, A> {
        Rpc { path, messages: PhantomData }
    }
}

// `derive` would require the messages to be `Copy`.
impl<Q, A> Copy for Rpc<Q, A> {}

impl<Q, A> Clone for Rpc<Q, A> {
    fn clone(&self) -> Rpc<Q, A> {
        *self
    }
}
