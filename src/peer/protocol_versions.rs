//! Keeps commands away from members that would ignore them.
//!
//! A link asks its peer for its [`ProtocolVersion`] before each connection, and remembers the response while the peer
//! is down.
//!
//! - The first command of a version is proposed only if all members have that version.
//! - From then on the version is *in use*, which the state shows. Its commands are proposed also while a
//!   member is down. A member of a lower version that joins or returns is sent nothing, and its calls are
//!   refused, until it is updated.

use super::Peers;
use crate::error::Error;
use crate::version::ProtocolVersion;

impl Peers {
    /// Sets the protocol version that is in use. Only a change wakes the links, which then disconnect from peers with a
    /// lower version.
    pub fn set_protocol(&self, protocol: ProtocolVersion) {
        self.shared.protocol.send_if_modified(|used| std::mem::replace(used, protocol) != protocol);
    }

    /// Checks that a command of this protocol version may be proposed: either the version is in use already, or all
    /// peers support it. A peer whose version is unknown passes only if it has never started.
    ///
    /// # Errors
    /// [`Error::MemberTooOld`].
    pub fn check_protocol(&self, protocol: ProtocolVersion) -> Result<(), Error> {
        if protocol <= *self.shared.protocol.borrow() {
            return Ok(());
        }
        for (id, link) in self.links.read().iter() {
            let problem = match link.protocol() {
                Some(known) if known >= protocol => continue,
                Some(_) => "runs an earlier kvorum, which does not support this request: update it",
                // The member has no log yet, and cannot join with a lower protocol version.
                None if !link.has_started => continue,
                None => {
                    "does not answer, and may run an earlier kvorum, which does not support this \
                     request: start or remove it"
                }
            };
            let urls = link.urls().join(",");
            return Err(Error::MemberTooOld(format!(
                "kvorum: member {id:x} ({urls}) {problem}, then send the request again"
            )));
        }
        Ok(())
    }
}
