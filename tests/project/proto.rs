//! The generated code in `src/member/pb/` is checked in, so that building kvorum needs neither protoc nor
//! a build script. This test generates it again from `proto/` and fails if the checked-in code is
//! stale. `KVORUM_REGENERATE=1 cargo test --test project proto` updates it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost::Message as _;
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::Type;

const FILES: &[&str] = &[
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
    "leasepb/lease.proto",
    "grpc/health/v1/health.proto",
    "kvorumpb/command.proto",
    "kvorumpb/peer.proto",
    "kvorumpb/usage.proto",
];

/// Packages in these files.
const PACKAGES: usize = 8;

/// Messages that are written by hand, in `src/member/pb/txn.rs`, which says why.
const BY_HAND: &[&str] = &["TxnRequest", "TxnResponse"];

/// Fields whose messages the server never decodes: it keeps the encoded bytes
/// and copies them into the reply. On the wire `bytes` and a message are the
/// same.
const KEPT_ENCODED: &[(&str, &str)] = &[
    ("RangeResponse", "kvs"),
    ("PutResponse", "prev_kv"),
    ("DeleteRangeResponse", "prev_kvs"),
    ("WatchResponse", "events"),
];

fn generate() -> BTreeMap<PathBuf, Vec<u8>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let mut descriptors = protox::compile(FILES, [&root]).expect("proto/ compiles");
    let mut generated = BTreeMap::new();
    generated.insert(PathBuf::from("descriptor.bin"), descriptors.encode_to_vec());

    for file in &mut descriptors.file {
        // Nothing uses the generated client or server of this service.
        file.service.retain(|service| service.name() != "Usage");
        for message in &mut file.message_type {
            let name = message.name().to_owned();
            for field in &mut message.field {
                if KEPT_ENCODED.contains(&(&name, field.name())) {
                    field.type_name = None;
                    field.set_type(Type::Bytes);
                }
            }
        }
    }
    generated.extend(code(descriptors.clone(), false));
    // The client port has its own dispatch (`src/server/api/services`), so only the peer port needs a generated server.
    let with_servers = code(descriptors, true).into_iter();
    generated.extend(with_servers.filter(|(name, _)| name == Path::new("kvorumpb.rs")));
    generated
}

fn code(descriptors: FileDescriptorSet, has_servers: bool) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut generated = BTreeMap::new();
    let out = tempfile::tempdir().expect("a temporary directory");
    let by_hand = |builder: tonic_prost_build::Builder, name: &&str| {
        builder.extern_path(format!(".etcdserverpb.{name}"), format!("crate::pb::txn::{name}"))
    };
    BY_HAND
        .iter()
        .fold(tonic_prost_build::configure(), by_hand)
        .bytes(".")
        .build_server(has_servers)
        .out_dir(out.path())
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)
        .expect("code generation succeeds");
    for entry in std::fs::read_dir(out.path()).expect("the output directory is readable") {
        let path = entry.expect("the entry is readable").path();
        let name = PathBuf::from(path.file_name().expect("a generated file has a name"));
        generated.insert(name, std::fs::read(&path).expect("a generated file is readable"));
    }
    generated
}

#[test]
fn checked_in_code_is_what_proto_generates() {
    let checked_in = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/member/pb");
    let regenerate = std::env::var_os("KVORUM_REGENERATE").is_some();
    let generated = generate();
    assert!(generated.len() > PACKAGES, "one file for each package, and the descriptor");
    for (name, bytes) in generated {
        let path = checked_in.join(&name);
        if regenerate {
            std::fs::write(&path, &bytes).expect("src/member/pb is writable");
        }
        let current = std::fs::read(&path).unwrap_or_default();
        assert!(
            current == bytes,
            "src/member/pb/{} is stale: run KVORUM_REGENERATE=1 cargo test --test project proto",
            name.display()
        );
    }
}
