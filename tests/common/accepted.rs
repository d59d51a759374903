//! Intended differences from etcd, which the tests ignore. `docs/compatibility.md` has the same
//! list, and a test compares the two.

/// A difference that is known and meant.
pub struct Accepted {
    /// Its name in `docs/compatibility.md`.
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
    reason: "A range with `keys_only` returns the leases of the keys, as in etcd before 3.7. etcd \
             3.7 returns them only when it sorts by value, which is a known bug.",
};

/// Both keep the hashes of compactions for corruption checks.
pub const HASH_KV_AFTER_RESTART: Accepted = Accepted {
    name: "hashkv-after-restart",
    reason: "In a small store, `HashKV` at the revision of one of the last ten compactions returns the hash that \
             was computed at that compaction. kvorum loses these hashes at a restart. etcd keeps \
             those that it had written to its file by then, so no client can rely on them.",
};

/// Words of a protobuf library, which changes them from build to build so that nobody compares them.
pub const DECODE_ERROR_TEXT: Accepted = Accepted {
    name: "decode-error-text",
    reason: "For a request that is not a valid protobuf message, kvorum returns etcd's status \
             code with a different text. The text comes from the protobuf library. Go's library \
             varies it on purpose, so that no client compares it.",
};

/// Words of a JSON library.
pub const JSON_ERROR_TEXT: Accepted = Accepted {
    name: "json-error-text",
    reason: "For a body that is not the request in JSON, the gateway returns etcd's status and \
             code with a different text. The text comes from the JSON library. Go's library \
             varies it on purpose, so that no client compares it.",
};

/// A mistake of etcd's that leaves a user with more permissions than the administrator sees granted last.
pub const PERMISSION_TWICE: Accepted = Accepted {
    name: "permission-twice",
    reason: "Granting a role a permission for a range that it already has changes the type of that \
             permission. etcd adds a second one if the role has another range with the same first \
             key, so the old type remains allowed.",
};

/// Simple tokens are signed instead of remembered.
pub const SIMPLE_TOKENS_AFTER_RESTART: Accepted = Accepted {
    name: "simple-tokens-after-restart",
    reason: "Simple tokens remain valid when a member restarts. etcd forgets them, and its clients \
             log in again.",
};

/// A leaked password must be of no use once it was changed.
pub const JWT_AFTER_NEW_PASSWORD: Accepted = Accepted {
    name: "jwt-after-new-password",
    reason: "A JSON Web Token from before its user was deleted or got a new password is refused for all \
             requests. etcd refuses it only for keys, and lets it save snapshots and add users.",
};

/// A watch would go on reading what its user may no longer read.
pub const WATCH_AFTER_REVOCATION: Accepted = Accepted {
    name: "watch-after-revocation",
    reason: "A watch stream ends with `Unavailable` instead of getting an event that its user may no longer read. \
             That also holds after a new password, and for a stream without a user after authentication is enabled. \
             In etcd it gets the event.",
};

/// What a client may not do is not worth looking into.
pub const DENIED_FIRST: Accepted = Accepted {
    name: "denied-first",
    reason: "A client that may not make a request gets the error that says so, before a password is \
             hashed or a write is proposed. If there is another reason to refuse the request, such \
             as a password that is too long or an alarm, etcd may return that one.",
};

/// There is nothing to protect.
pub const NO_KEYS: Accepted = Accepted {
    name: "no-keys",
    reason: "A transaction that contains only empty transactions needs a user, and a range that ends \
             before it starts needs the permission for its first key. In etcd, the first needs no user, \
             and the permission for the second depends on how the ranges of the roles are split. No \
             keys are concerned.",
};

/// etcd #22612.
pub const SORT_WITHOUT_ORDER: Accepted = Accepted {
    name: "sort-without-order",
    reason: "A range with a `sort_target` and no `sort_order` returns the same as with `ASCEND`, \
             and a streamed one is a single message. etcd sorts only the first keys up to the \
             limit, or those of each message, so it returns wrong keys.",
};

/// etcd compares that revision with the compact revision.
pub const NEGATIVE_REVISION_IN_TXN: Accepted = Accepted {
    name: "negative-revision-in-txn",
    reason: "A range with a negative revision reads the newest keys also in a transaction, as \
             etcd's API documents. etcd fails the transaction with `required revision has been \
             compacted`.",
};

/// etcd looks for a stored hash before it resolves the revision 0.
pub const HASH_KV_AFTER_COMPACTION_TO_0: Accepted = Accepted {
    name: "hashkv-after-compaction-to-0",
    reason: "`HashKV` for revision 0 hashes the current revision. After a compaction to revision \
             0, etcd returns the hash of that compaction, which covers no keys.",
};

/// The new `mod_revision` makes the conditional delete of the other call miss.
pub const LOCK_WITH_SHARED_LEASE: Accepted = Accepted {
    name: "lock-with-shared-lease",
    reason: "A `Lock` or `Campaign` call writes its key if the key exists already, and once more \
             if another call has written it during the wait. So an abandoned call with the same \
             lease cannot delete the key. In etcd it can, and the lock then has two holders. \
             Observers see the value of such a write again.",
};

/// etcd checks at most that a key with that name exists.
pub const LOCK_WITHOUT_KEY: Accepted = Accepted {
    name: "lock-without-key",
    reason: "A `Lock` or `Campaign` call succeeds only if its key is the first of the queue. If \
             its key was deleted during the wait, `Campaign` fails with `election: not leader`. \
             etcd reports success.",
};

/// `Lock` has such a header in etcd too.
pub const CAMPAIGN_HEADER: Accepted = Accepted {
    name: "campaign-header",
    reason: "The header of a `Campaign` that has waited has a revision at which the candidate \
             leads. In etcd it has the revision at which the candidate entered the queue.",
};

/// etcd compares the create revision of the missing key with 0.
pub const PROCLAIM_WITHOUT_KEY: Accepted = Accepted {
    name: "proclaim-without-key",
    reason: "`Proclaim` with a `rev` of 0 fails with `election: not leader`. etcd creates the \
             key, so a client that has not campaigned can become the leader.",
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
