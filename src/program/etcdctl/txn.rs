//! `txn`: reads comparisons and requests from standard input, and sends them as one transaction.
//!
//! An empty line ends each of the three parts: the comparisons, the requests if all of them hold,
//! and the requests if not.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::sync::mpsc;
use std::time::Duration;

use kvorum::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::response_op::Response;
use kvorum::pb::etcdserverpb::{Compare, RequestOp, ResponseOp, TxnRequest, TxnResponse};
use kvorum_member::os::input::{DATA_BYTES_MAX, read_line};
use kvorum_member::pb::rpc;
use prost::Message as _;

use super::json::Json;
use super::notation::{int, quote, split, unquote};
use super::output::{Reply, write};
use super::text::Text;
use super::{Call, EXIT_INVALID_INPUT, Failure, bad_arguments, fields, kv};
use crate::program::cli::line::{Mistake, parse_flags};

/// Limit of the lines in each of the three parts. A server accepts 128 by default.
const PART_LINES_MAX: usize = 250_000;

const FORM: &str = "Nothing was sent. Write the comparisons, an empty line, the requests for success, an \
                    empty line, and the requests for failure; each line needs its line end";
/// How long the command waits for the end of its input, after the transaction.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// The input is invalid.
fn invalid(message: impl ToString) -> Failure {
    Failure::with_code(message, EXIT_INVALID_INPUT)
}

pub(super) fn txn(call: &Call, is_interactive: bool) -> Result<(), Failure> {
    if !call.arguments.positional.is_empty() {
        return Err(bad_arguments("txn command does not accept argument"));
    }
    let ask = |what: &str| if is_interactive { write(format!("{what}\n")) } else { Ok(()) };
    let client = call.connect()?;
    let is_script = !io::stdin().is_terminal();
    let is_dialogue = is_interactive || !is_script;
    ask("compares:")?;
    let compare = lines(compare, is_dialogue, false)?;
    ask("success requests (get, put, del):")?;
    let success = lines(request, is_dialogue, false)?;
    ask("failure requests (get, put, del):")?;
    let failure = lines(request, is_dialogue, is_script)?;
    if is_script && has_more_text() {
        return Err(invalid(format!("the text continues after the transaction. {FORM}")));
    }
    let request = TxnRequest { compare, success, failure };
    let response = client.call(rpc::TXN, request)?;
    call.print(&response)
}

/// Reads lines up to an empty one. In a dialogue, a wrong line fails at once. With `may_end`, the input can end instead.
fn lines<T>(
    parse: fn(&str) -> Result<T, Failure>,
    is_dialogue: bool,
    may_end: bool,
) -> Result<Vec<T>, Failure> {
    let mut lines = Vec::new();
    let mut bytes = 0;
    // Parsing takes far longer than reading, so it waits until the size is known to be within the limits.
    let is_complete = loop {
        let line = read_line(io::stdin().lock(), DATA_BYTES_MAX).map_err(invalid)?;
        bytes += line.len() as u64;
        if lines.len() > PART_LINES_MAX || bytes > DATA_BYTES_MAX {
            return Err(invalid(format!(
                "a part of the transaction has more than {PART_LINES_MAX} lines or {DATA_BYTES_MAX} \
                 bytes; split the transaction"
            )));
        }
        if !line.ends_with('\n') {
            break may_end && line.is_empty();
        }
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            break true;
        }
        if is_dialogue {
            parse(line)?;
        }
        lines.push(line.to_owned());
    };
    let parsed = lines.iter().map(|line| parse(line)).collect::<Result<_, _>>()?;
    // An input that was cut off must not run in part.
    if !is_complete {
        return Err(invalid(format!("EOF: the transaction is incomplete. {FORM}")));
    }
    Ok(parsed)
}

/// Whether more than empty lines follow. A program may keep the pipe open until it has the result.
fn has_more_text() -> bool {
    let (sender, found) = mpsc::channel();
    std::thread::spawn(move || {
        sender.send(
            io::stdin()
                .lock()
                .bytes()
                .map_while(Result::ok)
                .any(|byte| !byte.is_ascii_whitespace()),
        )
    });
    found.recv_timeout(END_TIMEOUT).unwrap_or(false)
}

/// Parses a comparison such as `mod("key") > "0"`.
fn compare(line: &str) -> Result<Compare, Failure> {
    let malformed = || invalid(format!("malformed comparison: {line}"));
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let (key, rest) = unquote(rest.trim_start()).ok_or_else(|| scanned(line, target, "", ""))?;
    let key_text = String::from_utf8_lossy(&key).into_owned();
    let rest = rest.strip_prefix(')').ok_or_else(|| scanned(line, target, &key_text, ""))?;
    let rest = rest.trim_start();
    let end = rest.find(|symbol| !"!=<>".contains(symbol)).unwrap_or(rest.len());
    let (written, rest) = rest.split_at(end);
    let value = unquote(rest.trim_start());
    let (value, rest) = value.ok_or_else(|| scanned(line, target, &key_text, written))?;
    if !rest.is_empty() {
        return Err(invalid(format!(
            "malformed comparison: {line} (write each comparison on its own line)"
        )));
    }
    let result = match written {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(invalid(format!("malformed comparison: {line} (use =, !=, < or >)"))),
    };
    let number = || {
        let value = int(&String::from_utf8_lossy(&value), 10);
        value.map_err(|_| invalid(format!("invalid txn compare request: {line}")))
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number()?)),
        _ => {
            let why = format!("unknown target {target}");
            return Err(invalid(format!("malformed comparison: {line} ({why})")));
        }
    };
    Ok(Compare {
        key: key.into(),
        range_end: Default::default(),
        result: result.into(),
        target: target.into(),
        target_union: Some(union),
    })
}

/// The comparison ends early. The text shows what was read of it, as in etcdctl.
fn scanned(line: &str, target: &str, key: &str, result: &str) -> Failure {
    let key = quote(key.as_bytes());
    invalid(format!("malformed comparison: {line}; got {target}({key}) {result} \"\""))
}

/// Parses a request such as `put key value`.
fn request(line: &str) -> Result<RequestOp, Failure> {
    let unknown = || invalid(format!("invalid txn request: {line}"));
    let mut words = split(line)
        .ok_or_else(|| invalid(format!("invalid txn request: {line} (check its quotes)")))?
        .into_iter();
    let name = words.next().unwrap_or_default();
    if words.len() == 0 {
        return Err(invalid(format!("invalid txn compare request: {line}")));
    }
    let words = words.map(OsString::from_vec).collect();
    let refused = |mistake| match mistake {
        Mistake::Value(_, failure) => *failure,
        _ => unknown(),
    };
    let request = match name.as_slice() {
        b"get" => {
            let (flags, arguments) = parse_flags("get", words).map_err(refused)?;
            Request::RequestRange(kv::get_request(&flags, &arguments)?)
        }
        b"put" => {
            let (flags, arguments) = parse_flags("put", words).map_err(refused)?;
            Request::RequestPut(kv::put_request(&flags, &arguments, || Ok(Vec::new()))?)
        }
        b"del" => {
            let (flags, arguments) = parse_flags("del", words).map_err(refused)?;
            Request::RequestDeleteRange(kv::del_request(&flags, &arguments)?)
        }
        _ => return Err(unknown()),
    };
    Ok(RequestOp { request: Some(request) })
}

impl Reply for TxnResponse {
    fn simple(&self, text: &mut Text) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for ResponseOp { response } in &self.responses {
            text.line("");
            match response {
                Some(Response::ResponseRange(range)) => range.simple(text),
                Some(Response::ResponsePut(put)) => put.simple(text),
                Some(Response::ResponseDeleteRange(delete)) => delete.simple(text),
                // The requests have no nested transactions.
                Some(Response::ResponseTxn(_)) | None => {}
            }
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        fields::field(text, "Succeeded", self.succeeded);
        self.responses.iter().try_for_each(|ResponseOp { response }| match response {
            Some(Response::ResponseRange(range)) => range.fields(text),
            Some(Response::ResponsePut(put)) => put.fields(text),
            Some(Response::ResponseDeleteRange(delete)) => delete.fields(text),
            Some(Response::ResponseTxn(_)) | None => Some(()),
        })
    }

    fn json(&self, json: &Json) -> String {
        json.message("TxnResponse", self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_those_of_etcdctl() {
        let parsed = compare(r#"val("a b") != "x""#).unwrap();
        assert_eq!((&parsed.key[..], parsed.result()), (&b"a b"[..], CompareResult::NotEqual));
        assert_eq!(parsed.target_union, Some(TargetUnion::Value("x".into())));
        let lease = compare(r#"lease("a") = "12""#).unwrap();
        assert_eq!(lease.target_union, Some(TargetUnion::Lease(12)));
        for (line, error) in [
            ("nonsense", "malformed comparison: nonsense"),
            (r#"mod("a") > 0"#, r#"malformed comparison: mod("a") > 0; got mod("a") > """#),
            (r#"mod("a") > "x""#, r#"invalid txn compare request: mod("a") > "x""#),
            (r#"x("a") > "1""#, r#"malformed comparison: x("a") > "1" (unknown target x)"#),
        ] {
            let failure = compare(line).unwrap_err();
            assert_eq!((failure.message.as_str(), failure.exit_code), (error, EXIT_INVALID_INPUT));
        }
    }

    #[test]
    fn requests_have_the_flags_of_their_commands() {
        let Some(Request::RequestRange(get)) = request("get a --prefix --rev=3").unwrap().request
        else {
            panic!("it is a get");
        };
        assert_eq!((&get.range_end[..], get.revision), (&b"b"[..], 3));
        let Some(Request::RequestPut(put)) = request(r#"put a "\xff 1""#).unwrap().request else {
            panic!("it is a put");
        };
        assert_eq!(&put.value[..], b"\xff 1");
        for line in ["put", "watch a", "get a --bogus", "get a -h", r#"put a "\q""#] {
            assert_eq!(request(line).unwrap_err().exit_code, EXIT_INVALID_INPUT, "{line}");
        }
    }
}
