//! The types of `spans` for a build without the feature `distributed-tracing`. Nothing creates a
//! [`Tracer`], so no request has a [`Trace`].

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt::Display;
use std::ops::Deref;
use std::time::SystemTime;

use http::HeaderMap;

use super::Settings;

/// Would begin the spans of a server.
#[derive(Debug, Clone)]
pub struct Tracer(Infallible);

/// Would be a handle to a span.
#[derive(Debug, Clone)]
pub struct Trace(());

/// Would be an operation in progress.
#[derive(Debug)]
pub struct Span(Trace);

/// Would send the spans.
#[derive(Debug)]
pub struct Export(Infallible);

/// An attribute without a content.
#[derive(Debug)]
pub struct KeyValue(());

/// The feature is missing. `Config::validate` refuses such settings earlier.
#[derive(Debug, thiserror::Error)]
#[error("kvorum was built without the feature distributed-tracing")]
pub struct NotBuilt;

impl Tracer {
    /// # Errors
    /// Always.
    pub fn start(_: &Settings) -> Result<(Tracer, Export), NotBuilt> {
        Err(NotBuilt)
    }

    /// See `spans`.
    pub fn call(&self, _: &HeaderMap, _: impl FnOnce() -> (String, Vec<KeyValue>)) -> Option<Span> {
        None
    }

    /// See `spans`.
    pub fn root(&self, _: &'static str, _: impl FnOnce() -> Vec<KeyValue>) -> Option<Span> {
        None
    }

    /// See `spans`.
    pub fn continued(&self, _: &str) -> Option<Trace> {
        None
    }
}

impl Trace {
    /// See `spans`.
    pub fn child(&self, _: &'static str, _: Vec<KeyValue>) -> Span {
        Span(Trace(()))
    }

    /// See `spans`.
    pub fn child_since(&self, _: &'static str, _: Vec<KeyValue>, _: SystemTime) -> Span {
        Span(Trace(()))
    }

    /// See `spans`.
    pub fn stage(&self, _: &'static str) -> Span {
        Span(Trace(()))
    }

    /// See `spans`.
    pub fn stage_since(&self, _: &'static str, _: SystemTime) -> Span {
        Span(Trace(()))
    }

    /// See `spans`.
    pub fn event(&self, _: &'static str) {}

    /// See `spans`.
    pub fn exception(&self, _: &impl Display) {}

    /// See `spans`.
    pub fn attribute(&self, _: KeyValue) {}

    /// See `spans`.
    pub fn fail(&self, _: impl Into<Cow<'static, str>>) {}

    /// See `spans`.
    pub fn traceparent(&self) -> String {
        String::new()
    }
}

impl Deref for Span {
    type Target = Trace;

    fn deref(&self) -> &Trace {
        &self.0
    }
}

impl Drop for Span {
    fn drop(&mut self) {}
}

impl Export {
    /// See `export`.
    pub async fn finish(self) {
        match self.0 {}
    }
}

impl KeyValue {
    /// See `spans`.
    pub fn new<K, V>(_: K, _: V) -> KeyValue {
        KeyValue(())
    }
}

/// See `spans`.
pub fn text(_: &'static str, _: &[u8]) -> KeyValue {
    KeyValue(())
}
