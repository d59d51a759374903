//! The metadata of every call between members, which identifies the caller and the receiver.
//!
//! Scripts that create clusters can mix up IDs and addresses: a data directory is copied, or a
//! member of an old cluster still runs at an address that now belongs to a new one. A member that
//! accepted messages for another member could vote twice or accept the wrong entries.
//!
//! Each data directory has a random ID. A call carries those that the caller knows, so that a member which has lost its
//! directory is recognized (`super::directories`).
//!
//! A *proof* authenticates the caller. It is a MAC of the cluster ID and both member IDs, under a key that only the
//! caller has. The receiver cannot verify it, and so asks the claimed member with the call `Confirm`.

use std::sync::Arc;

use prost::Message as _;
use tonic::metadata::{AsciiMetadataValue, BinaryMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::directories::Directories;
use crate::auth::sha256::{HASH_BYTES, Hash, Key};
pub use crate::log::Identity;
use crate::pb::kvorumpb::{self, ConfirmRequest, ConfirmResponse, MembersResponse};
use crate::version::ProtocolVersion;

const CLUSTER: &str = "kvorum-cluster";
const FROM: &str = "kvorum-from";
const TO: &str = "kvorum-to";
const PROTOCOL_HEADER: &str = "kvorum-level";
const PROOF: &str = "kvorum-proof-bin";
const CLIENT: &str = "kvorum-client-bin";

/// The IDs and the proof in the metadata of a call. This type has no `Debug`, so that no proof gets into a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct CallerClaims {
    /// The cluster of the caller.
    pub cluster_id: u64,
    /// The calling member.
    pub from: u64,
    /// The intended receiver.
    pub to: u64,
    /// The protocol version of the caller, or 0 if it names none.
    pub(crate) protocol: ProtocolVersion,
    /// The token that authenticates the caller, derived from its [`Secret`].
    pub proof: Option<Hash>,
}

impl CallerClaims {
    /// Reads the metadata; `None` if any of the three IDs is missing or invalid.
    pub fn read(metadata: &MetadataMap) -> Option<CallerClaims> {
        let number = |key| metadata.get(key)?.to_str().ok()?.parse::<u64>().ok();
        let proof = metadata.get_bin(PROOF).and_then(|proof| proof.to_bytes().ok());
        let proof = proof.and_then(|proof| proof.as_ref().try_into().ok());
        let protocol = number(PROTOCOL_HEADER).and_then(|protocol| protocol.try_into().ok());
        let protocol = ProtocolVersion(protocol.unwrap_or(0));
        let (cluster_id, from, to) = (number(CLUSTER)?, number(FROM)?, number(TO)?);
        Some(CallerClaims { cluster_id, from, to, protocol, proof })
    }
}

/// The client on whose behalf a member calls; `None` if it calls for itself or for the program that
/// embeds it.
///
/// # Errors
/// The value is invalid.
pub fn client(metadata: &MetadataMap) -> Result<Option<kvorumpb::Identity>, Status> {
    let Some(value) = metadata.get_bin(CLIENT) else { return Ok(None) };
    let client = value.to_bytes().ok().and_then(|bytes| kvorumpb::Identity::decode(bytes).ok());
    client.map(Some).ok_or_else(|| Status::invalid_argument(CLIENT))
}

/// The ID of the member that sent this response, or 0 if the server names none.
pub(crate) fn responder_of(response: &MembersResponse) -> u64 {
    response.responder.as_ref().map_or(0, |responder| responder.member_id)
}

/// The bytes of a [`Secret`].
pub(super) type KeyBytes = [u8; HASH_BYTES];

/// Generates a key; `None` if the system has no random numbers.
pub(super) fn random_key() -> Option<KeyBytes> {
    let mut key = [0; HASH_BYTES];
    getrandom::fill(&mut key).ok().map(|()| key)
}

/// A random key that never leaves its member. The proof derived from it differs for each receiver, so a receiver cannot
/// replay a proof elsewhere. Clones share the key.
#[derive(Clone)]
pub struct Secret(Option<Arc<Key>>);

impl Secret {
    /// A new key. If the system has no random numbers, it makes and confirms no proofs.
    pub fn random() -> Secret {
        Secret::of(random_key())
    }

    pub(super) fn of(key: Option<KeyBytes>) -> Secret {
        Secret(key.map(|key| Arc::new(Key::new(&key))))
    }

    /// Handles `Confirm`: another member has received a call in this member's name, and asks whether the proof in it is
    /// genuine. The answer is yes only if this member created that proof for calls to the asking member.
    pub fn confirm(&self, request: &Request<ConfirmRequest>) -> ConfirmResponse {
        let is_own = || {
            let key = self.0.as_ref()?;
            let asking = CallerClaims::read(request.metadata())?;
            let proof = request.get_ref().proof.as_ref().try_into().ok()?;
            // The proof belongs to a call in the opposite direction, so `from` and `to` are swapped.
            Some(key.verify(&proof_message(asking.cluster_id, asking.to, asking.from), proof))
        };
        ConfirmResponse { is_own: is_own().unwrap_or(false) }
    }
}

/// The message that a proof signs.
fn proof_message(cluster_id: u64, from: u64, to: u64) -> Vec<u8> {
    [cluster_id, from, to].map(u64::to_be_bytes).concat()
}

/// Adds the metadata for one caller and one receiver to every call.
#[derive(Debug, Clone)]
pub struct Caller {
    cluster: AsciiMetadataValue,
    from: AsciiMetadataValue,
    to: AsciiMetadataValue,
    protocol: AsciiMetadataValue,
    proof: Option<BinaryMetadataValue>,
    client: Option<BinaryMetadataValue>,
    directories: Directories,
}

impl Caller {
    /// Creates the metadata for calls from `identity`, which has `secret`, to the member `to`.
    pub fn new(identity: Identity, secret: &Secret, to: u64) -> Caller {
        let Identity { cluster_id, member_id } = identity;
        // The key is missing only if the system has no random numbers. The calls then carry no proof.
        let proof = secret.0.as_ref().map(|key| {
            let proof = key.sign(&[&proof_message(cluster_id, member_id, to)]);
            let mut proof = BinaryMetadataValue::from_bytes(&proof);
            proof.set_sensitive(true);
            proof
        });
        Caller {
            cluster: cluster_id.into(),
            from: member_id.into(),
            to: to.into(),
            protocol: ProtocolVersion::OWN.0.into(),
            proof,
            client: None,
            directories: Directories::default(),
        }
    }

    /// Adds the directory IDs that the caller knows at the time of each call.
    #[must_use]
    pub fn with(self, directories: Directories) -> Caller {
        Caller { directories, ..self }
    }

    /// Adds the identity of the client on whose behalf the calls are made.
    #[must_use]
    pub fn for_client(self, client: Option<&kvorumpb::Identity>) -> Caller {
        let client = client.map(|client| BinaryMetadataValue::from_bytes(&client.encode_to_vec()));
        Caller { client, ..self }
    }
}

impl Interceptor for Caller {
    /// Adds the metadata to an outgoing call. The IDs of the data directories are read anew for each call, because this
    /// member may have learned more of them.
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert(CLUSTER, self.cluster.clone());
        metadata.insert(FROM, self.from.clone());
        metadata.insert(TO, self.to.clone());
        metadata.insert(PROTOCOL_HEADER, self.protocol.clone());
        self.directories.add_to_metadata(metadata);
        for (key, value) in [(PROOF, &self.proof), (CLIENT, &self.client)] {
            if let Some(value) = value {
                metadata.insert_bin(key, value.clone());
            }
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let identity = Identity { cluster_id: u64::MAX, member_id: 7 };
        for sent in [None, Some(""), Some("é")] {
            let sent = sent.map(|user| kvorumpb::Identity { user: user.into(), auth_revision: 0 });
            let mut caller = Caller::new(identity, &Secret::random(), 8).for_client(sent.as_ref());
            let request = caller.call(Request::new(())).unwrap();
            let CallerClaims { cluster_id, from, to, protocol, .. } =
                CallerClaims::read(request.metadata()).unwrap();
            assert_eq!((cluster_id, from, to, protocol), (u64::MAX, 7, 8, ProtocolVersion::OWN));
            assert_eq!(client(request.metadata()).unwrap(), sent);
        }
    }

    #[test]
    fn a_proof_is_confirmed_only_by_its_sender_and_only_to_its_receiver() {
        let metadata = |secret: &Secret, member_id, to| {
            let mut caller = Caller::new(Identity { cluster_id: 1, member_id }, secret, to);
            caller.call(Request::new(())).unwrap().into_parts().0
        };
        let (own, other) = (Secret::random(), Secret::random());
        let proof = CallerClaims::read(&metadata(&own, 7, 8)).unwrap().proof.unwrap();
        let confirms = |secret: &Secret, asking, proof: &[u8]| {
            let request = ConfirmRequest { proof: proof.to_vec().into() };
            let metadata = metadata(&other, asking, 7);
            secret.confirm(&Request::from_parts(metadata, Default::default(), request)).is_own
        };
        assert!(confirms(&own, 8, &proof));
        assert!(!confirms(&own, 9, &proof) && !confirms(&other, 8, &proof));
        assert!(!confirms(&own, 8, b""));
    }

    #[test]
    fn metadata_that_names_not_all_three_names_nobody() {
        let mut request = Request::new(());
        assert!(CallerClaims::read(request.metadata()).is_none());
        for (key, value) in [(CLUSTER, "1"), (FROM, "2"), (TO, "three")] {
            request.metadata_mut().insert(key, value.parse().unwrap());
        }
        assert!(CallerClaims::read(request.metadata()).is_none());
    }
}
