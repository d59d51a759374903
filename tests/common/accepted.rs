//! Intended differences from etcd, which the tests ignore. `docs/compatibility.md` has a list item
//! for each, which ends with the name in an HTML comment. A test compares the two texts.

/// A difference that is known and meant.
pub struct Accepted {
    /// Its name in the comment in `docs/compatibility.md`.
    pub name: &'static str,
    /// What differs, and why that is right.
    pub reason: &'static str,
}

impl Accepted {
    /// Whether this is what a test looks away from: `when` says.
    pub fn applies(&self, when: bool) -> bool {
        when
    }
}

/// etcd #22209: since 3.7 etcd answers from its index, which has no leases.
pub const KEYS_ONLY_LEASE: Accepted = Accepted {
    name: "keys_only-lease",
    reason: "A range request with `keys_only` returns the lease of each key, as etcd did before \
             3.7. etcd 3.7 returns the leases only when it sorts by value, which is a known bug.",
};

/// Both keep the hashes of compactions for corruption checks.
pub const HASH_KV_AFTER_RESTART: Accepted = Accepted {
    name: "hashkv-after-restart",
    reason: "If one of the last ten compactions has computed a hash, `HashKV` at its revision \
             returns that hash. kvorum forgets these hashes when it restarts. etcd keeps only \
             those that it had already written to its database file, so clients cannot rely on \
             them there either.",
};

/// Words of a protobuf library, which changes them from build to build so that nobody compares them.
pub const DECODE_ERROR_TEXT: Accepted = Accepted {
    name: "decode-error-text",
    reason: "A request that is not a valid protobuf message gets etcd's status code, but a \
             different error text. etcd's text comes from Go's protobuf library, which varies it \
             on purpose so that clients do not depend on it.",
};

/// Words of a JSON library.
pub const JSON_ERROR_TEXT: Accepted = Accepted {
    name: "json-error-text",
    reason: "A body that is not a valid request in JSON gets etcd's HTTP status and error code, \
             but a different error text. etcd's text comes from Go's JSON library for protobuf, \
             which varies it on purpose so that clients do not depend on it.",
};

/// A mistake of etcd's that leaves a user with more permissions than the administrator sees granted last.
pub const PERMISSION_TWICE: Accepted = Accepted {
    name: "permission-twice",
    reason: "If you grant a role a permission for a range for which it already has one, the new \
             permission replaces the old one. If the role has another range with the same first \
             key, etcd can keep both permissions, so the old access remains allowed.",
};

/// Simple tokens are signed instead of remembered.
pub const SIMPLE_TOKENS_AFTER_RESTART: Accepted = Accepted {
    name: "simple-tokens-after-restart",
    reason: "Simple tokens remain valid when a member restarts. etcd forgets them, so its clients \
             must log in again.",
};

/// A leaked password must be of no use once it was changed.
pub const JWT_AFTER_NEW_PASSWORD: Accepted = Accepted {
    name: "jwt-after-new-password",
    reason: "After a user has been deleted or has got a new password, the user's earlier JSON Web \
             Tokens are rejected for all requests. etcd rejects them only for requests that read \
             or write keys, so they can still save snapshots and add users.",
};

/// A watch would go on reading what its user may no longer read.
pub const WATCH_AFTER_REVOCATION: Accepted = Accepted {
    name: "watch-after-revocation",
    reason: "A watch stream is closed with `Unavailable` when it would deliver an event that its \
             user may no longer read. The same happens after the user's password has changed, and \
             to a stream without a user after authentication has been enabled. etcd delivers the \
             event.",
};

/// What a client may not do is not worth looking into.
pub const DENIED_FIRST: Accepted = Accepted {
    name: "denied-first",
    reason: "kvorum checks a client's permission before it hashes a password or proposes a write, \
             so an unauthorized client always gets the permission error. If the request has a \
             second problem, such as a password that is too long or an active alarm, etcd may \
             report that problem instead.",
};

/// There is nothing to protect.
pub const NO_KEYS: Accepted = Accepted {
    name: "no-keys",
    reason: "Two requests that touch no keys are checked differently. A transaction that contains \
             only empty transactions needs a logged-in user, which it does not in etcd. A range \
             whose end is before its start needs the permission for its start key, whereas etcd's \
             decision depends on how the ranges of the roles are split.",
};

/// etcd #22612.
pub const SORT_WITHOUT_ORDER: Accepted = Accepted {
    name: "sort-without-order",
    reason: "A range request with a `sort_target` but no `sort_order` is sorted in ascending \
             order, and `RangeStream` returns that result in a single message. etcd applies the \
             limit before it sorts, or sorts each message separately, so it returns the wrong \
             keys.",
};

/// etcd compares that revision with the compact revision.
pub const NEGATIVE_REVISION_IN_TXN: Accepted = Accepted {
    name: "negative-revision-in-txn",
    reason: "Inside a transaction, a range request with a negative revision reads the newest \
             keys, as etcd's API documentation says. etcd fails the transaction with `required \
             revision has been compacted`.",
};

/// etcd looks for a stored hash before it resolves the revision 0.
pub const HASH_KV_AFTER_COMPACTION_TO_0: Accepted = Accepted {
    name: "hashkv-after-compaction-to-0",
    reason: "`HashKV` for revision 0 always hashes the current revision. After a compaction to \
             revision 0, etcd returns the hash of that compaction, which covers no keys.",
};

/// The new `mod_revision` makes the conditional delete of the other call miss.
pub const LOCK_WITH_SHARED_LEASE: Accepted = Accepted {
    name: "lock-with-shared-lease",
    reason: "If you retry a `Lock` or `Campaign` call with the same lease, the abandoned call \
             cannot delete the key that both calls share. In etcd it can, and the lock then has \
             two holders. To prevent that, kvorum writes the existing key again, so observers of \
             an election can see the same value more than once.",
};

/// etcd checks at most that a key with that name exists.
pub const LOCK_WITHOUT_KEY: Accepted = Accepted {
    name: "lock-without-key",
    reason: "A `Lock` or `Campaign` call succeeds only if its key is the first in the queue. If \
             the key was deleted while the call was waiting, `Campaign` fails with `election: not \
             leader`. etcd reports success.",
};

/// `Lock` has such a header in etcd too.
pub const CAMPAIGN_HEADER: Accepted = Accepted {
    name: "campaign-header",
    reason: "If a `Campaign` call had to wait, the header of its response has a revision at which \
             the candidate is the leader. In etcd, the header has the revision at which the \
             candidate entered the queue.",
};

/// etcd compares the create revision of the missing key with 0.
pub const PROCLAIM_WITHOUT_KEY: Accepted = Accepted {
    name: "proclaim-without-key",
    reason: "`Proclaim` with a `rev` of 0 fails with `election: not leader`. etcd creates the \
             key, so a client can become the leader without campaigning.",
};

/// All of them.
pub const ACCEPTED: &[&Accepted] = &[
    &KEYS_ONLY_LEASE,
    &HASH_KV_AFTER_RESTART,
    &DECODE_ERROR_TEXT,
    &JSON_ERROR_TEXT,
    &PERMISSION_TWICE,
    &SIMPLE_TOKENS_AFTER_RESTART,
    &JWT_AFTER_NEW_PASSWORD,
    &WATCH_AFTER_REVOCATION,
    &DENIED_FIRST,
    &NO_KEYS,
    &SORT_WITHOUT_ORDER,
    &NEGATIVE_REVISION_IN_TXN,
    &HASH_KV_AFTER_COMPACTION_TO_0,
    &LOCK_WITH_SHARED_LEASE,
    &LOCK_WITHOUT_KEY,
    &CAMPAIGN_HEADER,
    &PROCLAIM_WITHOUT_KEY,
];
