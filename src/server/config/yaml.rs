//! Reads a configuration file as a list of leaves, each with the path of its key and its line:
//!
//! ```text
//! name: n1                         name                                  n1             1
//! client-transport-security:       client-transport-security.cert-file   /etc/x.crt     3
//!   cert-file: /etc/x.crt
//! ```
//!
//! Values keep their text, because the flag determines how to parse them. As in etcd, keys are
//! case-insensitive, the last of several equal keys counts (including keys merged with `<<`), and
//! only the first document is used. Ignored parts are reported.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_member::os::input::SETTINGS_BYTES_MAX;
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Span, StrInput};

use super::flag;
use super::tidy::is_blank;

/// Limit of nested sections. A deeper file is refused.
const DEPTH_MAX: usize = 20;
/// Limit of keys and values. Values of aliases count for each use. A larger file is refused.
const NODES_MAX: usize = 10_000;
/// Limit of the text that all uses of aliases add, in bytes.
const ALIASED_BYTES_MAX: usize = SETTINGS_BYTES_MAX as usize;
/// Limit of a key, in bytes. Each leaf has a copy of the keys above it.
const KEY_BYTES_MAX: usize = 256;

/// A YAML value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Yaml {
    /// A single value.
    Scalar(Scalar),
    /// `[a, b]`, or lines that start with a dash.
    List(Vec<Yaml>),
    /// A mapping.
    Section(Vec<Entry>),
}

/// A key, its line and its value.
type Entry = (String, usize, Yaml);

/// A single value with its original text.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Scalar {
    pub(super) text: String,
    /// It has neither quotes nor a tag, so it may be a number, a boolean or null.
    pub(super) is_plain: bool,
}

/// A key without keys below it, or a flag's key that wrongly has some.
#[derive(Debug, PartialEq)]
pub(super) struct Leaf {
    /// The original key, with dots between the levels.
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Yaml,
}

/// The contents of a file.
#[derive(Debug, Default, PartialEq)]
pub(super) struct File {
    /// In the order of the file.
    pub(super) leaves: Vec<Leaf>,
    /// One sentence for each ignored part of the file.
    pub(super) unused: Vec<String>,
    /// The leaves of those parts.
    pub(super) dropped: Vec<Leaf>,
}

/// Reads a file. The error has the line and, if possible, the probable cause.
pub(super) fn read(text: &str) -> Result<File, String> {
    read_plainly(text).map_err(|error| match cause(text) {
        Some(cause) => format!("{error} ({cause})"),
        None => error,
    })
}

/// Finds invisible characters and template markers that make a file invalid.
fn cause(text: &str) -> Option<String> {
    let lines = text.lines().enumerate();
    let content = lines.map(|(at, line)| (at + 1, line.split(" #").next().unwrap_or_default()));
    content.filter(|(_, line)| !line.starts_with('#')).find_map(|(at, line)| {
        let odd = line.chars().find(|c| is_blank(*c) && !c.is_ascii());
        match odd {
            Some(odd) => Some(format!(
                "line {at} contains U+{:04X}, which YAML does not accept as a space: replace it \
                 with a normal space",
                u32::from(odd)
            )),
            None if line.contains("{{") => Some(format!(
                "line {at} contains {{{{, probably from a template that was not processed"
            )),
            None => None,
        }
    })
}

fn read_plainly(text: &str) -> Result<File, String> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        nodes: 0,
        aliased_bytes: 0,
        sections: Vec::new(),
        unused: Vec::new(),
        dropped: Vec::new(),
    };
    let root = reader.first_document()?;
    let mut file = File { leaves: Vec::new(), unused: reader.unused, dropped: reader.dropped };
    match root {
        Yaml::Section(entries) => walk("", entries, &mut file.leaves),
        Yaml::Scalar(scalar) if scalar.text.is_empty() => {}
        Yaml::Scalar(scalar) if scalar.text.starts_with("ETCD_") => {
            return Err("the file contains environment variables instead of `key: value` lines; \
                        load it with EnvironmentFile= of systemd or --env-file of docker"
                .to_owned());
        }
        _ => {
            return Err("the file does not consist of `key: value` lines, \
                        with a space after each colon"
                .to_owned());
        }
    }
    Ok(file)
}

/// The recursion is limited, because the depth is at most `DEPTH_MAX`.
fn walk(path: &str, entries: Vec<Entry>, leaves: &mut Vec<Leaf>) {
    for (key, line, value) in entries {
        let key = if path.is_empty() { key } else { format!("{path}.{key}") };
        match value {
            // Keys below a flag's key are a mistake, not a section.
            Yaml::Section(entries) if !flag::all().any(|flag| flag.has_key(&key)) => {
                walk(&key, entries, leaves);
            }
            value => leaves.push(Leaf { key, line, value }),
        }
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Yaml>,
    nodes: usize,
    aliased_bytes: usize,
    /// The keys above the value that is being read.
    sections: Vec<String>,
    unused: Vec<String>,
    dropped: Vec<Leaf>,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        let not_yaml = |error: ScanError| {
            format!("line {}: the file is not YAML: {}", error.marker().line(), error.info())
        };
        let end = || "the file is not YAML: it ends too early".to_owned();
        self.parser.next_event().ok_or_else(end)?.map_err(not_yaml)
    }

    /// Refuses files that are too large or too deep, before they use much memory or stack.
    fn count(&mut self, nodes: usize, depth: usize, line: usize) -> Result<(), String> {
        self.nodes += nodes;
        if depth > DEPTH_MAX || self.nodes > NODES_MAX {
            return Err(format!(
                "line {line}: the file has more than {NODES_MAX} values or {DEPTH_MAX} levels"
            ));
        }
        Ok(())
    }

    fn count_alias(&mut self, value: &Yaml, line: usize) -> Result<(), String> {
        self.aliased_bytes += text_bytes(value);
        if self.aliased_bytes > ALIASED_BYTES_MAX {
            return Err(format!(
                "line {line}: the aliases of the file stand for more than {ALIASED_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }

    fn first_document(&mut self) -> Result<Yaml, String> {
        let mut first = None;
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::StreamEnd => break,
                Event::DocumentStart(_) if first.is_some() => {
                    self.unused.push(format!(
                        "line {}: a second document begins; only the first one is used",
                        span.start.line()
                    ));
                    self.drop_later_documents();
                    break;
                }
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {}
                event => first = Some(self.node(event, &span, 0)?),
            }
        }
        Ok(first.unwrap_or_else(|| Yaml::Section(Vec::new())))
    }

    /// Notes their leaves, up to the first error. As in etcd, such an error does not matter.
    fn drop_later_documents(&mut self) {
        while let Ok((event, span)) = self.next() {
            match event {
                Event::StreamEnd => return,
                Event::DocumentStart(_) | Event::DocumentEnd => {}
                event => match self.node(event, &span, 0) {
                    Ok(Yaml::Section(entries)) => walk("", entries, &mut self.dropped),
                    Ok(_) => {}
                    Err(_) => return,
                },
            }
        }
    }

    /// Reads the value that starts with this event. `DEPTH_MAX` limits the recursion.
    fn node(&mut self, event: Event<'a>, span: &Span, depth: usize) -> Result<Yaml, String> {
        let line = span.start.line();
        self.count(1, depth, line)?;
        let (anchor, value) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_plain = style == ScalarStyle::Plain
                    && tag.is_none_or(|tag| !["str", "binary"].contains(&tag.suffix.as_str()));
                (anchor, Yaml::Scalar(Scalar { text: text.into_owned(), is_plain }))
            }
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).cloned();
                let value = value.ok_or_else(|| format!("line {line}: undefined alias"))?;
                let (nodes, levels) = size(&value);
                self.count(nodes, depth + levels, line)?;
                self.count_alias(&value, line)?;
                (0, value)
            }
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        (Event::SequenceEnd, _) => break (anchor, Yaml::List(items)),
                        (event, span) => items.push(self.node(event, &span, depth + 1)?),
                    }
                }
            }
            Event::MappingStart(anchor, _) => (anchor, self.section(depth)?),
            _ => return Err(format!("line {line}: the file is not YAML: a value is missing")),
        };
        if anchor > 0 {
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn section(&mut self, depth: usize) -> Result<Yaml, String> {
        let mut entries = Vec::new();
        // The section's own keys, in lower case. They override keys merged with `<<`.
        let mut written = BTreeSet::new();
        loop {
            let (event, span) = self.next()?;
            let line = span.start.line();
            if event == Event::MappingEnd {
                return Ok(Yaml::Section(entries));
            }
            let Yaml::Scalar(key) = self.node(event, &span, depth + 1)? else {
                return Err(format!("line {line}: a key is not a text"));
            };
            if key.text.len() > KEY_BYTES_MAX {
                return Err(format!("line {line}: a key has more than {KEY_BYTES_MAX} bytes"));
            }
            let (event, span) = self.next()?;
            self.sections.push(key.text.clone());
            let value = self.node(event, &span, depth + 1)?;
            self.sections.pop();
            if key.is_plain && key.text == "<<" {
                let merged = merged(value).ok_or_else(|| {
                    format!("line {line}: << takes a section, or a list of sections")
                })?;
                merged.into_iter().for_each(|entry| self.insert(&mut entries, &written, entry));
            } else {
                let name = key.text.to_ascii_lowercase();
                self.insert(&mut entries, &written, (key.text, line, value));
                written.insert(name);
            }
        }
    }

    /// Adds a key, or replaces its value. If keys differ only in case, the one that sorts last
    /// counts, because etcd sorts them. Reports the replaced value if the key is in `written`, the
    /// section's own keys.
    fn insert(&mut self, entries: &mut Vec<Entry>, written: &BTreeSet<String>, entry: Entry) {
        let same = |other: &&mut Entry| other.0.eq_ignore_ascii_case(&entry.0);
        let Some(earlier) = entries.iter_mut().find(same) else {
            return entries.push(entry);
        };
        let mut unused = entry;
        if unused.0 >= earlier.0 {
            std::mem::swap(earlier, &mut unused);
        }
        if earlier.2 != unused.2 && written.contains(&unused.0.to_ascii_lowercase()) {
            self.unused.push(format!(
                "line {}: ignored the value of {}, because line {} also sets it",
                unused.1, unused.0, earlier.1
            ));
            walk(&self.sections.join("."), vec![unused], &mut self.dropped);
        }
    }
}

/// Returns the keys merged with `<<`. In a list of sections, the first section with a key counts.
/// Returns `None` if the value is neither a section nor a list of sections.
fn merged(value: Yaml) -> Option<Vec<Entry>> {
    let sections = match value {
        Yaml::List(sections) => sections,
        section => vec![section],
    };
    let mut entries: Vec<Entry> = Vec::new();
    for section in sections {
        let Yaml::Section(more) = section else { return None };
        for entry in more {
            if !entries.iter().any(|earlier| earlier.0.eq_ignore_ascii_case(&entry.0)) {
                entries.push(entry);
            }
        }
    }
    Some(entries)
}

/// Returns the number of values, and the number of levels below the first. `DEPTH_MAX` limits the
/// recursion.
fn size(value: &Yaml) -> (usize, usize) {
    let below: Vec<(usize, usize)> = match value {
        Yaml::Scalar(_) => return (1, 0),
        Yaml::List(items) => items.iter().map(size).collect(),
        Yaml::Section(entries) => entries.iter().map(|(_, _, value)| size(value)).collect(),
    };
    let levels = below.iter().map(|(_, levels)| levels + 1).max().unwrap_or(0);
    (1 + below.iter().map(|(nodes, _)| nodes).sum::<usize>(), levels)
}

/// The size of all keys and values. `DEPTH_MAX` limits the recursion.
fn text_bytes(value: &Yaml) -> usize {
    match value {
        Yaml::Scalar(scalar) => scalar.text.len(),
        Yaml::List(items) => items.iter().map(text_bytes).sum(),
        Yaml::Section(entries) => {
            entries.iter().map(|(key, _, value)| key.len() + text_bytes(value)).sum()
        }
    }
}

/// Returns whether the key is a section with flags below it.
pub(super) fn is_section(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    flag::all()
        .filter_map(|flag| flag.yaml_path())
        .any(|path| path.strip_prefix(key.as_str()).is_some_and(|rest| rest.starts_with('.')))
}
