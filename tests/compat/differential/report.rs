//! What a person gets to read about a mismatch: both answers, where they part, the operations before,
//! and how to run the seed again.

use std::collections::{BTreeSet, VecDeque};

use serde_json::Value;

use crate::differential::lockstep::{Mismatch, Pair};

/// Operations shown that led to a mismatch.
const OPS_SHOWN: usize = 12;

/// A run, as far as a report needs it.
pub(crate) struct Report {
    /// The filter that selects the test.
    test: &'static str,
    seed: u64,
    ops: usize,
    done: usize,
    recent: VecDeque<String>,
}

impl Report {
    /// A run that begins.
    pub(crate) fn new(test: &'static str, seed: u64, ops: usize) -> Report {
        Report { test, seed, ops, done: 0, recent: VecDeque::new() }
    }

    /// Remembers an operation that both answered equally.
    pub(crate) fn done(&mut self, operation: String) {
        self.done += 1;
        if self.recent.len() == OPS_SHOWN {
            self.recent.pop_front();
        }
        self.recent.push_back(operation);
    }

    /// The report of a mismatch.
    pub(crate) fn of(&self, mismatch: Mismatch) -> String {
        let Report { test, seed, ops, done, recent } = self;
        let before: Vec<String> = recent.iter().map(|op| format!("    {op}\n")).collect();
        format!(
            "seed {seed}, operation {done}: {}\n  first difference: {}\n  left:  {}\n  right: {}\n  before:\n{}  again:  \
             KVORUM_SEEDS={seed}..{} KVORUM_DIFF_OPS={ops} just test-etcd {test}",
            mismatch.operation,
            first_difference(&mismatch.left, &mismatch.right, ""),
            readable(mismatch.left),
            readable(mismatch.right),
            before.concat(),
            seed + 1
        )
    }

    /// The same, with the end of the log of a server that has ended.
    pub(crate) fn with_last_words(&self, mismatch: Mismatch, pair: &mut Pair) -> String {
        let words = [&mut pair.left, &mut pair.right].map(|side| side.server.last_words());
        let parts = [Some(self.of(mismatch))].into_iter().chain(words);
        parts.flatten().collect::<Vec<_>>().join("\n")
    }
}

/// Where two answers part.
fn first_difference(left: &Value, right: &Value, path: &str) -> String {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => {
            let names: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
            let differs = names.into_iter().find(|name| left.get(*name) != right.get(*name));
            differs.map_or_else(String::new, |name| {
                let [left, right] =
                    [left, right].map(|side| side.get(name).unwrap_or(&Value::Null));
                first_difference(left, right, &format!("{path}/{name}"))
            })
        }
        (Value::Array(left), Value::Array(right)) => {
            let index = left.iter().zip(right).take_while(|(left, right)| left == right).count();
            let [left, right] = [left, right].map(|side| side.get(index).unwrap_or(&Value::Null));
            first_difference(left, right, &format!("{path}/{index}"))
        }
        _ => format!("{path}: {left} against {right}"),
    }
}

/// `value` with keys and values as text instead of base64.
pub(crate) fn readable(mut value: Value) -> Value {
    make_readable(&mut value);
    value
}

fn make_readable(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Value::String(text)
                        if ["key", "value", "range_end"].contains(&name.as_str()) =>
                    {
                        if let Some(bytes) = from_base64(text) {
                            *text = bytes.escape_ascii().to_string();
                        }
                    }
                    field => make_readable(field),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(make_readable),
        _ => {}
    }
}

/// The bytes that JSON shows as `text`.
pub(crate) fn from_base64(text: &str) -> Option<Vec<u8>> {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut bytes = Vec::new();
    let (mut bits, mut count) = (0_u32, 0);
    for digit in text.trim_end_matches('=').bytes() {
        let digit = alphabet.iter().position(|known| *known == digit)?;
        bits = (bits << 6) | digit as u32;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
            bits &= (1 << count) - 1;
        }
    }
    Some(bytes)
}
