//! `get`, `put`, `del` and `compaction`.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kvorum::client::prefix_range;
use kvorum::config::parse_int;
use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum_member::os::input::{DATA_BYTES_MAX, read_all};
use kvorum_member::pb::rpc;
use prost::Message as _;

use super::json::Json;
use super::notation::{int, quote};
use super::output::{Format, Output, Reply, unsupported, write};
use super::text::Text;
use super::words::are_empty;
use super::{Arguments, Call, Client, Failure, bad_arguments, fields, simple};
use crate::program::cli::arguments::Choice;

/// Time to interrupt a `del` of a range without `--range`.
const DELETE_PAUSE: Duration = Duration::from_secs(2);

/// A range end that means no upper limit.
const NO_END: Bytes = Bytes::from_static(b"\0");

/// A flag of the commands that read.
#[derive(Args)]
pub(super) struct Consistency {
    /// l reads the latest state; s reads the member's copy, which may be older
    #[arg(long, value_name = "MODE")]
    #[arg(default_value = "l", value_parser = Choice(&["l", "s"], consistency))]
    consistency: Read,
}

#[derive(Clone, Copy, PartialEq)]
enum Read {
    Linearizable,
    Serializable,
}

#[derive(Args)]
pub(super) struct Get {
    #[command(flatten)]
    consistency: Consistency,
    /// Direction of the sort
    #[arg(long, value_parser = Choice(&["ASCEND", "DESCEND"], order))]
    order: Option<SortOrder>,
    /// Field that decides the order
    #[arg(long, value_name = "FIELD")]
    #[arg(value_parser = Choice(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"], target))]
    sort_by: Option<SortTarget>,
    /// Return at most this many keys; 0 means all
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    limit: i64,
    /// Read all keys that begin with the key
    #[arg(long)]
    prefix: bool,
    /// Read the key and all keys that sort after it
    #[arg(long)]
    from_key: bool,
    /// Read the state at this revision; 0 means the latest
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    rev: i64,
    /// Leave out the values
    #[arg(long)]
    keys_only: bool,
    /// Print how many keys match; needs -w fields
    #[arg(long)]
    count_only: bool,
    /// Leave out the keys; needs -w simple
    #[arg(long)]
    print_value_only: bool,
    /// Skip keys created before this revision
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    min_create_rev: i64,
    /// Skip keys created after this revision; 0 skips none
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    max_create_rev: i64,
    /// Skip keys last changed before this revision
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    min_mod_rev: i64,
    /// Skip keys last changed after this revision; 0 skips none
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    max_mod_rev: i64,
    /// Receive the result in several messages
    #[arg(long)]
    stream: bool,
}

#[derive(Args)]
pub(super) struct Put {
    /// Delete the key when the lease with this hexadecimal ID expires or is revoked
    #[arg(long, value_name = "ID", default_value = "0", value_parser = lease)]
    lease: i64,
    /// Print the previous value
    #[arg(long)]
    prev_kv: bool,
    /// Leave the value as it is; the key must exist
    #[arg(long)]
    ignore_value: bool,
    /// Leave the lease as it is; the key must exist
    #[arg(long)]
    ignore_lease: bool,
}

#[derive(Args)]
pub(super) struct Del {
    /// Remove all keys that begin with the key
    #[arg(long)]
    prefix: bool,
    /// Also print what was deleted
    #[arg(long)]
    prev_kv: bool,
    /// Remove the key and all keys that sort after it
    #[arg(long)]
    from_key: bool,
    /// Confirm that the range end is meant, and skip the pause of 2 seconds
    #[arg(long)]
    range: bool,
}

impl Consistency {
    pub(super) fn is_linearizable(&self) -> bool {
        self.consistency == Read::Linearizable
    }

    /// A serializable read also works on a member without a leader.
    pub(super) fn connect(&self, call: &Call) -> Result<Client, Failure> {
        let mut client = call.connect()?;
        client.settings.needs_leader = self.is_linearizable();
        Ok(client)
    }
}

fn consistency(written: &str) -> Result<Read, Failure> {
    match written {
        "l" => Ok(Read::Linearizable),
        "s" => Ok(Read::Serializable),
        _ => Err(unsupported(&format!("unknown consistency flag {written:?}"))),
    }
}

fn order(written: &str) -> Result<SortOrder, Failure> {
    match written.to_uppercase().as_str() {
        "" => Ok(SortOrder::None),
        "ASCEND" => Ok(SortOrder::Ascend),
        "DESCEND" => Ok(SortOrder::Descend),
        _ => Err(unsupported(&format!("bad sort order {written}"))),
    }
}

fn target(written: &str) -> Result<SortTarget, Failure> {
    match written.to_uppercase().as_str() {
        "" | "KEY" => Ok(SortTarget::Key),
        "CREATE" => Ok(SortTarget::Create),
        "MODIFY" => Ok(SortTarget::Mod),
        "VALUE" => Ok(SortTarget::Value),
        "VERSION" => Ok(SortTarget::Version),
        _ => Err(unsupported(&format!("bad sort target {written}"))),
    }
}

fn lease(written: &str) -> Result<i64, Failure> {
    int(written, 16)
        .map_err(|error| bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex")))
}

pub(super) fn get(call: &Call, flags: &Get) -> Result<(), Failure> {
    let request = get_request(flags, &call.arguments)?;
    let client = flags.consistency.connect(call)?;
    let response = match flags.stream {
        true => client.block_on(get_stream(&client, request))?,
        false => client.call(rpc::RANGE, request)?,
    };
    if flags.count_only && call.output.format != Format::Fields {
        return Err(bad_arguments("--count-only is only for `--write-out=fields`"));
    }
    if flags.print_value_only && call.output.format != Format::Simple {
        return Err(bad_arguments("print-value-only is only for `--write-out=simple`"));
    }
    write(Output { is_value_only: flags.print_value_only, ..call.output }.render(&response)?)
}

/// Collects the parts of a response.
async fn get_stream(client: &Client, request: RangeRequest) -> Result<RangeResponse, Failure> {
    let mut parts = client.download::<_, RangeStreamResponse>(rpc::RANGE_STREAM, request).await?;
    let mut whole = RangeResponse::default();
    let failed = |status| super::client::failure("the server", &status);
    while let Some(part) = parts.message().await.map_err(failed)? {
        if let Some(part) = part.range_response {
            whole.merge(part.encode_to_vec().as_slice()).map_err(Failure::new)?;
        }
    }
    Ok(whole)
}

/// Returns the request of a `get` with these arguments.
pub(super) fn get_request(flags: &Get, arguments: &Arguments) -> Result<RangeRequest, Failure> {
    let (keys_only, count_only) = (flags.keys_only, flags.count_only);
    let (key, range_end) = match arguments.positional.as_slice() {
        [] => {
            return Err(bad_arguments(
                "get command needs one argument as key and an optional argument as range_end",
            ));
        }
        [_, _, rest @ ..] if !are_empty(rest) => return Err(too_many("get")),
        [key, rest @ ..] => selected((flags.prefix, flags.from_key), key, rest.first())?,
    };
    if keys_only && count_only {
        return Err(bad_arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let order = flags.order.unwrap_or(SortOrder::None);
    let target = flags.sort_by.unwrap_or(SortTarget::Key);
    // Keys are sorted anyway. With an order the server would read all before it applies the limit.
    let is_sorted = target == SortTarget::Key && order == SortOrder::Ascend;
    let order = if is_sorted { SortOrder::None } else { order };
    let between = |least: i64, most: i64, names: [&str; 2]| {
        let (least, most) = (least.max(0), most.max(0));
        if most > 0 && least > most {
            let [least_name, most_name] = names;
            return Err(unsupported(&format!("{least_name}(={least}) > {most_name}(={most})")));
        }
        Ok((least, most))
    };
    let (min_create_revision, max_create_revision) = between(
        flags.min_create_rev,
        flags.max_create_rev,
        ["getMinCreateRev", "getMaxCreateRev"],
    )?;
    let (min_mod_revision, max_mod_revision) =
        between(flags.min_mod_rev, flags.max_mod_rev, ["getMinModRev", "getMaxModRev"])?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.limit,
        revision: flags.rev.max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable: !flags.consistency.is_linearizable(),
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Returns the key and the range end that the arguments and `--prefix` or `--from-key` select.
fn selected(
    (prefix, from_key): (bool, bool),
    key: &OsString,
    range_end: Option<&OsString>,
) -> Result<(Bytes, Bytes), Failure> {
    if prefix && from_key {
        return Err(bad_arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let key = bytes(key);
    Ok(match range_end {
        Some(_) if prefix || from_key => {
            return Err(bad_arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        Some(range_end) => (key, bytes(range_end)),
        None if prefix => prefix_range(key),
        None if from_key && key.is_empty() => (NO_END, NO_END),
        None if from_key => (key, NO_END),
        None => (key, Bytes::new()),
    })
}

/// The original ignores further arguments, and so stores only the first word of a value.
fn too_many(command: &str) -> Failure {
    bad_arguments(format!(
        "{command} command has more than 2 arguments: put a key or a value with spaces in quotes"
    ))
}

/// Returns an argument as it was written.
pub(super) fn bytes(argument: &OsString) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}

pub(super) fn put(call: &Call, flags: &Put) -> Result<(), Failure> {
    let request = put_request(flags, &call.arguments, || {
        read_all(io::stdin().lock(), DATA_BYTES_MAX).map_err(|error| {
            bad_arguments(format!("cannot read the value from stdin: {error}; check the input"))
        })
    })?;
    let response = call.connect()?.call(rpc::PUT, request)?;
    call.print(&response)
}

/// Returns the request of a `put` with these arguments. `read` reads a value that is not among them.
pub(super) fn put_request(
    flags: &Put,
    arguments: &Arguments,
    read: impl FnOnce() -> Result<Vec<u8>, Failure>,
) -> Result<PutRequest, Failure> {
    let missing =
        || bad_arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let ignore_value = flags.ignore_value;
    let (key, value) = match arguments.positional.as_slice() {
        [] => return Err(missing()),
        [_, _, ..] if ignore_value => {
            return Err(bad_arguments(
                "put command needs only 1 argument when 'ignore-value' is set",
            ));
        }
        [key] if ignore_value => (key, Bytes::new()),
        [key] => {
            let value = read()?;
            if value.is_empty() {
                return Err(missing());
            }
            (key, value.into())
        }
        [key, value, rest @ ..] if are_empty(rest) => (key, bytes(value)),
        _ => return Err(too_many("put")),
    };
    Ok(PutRequest {
        key: bytes(key),
        value,
        lease: flags.lease,
        prev_kv: flags.prev_kv,
        ignore_value,
        ignore_lease: flags.ignore_lease,
    })
}

pub(super) fn del(call: &Call, flags: &Del) -> Result<(), Failure> {
    let request = del_request(flags, &call.arguments)?;
    let client = call.connect()?;
    let response = client.call(rpc::DELETE_RANGE, request)?;
    call.print(&response)
}

/// Returns the request of a `del` with these arguments. Waits if it deletes a range, so that the
/// user can interrupt it.
pub(super) fn del_request(
    flags: &Del,
    arguments: &Arguments,
) -> Result<DeleteRangeRequest, Failure> {
    let (key, range_end) = match arguments.positional.as_slice() {
        [key] => selected((flags.prefix, flags.from_key), key, None)?,
        [key, range_end] => selected((flags.prefix, flags.from_key), key, Some(range_end))?,
        _ => {
            return Err(bad_arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    if arguments.positional.len() == 2 && !flags.range {
        let _ = writeln!(
            io::stderr(),
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within \
             next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
            quote(&key),
            quote(&range_end)
        );
        sleep(DELETE_PAUSE);
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.prev_kv })
}

pub(super) fn compaction(call: &Call, physical: bool) -> Result<(), Failure> {
    let [revision] = call.arguments.positional.as_slice() else {
        return Err(bad_arguments("compaction command needs 1 argument"));
    };
    let revision = int(&revision.to_string_lossy(), 10).map_err(Failure::new)?;
    let request = CompactionRequest { revision, physical };
    call.connect()?.call(rpc::COMPACT, request)?;
    write(format!("compacted revision {revision}\n"))
}

/// Decodes a key with its value, as responses contain it. Empty bytes mean that there is none.
pub(super) fn key_value(record: &Bytes) -> Option<KeyValue> {
    if record.is_empty() { None } else { KeyValue::decode(record.clone()).ok() }
}

impl Reply for RangeResponse {
    fn simple(&self, text: &mut Text) {
        self.kvs.iter().filter_map(key_value).for_each(|kv| simple::key_value(text, &kv));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        self.kvs.iter().filter_map(key_value).for_each(|kv| fields::key_value(text, "", &kv));
        fields::field(text, "More", self.more);
        fields::field(text, "Count", self.count);
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message("RangeResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Reply for PutResponse {
    fn simple(&self, text: &mut Text) {
        text.line("OK");
        key_value(&self.prev_kv).iter().for_each(|kv| simple::key_value(text, kv));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        key_value(&self.prev_kv).iter().for_each(|kv| fields::key_value(text, "Prev", kv));
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message("PutResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Reply for DeleteRangeResponse {
    fn simple(&self, text: &mut Text) {
        text.line(self.deleted.to_string());
        self.prev_kvs.iter().filter_map(key_value).for_each(|kv| simple::key_value(text, &kv));
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        fields::field(text, "Deleted", self.deleted);
        let deleted = self.prev_kvs.iter().filter_map(key_value);
        deleted.for_each(|kv| fields::key_value(text, "Prev", &kv));
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message("DeleteRangeResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
