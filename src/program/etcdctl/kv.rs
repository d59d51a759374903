//! `get`, `put`, `del` and `compaction`.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use kvorum::client::prefix_range;
use kvorum::internal::os::input::{DATA_BYTES_MAX, read_all};
use kvorum::internal::remote::RANGE;
use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse,
};
use kvorum::pb::mvccpb::KeyValue;
use prost::Message as _;

use super::json::Json;
use super::notation::{int, quote};
use super::output::{Format, Reply, unsupported, write};
use super::text::Text;
use super::words::are_empty;
use super::{Arguments, Call, Client, Command, Failure, Flag, bad_arguments, fields, simple};
use crate::program::cli::arguments::{string, switch};

/// Time to interrupt a `del` of a range without `--range`.
const DELETE_PAUSE: Duration = Duration::from_secs(2);

/// A range end that means no upper limit.
const NO_END: Bytes = Bytes::from_static(b"\0");

pub(super) const GET_FLAGS: &[Flag] = &[
    string(
        "consistency",
        "l",
        "l reads the latest state; s reads the member's copy, which may be older",
    ),
    string("order", "", "Direction of the sort: ASCEND, or DESCEND for the largest first"),
    string("sort-by", "", "Field that decides the order: KEY, VALUE, VERSION, CREATE or MODIFY"),
    string("limit", "0", "Return at most this many keys; 0 means all"),
    switch("prefix", "Read all keys that begin with <key>"),
    switch("from-key", "Read <key> and all keys that sort after it"),
    string("rev", "0", "Read the state at this revision; 0 means the latest"),
    switch("keys-only", "Leave out the values"),
    switch("count-only", "Print how many keys match; needs -w fields"),
    switch("print-value-only", "Leave out the keys; needs -w simple"),
    string("min-create-rev", "0", "Skip keys created before this revision"),
    string("max-create-rev", "0", "Skip keys created after this revision; 0 skips none"),
    string("min-mod-rev", "0", "Skip keys last changed before this revision"),
    string("max-mod-rev", "0", "Skip keys last changed after this revision; 0 skips none"),
    switch("stream", "Receive the result in several messages"),
];

pub(super) const PUT_FLAGS: &[Flag] = &[
    string("lease", "0", "Delete the key when the lease with this hexadecimal ID ends"),
    switch("prev-kv", "Print the previous value"),
    switch("ignore-value", "Leave the value as it is; the key must exist"),
    switch("ignore-lease", "Leave the lease as it is; the key must exist"),
];

pub(super) const DEL_FLAGS: &[Flag] = &[
    switch("prefix", "Remove all keys that begin with <key>"),
    switch("prev-kv", "Also print what was deleted"),
    switch("from-key", "Remove <key> and all keys that sort after it"),
    switch("range", "Confirm that [range_end] is meant, and skip the pause of 2 seconds"),
];

pub(super) const COMMANDS: &[Command] = &[
    Command {
        words: "get",
        arguments: "[options] <key> [range_end]",
        help: "Prints keys with their values",
        flags: GET_FLAGS,
        run: get,
    },
    Command {
        words: "put",
        arguments: "[options] <key> <value> (<value> can also be given from stdin)",
        help: "Sets the value of a key",
        flags: PUT_FLAGS,
        run: put,
    },
    Command {
        words: "del",
        arguments: "[options] <key> [range_end]",
        help: "Deletes keys and prints how many there were",
        flags: DEL_FLAGS,
        run: del,
    },
    Command {
        words: "compaction",
        arguments: "[options] <revision>",
        help: "Discards old values, so that earlier revisions cannot be read",
        flags: &[switch("physical", "Answer only when the server has finished the compaction")],
        run: compaction,
    },
];

fn get(call: &Call) -> Result<(), Failure> {
    let arguments = &call.arguments;
    let request = get_request(arguments)?;
    let client = call.connect()?;
    let response = match arguments.is_set("stream") {
        true => client.block_on(get_stream(&client, request))?,
        false => client.call(RANGE, request)?,
    };
    if arguments.is_set("count-only") && call.output.format != Format::Fields {
        return Err(bad_arguments("--count-only is only for `--write-out=fields`"));
    }
    if arguments.is_set("print-value-only") && call.output.format != Format::Simple {
        return Err(bad_arguments("print-value-only is only for `--write-out=simple`"));
    }
    call.print(&response)
}

/// Collects the parts of a response.
async fn get_stream(client: &Client, request: RangeRequest) -> Result<RangeResponse, Failure> {
    let method = "/etcdserverpb.KV/RangeStream";
    let mut parts = client.download::<_, RangeStreamResponse>(method, request).await?;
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
pub(super) fn get_request(arguments: &Arguments) -> Result<RangeRequest, Failure> {
    let (keys_only, count_only) = (arguments.is_set("keys-only"), arguments.is_set("count-only"));
    let (key, range_end) = match arguments.positional.as_slice() {
        [] => {
            return Err(bad_arguments(
                "get command needs one argument as key and an optional argument as range_end",
            ));
        }
        [_, _, rest @ ..] if !are_empty(rest) => return Err(too_many("get")),
        [key, rest @ ..] => selected(arguments, key, rest.first())?,
    };
    if keys_only && count_only {
        return Err(bad_arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let consistency = arguments.get("consistency");
    if !["l", "s"].contains(&consistency) {
        return Err(unsupported(&format!("unknown consistency flag {consistency:?}")));
    }
    let order = match arguments.get("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(unsupported(&format!("bad sort order {}", arguments.get("order")))),
    };
    let target = match arguments.get("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(unsupported(&format!("bad sort target {}", arguments.get("sort-by")))),
    };
    // Keys are sorted anyway. With an order the server would read all before it applies the limit.
    let is_sorted = target == SortTarget::Key && order == SortOrder::Ascend;
    let order = if is_sorted { SortOrder::None } else { order };
    let revision = |name: &str| arguments.int(name).map(|revision| revision.max(0));
    let between = |least: &str, most: &str, names: [&str; 2]| {
        let (least, most) = (revision(least)?, revision(most)?);
        if most > 0 && least > most {
            let [least_name, most_name] = names;
            return Err(unsupported(&format!("{least_name}(={least}) > {most_name}(={most})")));
        }
        Ok((least, most))
    };
    let (min_create_revision, max_create_revision) =
        between("min-create-rev", "max-create-rev", ["getMinCreateRev", "getMaxCreateRev"])?;
    let (min_mod_revision, max_mod_revision) =
        between("min-mod-rev", "max-mod-rev", ["getMinModRev", "getMaxModRev"])?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: arguments.int("limit")?,
        revision: revision("rev")?,
        sort_order: order.into(),
        sort_target: target.into(),
        serializable: consistency == "s",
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
    arguments: &Arguments,
    key: &OsString,
    range_end: Option<&OsString>,
) -> Result<(Bytes, Bytes), Failure> {
    let (prefix, from_key) = (arguments.is_set("prefix"), arguments.is_set("from-key"));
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

fn put(call: &Call) -> Result<(), Failure> {
    let request = put_request(&call.arguments, || {
        read_all(io::stdin().lock(), DATA_BYTES_MAX).map_err(|error| {
            bad_arguments(format!("cannot read the value from stdin: {error}; check the input"))
        })
    })?;
    let response: PutResponse = call.connect()?.call("/etcdserverpb.KV/Put", request)?;
    call.print(&response)
}

/// Returns the request of a `put` with these arguments. `read` reads a value that is not among them.
pub(super) fn put_request(
    arguments: &Arguments,
    read: impl FnOnce() -> Result<Vec<u8>, Failure>,
) -> Result<PutRequest, Failure> {
    let missing =
        || bad_arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let ignore_value = arguments.is_set("ignore-value");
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
    let lease = int(arguments.get("lease"), 16);
    let lease = lease
        .map_err(|error| bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex")))?;
    Ok(PutRequest {
        key: bytes(key),
        value,
        lease,
        prev_kv: arguments.is_set("prev-kv"),
        ignore_value,
        ignore_lease: arguments.is_set("ignore-lease"),
    })
}

fn del(call: &Call) -> Result<(), Failure> {
    let request = del_request(&call.arguments)?;
    let client = call.connect()?;
    let response: DeleteRangeResponse = client.call("/etcdserverpb.KV/DeleteRange", request)?;
    call.print(&response)
}

/// Returns the request of a `del` with these arguments. Waits if it deletes a range, so that the
/// user can interrupt it.
pub(super) fn del_request(arguments: &Arguments) -> Result<DeleteRangeRequest, Failure> {
    let (key, range_end) = match arguments.positional.as_slice() {
        [key] => selected(arguments, key, None)?,
        [key, range_end] => selected(arguments, key, Some(range_end))?,
        _ => {
            return Err(bad_arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    if arguments.positional.len() == 2 && !arguments.is_set("range") {
        let _ = writeln!(
            io::stderr(),
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within \
             next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
            quote(&key),
            quote(&range_end)
        );
        sleep(DELETE_PAUSE);
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: arguments.is_set("prev-kv") })
}

fn compaction(call: &Call) -> Result<(), Failure> {
    let [revision] = call.arguments.positional.as_slice() else {
        return Err(bad_arguments("compaction command needs 1 argument"));
    };
    let revision = int(&revision.to_string_lossy(), 10).map_err(Failure::new)?;
    let physical = call.arguments.is_set("physical");
    let request = CompactionRequest { revision, physical };
    let _: CompactionResponse = call.connect()?.call("/etcdserverpb.KV/Compact", request)?;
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
