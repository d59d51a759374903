//! The tables of `kvorum top`, as text and as JSON.

use std::time::Duration;

use kvorum::pb::etcdserverpb::{Member, StatusResponse};
use kvorum_member::pb::kvorumpb::{KeyUsage, KeysUsage, UsageResponse};
use serde_json::{Map, Value, json};

use crate::program::cli::table::human_bytes;

/// What a member has answered.
pub(super) struct Seen {
    pub(super) member: Member,
    pub(super) status: Result<StatusResponse, String>,
    /// The longest time until it answered.
    pub(super) took: Duration,
    pub(super) usage: Option<UsageResponse>,
}

pub(super) struct Report {
    pub(super) members: Vec<Seen>,
    pub(super) keys: KeysUsage,
    /// The time in which the writes were counted.
    pub(super) interval: Duration,
    /// Whether the server has counted the keys. Otherwise the size of their history is unknown.
    pub(super) is_measured: bool,
    pub(super) limit: usize,
}

/// The title of a column, its name in JSON, and a value.
type Row = Vec<(&'static str, &'static str, Value)>;

impl Report {
    /// The names in JSON, and the rows.
    fn tables(&self) -> [(&'static str, Vec<Row>); 5] {
        let KeysUsage { total, prefixes, largest, most_written } = &self.keys;
        let keys = |title, name, rows: &mut dyn Iterator<Item = &KeyUsage>| {
            rows.map(|row| self.key_row(title, name, row)).collect()
        };
        [
            ("members", self.members.iter().map(|seen| self.member_row(seen)).collect()),
            ("prefixes", keys("PREFIX", "prefix", &mut total.iter().chain(prefixes))),
            ("largest_keys", keys("LARGEST KEYS", "key", &mut largest.iter())),
            ("most_written_keys", keys("MOST WRITTEN KEYS", "key", &mut most_written.iter())),
            ("clients", self.client_rows()),
        ]
    }

    fn member_row(&self, Seen { member, status, took, usage }: &Seen) -> Row {
        let statuses = self.members.iter().filter_map(|seen| seen.status.as_ref().ok());
        let last = statuses.map(|status| status.raft_index).max().unwrap_or_default();
        let mut followers =
            self.members.iter().flat_map(|seen| &seen.usage).flat_map(|usage| &usage.followers);
        let lag = followers.find(|follower| follower.member_id == member.id);
        // Without writes, a member that is down is not behind.
        let lag = lag.filter(|lag| status.is_ok() || lag.entries > 0);
        let (role, errors) = match status {
            Err(error) => ("unknown", error.clone()),
            Ok(status) if status.leader == member.id => ("leader", errors_of(status)),
            Ok(status) if status.is_learner => ("learner", errors_of(status)),
            Ok(status) => ("follower", errors_of(status)),
        };
        let status = status.as_ref().ok();
        let behind = status.map(|status| last.saturating_sub(status.raft_applied_index));
        vec![
            ("MEMBER", "name", json!(shown(member.name.as_bytes()))),
            ("ID", "id", json!(format!("{:x}", member.id))),
            ("ROLE", "role", json!(role)),
            ("BEHIND", "lag_entries", json!(lag.map(|lag| lag.entries).max(behind))),
            ("LAG", "lag_ms", json!(lag.map(|lag| (lag.seconds * 1e3) as u64))),
            ("ANSWER", "answer_ms", json!(status.map(|_| took.as_millis() as u64))),
            ("IN USE", "in_use_bytes", json!(status.map(|status| status.db_size_in_use))),
            ("DB SIZE", "db_size_bytes", json!(status.map(|status| status.db_size))),
            (
                "QUOTA",
                "quota_bytes",
                json!(status.map(|status| status.db_size_quota).filter(|quota| *quota > 0)),
            ),
            ("DISK", "disk_bytes", json!(usage.as_ref().map(|usage| usage.disk_used_bytes))),
            ("ERRORS", "errors", json!(shown(errors.trim_end().as_bytes()))),
        ]
    }

    fn key_row(&self, title: &'static str, name: &'static str, usage: &KeyUsage) -> Row {
        let mut row = vec![(title, name, json!(shown(&usage.name)))];
        row.extend((name == "prefix").then(|| ("KEYS", "keys", json!(usage.keys))));
        row.extend([
            ("SIZE", "current_bytes", json!(usage.bytes)),
            ("VERSIONS", "versions", json!(usage.versions)),
            ("WITH HISTORY", "stored_bytes", json!(self.is_measured.then_some(usage.stored_bytes))),
            ("WRITES/S", "writes_per_second", rate(usage.writes, self.interval)),
        ]);
        row
    }

    fn client_rows(&self) -> Vec<Row> {
        let usages =
            self.members.iter().filter_map(|seen| Some((&seen.member, seen.usage.as_ref()?)));
        let mut clients: Vec<_> = usages
            .flat_map(|(member, usage)| {
                usage.clients.iter().map(move |client| (client, member, usage))
            })
            .collect();
        clients.sort_by_key(|(client, ..)| {
            std::cmp::Reverse(kvorum_member::engine::tally::load_of(client))
        });
        let rows = clients.into_iter().take(self.limit).map(|(client, member, usage)| {
            let rate = |count| rate(count, Duration::from_millis(usage.interval_ms));
            vec![
                ("CLIENT", "address", json!(shown(client.address.as_bytes()))),
                ("USER", "user", json!(shown(client.user.as_bytes()))),
                ("MEMBER", "member", json!(shown(member.name.as_bytes()))),
                ("PREFIX", "prefix", json!(shown(&client.prefix))),
                ("REQUESTS/S", "requests_per_second", rate(client.requests)),
                ("SENDS/S", "request_bytes_per_second", rate(client.request_bytes)),
                ("RECEIVES/S", "response_bytes_per_second", rate(client.response_bytes)),
            ]
        });
        rows.collect()
    }

    pub(super) fn json(&self) -> Value {
        let object = |row: Row| {
            row.into_iter().map(|(_, name, value)| (name.to_owned(), value)).collect::<Map<_, _>>()
        };
        let tables = self.tables().into_iter();
        tables.map(|(name, rows)| (name, rows.into_iter().map(object).collect::<Value>())).collect()
    }

    /// The tables, within so many columns and lines. The members come first, and the lists share the rest.
    pub(super) fn text(&self, columns: usize, lines: usize) -> String {
        let mut parts: Vec<Vec<String>> =
            self.tables().into_iter().filter_map(|(_, rows)| table(rows, columns)).collect();
        let note = [
            "Only kvorum reports clients, disk space and history, and only to the role root.",
            "VERSIONS counts the puts since a key was created, also compacted ones.",
        ];
        // Removes a row of the longest list, while an empty line separates the parts.
        let room = lines.saturating_sub(if self.is_measured { 0 } else { note.len() + 1 });
        while parts.iter().map(|part| part.len() + 1).sum::<usize>() - 1 > room
            && let Some(longest) =
                parts.iter_mut().skip(1).filter(|part| part.len() > 2).max_by_key(|part| part.len())
        {
            longest.pop();
        }
        parts.extend((!self.is_measured).then(|| note.map(str::to_owned).to_vec()));
        let all = parts.join(&String::new());
        all.iter()
            .take(lines)
            .map(|line| line.chars().take(columns).chain(['\n']).collect::<String>())
            .collect()
    }
}

/// Alarms have their member's ID in decimal, which no other column has.
fn errors_of(status: &StatusResponse) -> String {
    let errors = status.errors.iter().map(|error| {
        let alarm = error.strip_prefix("memberID:").and_then(|rest| rest.split_once(" alarm:"));
        let alarm = alarm.and_then(|(id, name)| Some((id.parse::<u64>().ok()?, name.trim())));
        alarm.map_or_else(|| error.clone(), |(id, name)| format!("alarm {name} of {id:x}"))
    });
    errors.collect::<Vec<_>>().join(", ")
}

fn rate(count: u64, interval: Duration) -> Value {
    json!((count as f64 * 10.0 / interval.as_secs_f64().max(1e-3)).round() / 10.0)
}

/// Text that cannot break a line or control the terminal.
fn shown(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => text.escape_debug().to_string().replace("\\\"", "\"").replace("\\'", "'"),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// The columns that a narrow terminal loses, in this order. Then it loses those at the right.
const SPARE: [&str; 5] = ["QUOTA", "ID", "DB SIZE", "SENDS/S", "USER"];
/// Keys and prefixes keep at least so many characters.
const KEY_CHARS_MIN: usize = 20;

/// The lines of a table that fits into so many columns, if that is possible. `None` without rows.
fn table(mut rows: Vec<Row>, columns: usize) -> Option<Vec<String>> {
    let excess = |rows: &[Row]| {
        Some(lines(rows)?.iter().map(|line| line.chars().count()).max()?.saturating_sub(columns))
    };
    // The errors of members can be long, and get lines of their own.
    let mut errors = Vec::new();
    if excess(&rows)? > 0 {
        for row in &mut rows {
            if let Some((.., Value::String(text))) = row.pop_if(|(title, ..)| *title == "ERRORS")
                && let Some((.., Value::String(name))) = row.first().filter(|_| !text.is_empty())
            {
                errors.push(format!("{name}: {text}"));
            }
        }
    }
    let too_many = excess(&rows)?;
    let keys = rows.iter_mut().flatten().filter(|(_, name, _)| ["key", "prefix"].contains(name));
    let keys: Vec<&mut String> = keys
        .filter_map(|(.., value)| if let Value::String(key) = value { Some(key) } else { None })
        .collect();
    let longest = keys.iter().map(|key| key.chars().count()).max().unwrap_or(0);
    let kept = longest.saturating_sub(too_many).max(KEY_CHARS_MIN);
    for key in keys.into_iter().filter(|key| key.chars().count() > kept) {
        // The beginning says what it is, and the end which one.
        let (first, skipped) = (kept / 2, key.chars().count() - kept + 1);
        *key =
            key.chars().take(first).chain(['…']).chain(key.chars().skip(first + skipped)).collect();
    }
    for spare in SPARE {
        if excess(&rows)? > 0 {
            rows.iter_mut().for_each(|row| row.retain(|(title, ..)| *title != spare));
        }
    }
    while excess(&rows)? > 0 && rows.first()?.len() > 2 {
        rows.iter_mut().for_each(|row| row.truncate(row.len() - 1));
    }
    Some([lines(&rows)?, errors].concat())
}

/// Texts are at the left of their columns, and numbers at the right. `None` without rows.
fn lines(rows: &[Row]) -> Option<Vec<String>> {
    let cell = |(title, name, value): &(&str, &str, Value)| match value {
        Value::String(text) if text.is_empty() && *title == "PREFIX" => "(all)".to_owned(),
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        _ if name.contains("_bytes") => human_bytes(value.as_f64().unwrap_or_default() as u64),
        _ if name.ends_with("_ms") => format!("{value} ms"),
        _ => value.to_string(),
    };
    let first = rows.first()?;
    let mut lines = vec![String::new(); rows.len() + 1];
    for (at, (title, _, example)) in first.iter().enumerate() {
        let cells = rows.iter().filter_map(|row| row.get(at)).map(cell);
        let cells: Vec<String> = [(*title).to_owned()].into_iter().chain(cells).collect();
        let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or_default();
        for (line, cell) in lines.iter_mut().zip(cells) {
            line.push_str(&if example.is_string() {
                format!("{cell:<width$}  ")
            } else {
                format!("{cell:>width$}  ")
            });
        }
    }
    Some(lines.iter().map(|line| line.trim_end().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_shows_the_members_and_a_part_of_each_list() {
        let seen = |id, status| Seen {
            member: Member {
                id,
                name: format!("m{id:x}").chars().take(3).collect(),
                ..Member::default()
            },
            status,
            took: Duration::ZERO,
            usage: None,
        };
        let leader = StatusResponse {
            leader: u64::MAX,
            db_size_quota: 2 << 30,
            ..StatusResponse::default()
        };
        let key = |n| KeyUsage {
            name: format!("/registry/pods/{}-x{n}", "long".repeat(20)).into(),
            ..KeyUsage::default()
        };
        let keys: Vec<KeyUsage> = (0..20).map(key).collect();
        let report = Report {
            members: vec![
                seen(u64::MAX, Ok(leader)),
                seen(2, Err("http://127.0.0.1:2379 does not answer".into())),
            ],
            keys: KeysUsage {
                total: None,
                prefixes: keys.clone(),
                largest: keys.clone(),
                most_written: keys,
            },
            interval: Duration::from_secs(1),
            is_measured: false,
            limit: 20,
        };
        let screen = report.text(80, 23);
        assert_eq!(screen.lines().count(), 23, "{screen}");
        assert!(screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
        assert!(screen.starts_with("MEMBER"), "{screen}");
        for part in [
            "leader",
            "DISK",
            "m2: http://127.0.0.1:2379 does not answer",
            "MOST WRITTEN KEYS",
            "-x0 ",
            "…",
        ] {
            assert!(screen.contains(part), "{part}\n{screen}");
        }
        assert_eq!(screen.matches("WRITES/S\n").count(), 3, "{screen}");
        let all = report.text(usize::MAX, usize::MAX);
        assert!(
            all.contains("QUOTA") && !all.contains('…') && all.matches("-x19 ").count() == 3,
            "{all}"
        );
    }
}
