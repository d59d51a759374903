//! Replaces the crate `protobuf-build` in the build script of `raft-proto`.
//!
//! The published crate runs protoc. It panics if `PROTOC` names a version after 3.x, and has no
//! protoc for Apple silicon or musl. This one generates the same messages in Rust. It has only the
//! methods that `raft-proto` 0.7 calls.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use protobuf_codegen_pure::Codegen;

/// The call with which the generated code reads an enum. It keeps an unknown number as an unknown
/// field, so a message of an unknown type would be read as `MsgHup`, which starts an election.
const READ_ENUM: &str =
    "::protobuf::rt::read_proto3_enum_with_unknown_fields_into(wire_type, is, &mut ";

/// Generates `eraftpb.rs`.
#[derive(Default)]
pub struct Builder {
    directory: String,
}

impl Builder {
    /// A builder without a directory.
    pub fn new() -> Builder {
        Builder::default()
    }

    /// Sets the directory of `eraftpb.proto`.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Builder {
        self.directory = directory.to_owned();
        self
    }

    /// Does nothing: the generator contains the one file that `eraftpb.proto` imports.
    pub fn includes(&mut self, _: &[String]) -> &mut Builder {
        self
    }

    /// Does nothing, for the same reason.
    pub fn include_google_protos(&mut self) -> &mut Builder {
        self
    }

    /// Writes the code to `$OUT_DIR/protos`. Panics after an error, which fails the build.
    pub fn generate(&self) {
        if let Err(error) = generate(Path::new(&self.directory)) {
            panic!(
                "cannot generate the messages of the raft crate: {error}. kvorum's protobuf-build \
                 is for raft-proto only: if another crate uses it, remove it from [patch.crates-io]"
            );
        }
    }
}

fn generate(directory: &Path) -> Result<(), Box<dyn Error>> {
    let output = Path::new(&env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?).join("protos");
    fs::create_dir_all(&output)?;
    Codegen::new()
        .include(directory)
        .input(directory.join("eraftpb.proto"))
        .out_dir(&output)
        .run()?;
    let file = output.join("eraftpb.rs");
    let code: String = fs::read_to_string(&file)?.lines().map(refuse_unknown_enum).collect();
    fs::write(file, code)?;
    Ok(fs::write(output.join("mod.rs"), "pub mod eraftpb;\n")?)
}

/// Returns a line of the generated code. If it reads an enum, an unknown number becomes an error.
fn refuse_unknown_enum(line: &str) -> String {
    match line.split_once(READ_ENUM).and_then(|(_, arguments)| arguments.split_once(',')) {
        Some((field, _)) => format!(
            "if wire_type != ::protobuf::wire_format::WireTypeVarint {{ \
             return Err(::protobuf::rt::unexpected_wire_type(wire_type)); }} \
             {field} = is.read_enum()?;\n"
        ),
        None => format!("{line}\n"),
    }
}
