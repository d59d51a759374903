//! Errors, named after etcd's errors.
//!
//! etcd's clients match on the error texts, so each text is exactly etcd's. `status.rs` maps
//! each error to its gRPC code.

pub mod advice;
pub mod status;

/// The causes of an error. The last one is the origin.
pub fn causes(
    error: &dyn std::error::Error,
) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |cause| (*cause).source())
}

/// Defines the enum, and lists its variants without fields.
macro_rules! errors {
    ($(#[$outer:meta])* pub enum Error {
        $($(#[$($attribute:tt)*])* $name:ident $(($($unnamed:tt)*))? $({$($named:tt)*})?,)+
    }) => {
        $(#[$outer])*
        pub enum Error {$($(#[$($attribute)*])* $name $(($($unnamed)*))? $({$($named)*})?,)+}

        /// `None` stands for a variant with fields.
        pub(crate) const VARIANTS: &[Option<Error>] = &[$(errors!(@plain $name $($($unnamed)*)? $($($named)*)?)),+];
    };
    (@plain $name:ident) => { Some(Error::$name) };
    (@plain $name:ident $($fields:tt)+) => { None };
}

errors! {
/// Why a request failed.
///
/// Unless the variant says otherwise, nothing was changed. After an error for which
/// [`Error::is_ambiguous`] returns true, a write may have happened or may still happen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    // Errors in the request itself: the client must change the request before it retries.
    /// A key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` on a key that does not exist, or a transaction operation
    /// without content.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// More compares or operations than `--max-txn-ops`.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A transaction changes a key more than once.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// Unknown sort order or sort target.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The `client-api-version` metadata is not UTF-8.
    #[error("etcdserver: invalid client api version")]
    InvalidClientApiVersion,
    /// The request is larger than `--max-request-bytes`.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The revision has been compacted. Read a newer revision.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// `RangeStream` with a sort order other than by key, ascending.
    #[error("RangeStream does not support custom sort orders")]
    StreamSortUnsupported,
    /// `RangeStream` with a revision filter.
    #[error("RangeStream does not support revision filters")]
    StreamFilterUnsupported,

    /// Others have changed the key during each attempt of `Client::update`. Only the
    /// library returns this error.
    #[error(
        "kvorum: other writers have changed the key during each attempt to update it. Try again, or \
         let the writers take a lock"
    )]
    TooManyConflicts,

    // Leases.
    /// The lease does not exist or has expired.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this id already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds 9,000,000,000 seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// A `Session` is lost, or its key in a lock or an election was deleted. Only
    /// the library returns this error.
    #[error(
        "kvorum: the session is lost: its lease was revoked or not renewed in time, or its key was \
         deleted. Create a new session and try again"
    )]
    SessionLost,

    // Space, corruption and load.
    /// The storage quota is used up. Compact, then run `etcdctl alarm disarm`.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// Like [`Error::NoSpace`], from an etcd. It applies the writes that fill its quota, so this one may have happened.
    #[error("etcdserver: mvcc: database space exceeded; the write may have been applied")]
    NoSpaceAmbiguous,
    /// This member's disk has no space for the write. The text starts with the text of
    /// [`Error::NoSpace`] and names the disk and the next step. The member accepts writes again
    /// once the disk has space.
    #[error("etcdserver: mvcc: database space exceeded: {0}")]
    DiskFull(String),
    /// A value that the request needs cannot be read from this member's disk. The member stops. The
    /// text names the file and the next step.
    #[error("{0}")]
    Unreadable(String),
    /// The response does not fit into this member's memory limit, together with the other responses
    /// that are being sent.
    #[error(
        "kvorum: {}{sizes}. Read the keys in pages with a limit or with RangeStream, and delete them \
         without prev_kv",
        if *is_applied { "the write was applied, but " } else { "" }
    )]
    ResponseTooLarge {
        /// The needed and the free memory, as text.
        sizes: String,
        /// Whether the request was a write whose response grew after it was accepted. It has happened.
        is_applied: bool,
    },
    /// The CORRUPT alarm is raised.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// Too many requests are in progress. Retry later.
    #[error("etcdserver: too many requests")]
    TooManyRequests,

    // Membership.
    /// The member does not exist or was removed.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// A member with this id exists or existed.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// The member's peer URLs are missing or malformed.
    #[error("etcdserver: given member URLs are invalid")]
    MemberBadUrls,
    /// Another member has one of these peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The member to promote is already a voter.
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,
    /// The learner to promote is too far behind the leader's log. Retry later.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The cluster already has `--max-learners` learners.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// A learner does not serve this request. Send it to a voter.
    #[error("etcdserver: rpc not supported for learner")]
    LearnerUnsupported,
    /// The change would leave too few started members for a quorum.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStartedMembers,
    /// Too few members have been connected for long enough. The change could lose the quorum.
    #[error("etcdserver: unhealthy cluster")]
    UnhealthyCluster,
    /// This member was removed from the cluster. A write may have happened.
    #[error("the member has been permanently removed from the cluster")]
    MemberRemoved,
    /// The target of a leader transfer is unknown or a learner.
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// The request must go to the leader.
    #[error("etcdserver: not leader")]
    NotLeader,

    // Downgrade.
    /// The target is neither `major.minor` nor a semantic version.
    #[error("etcdserver: wrong downgrade target version format")]
    WrongDowngradeVersionFormat,
    /// The target is not one minor version below the cluster's.
    #[error("etcdserver: invalid downgrade target version")]
    InvalidDowngradeTargetVersion,
    /// A downgrade is already enabled. Cancel it first.
    #[error("etcdserver: cluster has a downgrade job in progress")]
    DowngradeInProcess,
    /// Unknown downgrade action.
    #[error("etcdserver: unknown method")]
    UnknownMethod,

    // Authentication and authorization.
    /// `Authenticate` was called while authentication is off.
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    /// Authentication cannot be enabled: add the user `root` first.
    #[error("etcdserver: root user does not exist")]
    RootUserNotExist,
    /// Authentication cannot be enabled: grant the role `root` to the user `root` first.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotExist,
    /// A user with this name exists.
    #[error("etcdserver: user name already exists")]
    UserAlreadyExists,
    /// The request has no token, or a user is to be added without a name.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// The user does not exist.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// A role with this name exists.
    #[error("etcdserver: role name already exists")]
    RoleAlreadyExists,
    /// The role does not exist.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// A role is to be added without a name.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// Wrong user name or password.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The user has no password, and authenticates with a certificate only.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// bcrypt uses at most 72 bytes of a password.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// A permission is to be granted, and the request has none.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The user's roles do not allow the request.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The user does not have the role that is to be revoked.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission that is to be revoked.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// The token is unknown, expired or forged. Authenticate again.
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    /// `root` cannot be removed while authentication is on, or a permission has an invalid range.
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,
    /// Users or roles changed since the token was issued. Authenticate again.
    #[error("etcdserver: revision of auth store is old")]
    AuthOldRevision,
    /// `--auth-token=jwt` has only a public key, so this member cannot issue tokens.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnlyKey,

    // Availability errors: the same request may succeed later or on another member.
    /// There is no leader.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The leader changed while a read waited.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// No leader could accept the write before the request timed out. The write did not happen and
    /// will not happen.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// The cluster did not answer in time. A write may have happened.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// Like [`Error::Timeout`], and the member lost its leader during the request.
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFail,
    /// Like [`Error::Timeout`], and this member lost its connection to other members during the
    /// request.
    #[error("etcdserver: request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// The leader is transferring its leadership, and has refused the write. Only etcd, and test clusters with
    /// etcd's errors, return this error.
    #[error("raft proposal dropped")]
    ProposalDropped,
    /// The leadership transfer did not finish in time. It may still finish.
    #[error("etcdserver: request timed out, leader transfer took too long")]
    LeaderTransferTimeout,
    /// This member did not apply the required index in time.
    #[error("etcdserver: request timed out, waiting for the applied index took too long")]
    TimeoutWaitAppliedIndex,
    /// The server is stopping. A write may have happened.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The tokio runtime of `Server::start` has ended. The text gives the next step.
    #[error("the tokio runtime in which the server was started has shut down; {0}")]
    RuntimeEnded(&'static str),
    /// The call needs a tokio runtime, and its thread has none. The text has the next step.
    #[error("kvorum: this thread is not in a tokio runtime; {0}")]
    NoRuntime(&'static str),
    /// No endpoint of `Client::connect` has taken the request in time.
    #[error("kvorum: no endpoint is available: {0}")]
    Unreachable(String),
    /// An endpoint or a TLS file of `Client::connect` is wrong.
    #[error("kvorum: {0}")]
    InvalidSettings(String),
    /// Saving a snapshot was aborted. The text gives the reason.
    #[error("{0}")]
    SnapshotGivenUp(String),
    /// This version does not support the feature.
    #[error("{0}")]
    Unimplemented(&'static str),
    /// A server in another process returned an error that is not in this list. The text is the
    /// server's. A server in this process returns it only if it refuses a watch.
    #[error("{0}")]
    Other(String),
}
}

/// The metadata key with which kvorum marks [`Error::NoSpace`]. Unlike etcd, it has not applied that write.
pub const NOT_APPLIED_KEY: &str = "kvorum-not-applied";

impl Error {
    /// Call this before a timer or a task is created for a caller, because tokio would panic without a runtime.
    #[doc(hidden)]
    pub fn check_runtime() -> Result<(), Error> {
        let next = "await the call in a task, or pass it to tokio::runtime::Handle::block_on";
        tokio::runtime::Handle::try_current().map(drop).map_err(|_| Error::NoRuntime(next))
    }

    /// The errors whose text is always the same.
    #[doc(hidden)]
    pub fn all() -> impl Iterator<Item = &'static Error> {
        VARIANTS.iter().flatten()
    }

    /// The error that has this text. Several errors have the same gRPC code, so only the text identifies one.
    #[doc(hidden)]
    pub fn from_text(text: &str) -> Option<Error> {
        if let Some(error) = Error::all().find(|error| error.to_string() == text) {
            return Some(error.clone());
        }
        if let Some(reason) = text.strip_prefix(&Error::DiskFull(String::new()).to_string()) {
            return Some(Error::DiskFull(reason.to_owned()));
        }
        // The text of an applied write also has the form of the other one, so it comes first.
        [true, false].into_iter().find_map(|is_applied| {
            let pattern = Error::ResponseTooLarge { sizes: "*".to_owned(), is_applied }.to_string();
            let (before, after) = pattern.split_once('*')?;
            let sizes = text.strip_prefix(before)?.strip_suffix(after)?.to_owned();
            Some(Error::ResponseTooLarge { sizes, is_applied })
        })
    }

    /// Whether the same request can succeed later. Before you repeat a write, also ask [`Error::is_ambiguous`].
    ///
    /// Limit the attempts, because two of these errors can last. [`Error::Stopped`] is final for a server in this
    /// process, and [`Error::Unreachable`] can come from a wrong endpoint or certificate.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Error::NoLeader
                | Error::NotLeader
                | Error::LeaderChanged
                | Error::DeadlineExceeded
                | Error::Timeout
                | Error::TimeoutLeaderFail
                | Error::TimeoutConnectionLost
                | Error::TimeoutWaitAppliedIndex
                | Error::TooManyRequests
                | Error::TooManyConflicts
                | Error::Stopped
                | Error::ProposalDropped
                | Error::Unreachable(_)
        )
    }

    /// Whether a write that failed with this error may have happened or may still happen.
    pub fn is_ambiguous(&self) -> bool {
        matches!(
            self,
            Error::Timeout
                | Error::TimeoutLeaderFail
                | Error::TimeoutConnectionLost
                | Error::MemberRemoved
                | Error::Stopped
                | Error::NoSpaceAmbiguous
                | Error::Unreadable(_)
                | Error::ResponseTooLarge { is_applied: true, .. }
                | Error::Other(_)
        )
    }
}
