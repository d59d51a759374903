//! Whether a client logs in again after its token was refused.

use bytes::Bytes;
use kvorum_member::error::Error;

use crate::actions::method::Method;
use crate::model::context::Context;
use crate::model::refusals::Refusals;
use crate::trace::seen::{CallError, Request};

#[derive(Debug, Clone, Default)]
pub(super) struct Token {
    pub(super) has_logged_in: bool,
    /// The refusals since its last login.
    pub(super) refusals: Option<Refusals>,
    /// The key or the method of a refused request.
    pub(super) example: Bytes,
}

impl Token {
    pub(super) fn record(
        &mut self,
        context: Context<'_>,
        request: &Request,
        error: Option<&CallError>,
    ) {
        if request.method == Method::Authenticate {
            self.has_logged_in |= error.is_none();
            self.refusals = None;
            return;
        }
        if error != Some(&CallError::Answer(Error::InvalidAuthToken)) {
            return;
        }
        // The key identifies the problem, so it must not change once there is one.
        if !self.refusals.as_ref().is_some_and(Refusals::are_ignored) {
            self.example = match request.key() {
                Some(key) => Bytes::copy_from_slice(key),
                None => Bytes::from_static(request.method.name().as_bytes()),
            };
        }
        Refusals::add(&mut self.refusals, context);
    }
}
