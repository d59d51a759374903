//! Reads the file operations that `interrupted.c` has recorded. `journal.h` describes the format.

use std::fmt;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Of a file or a directory.
    Create,
    Write,
    Truncate,
    Sync,
    Rename,
    Link,
    Remove,
}

/// A call that has succeeded. In its paths, `/` is the recorded directory.
#[derive(Debug, Clone)]
pub(super) struct Operation {
    pub(super) kind: Kind,
    pub(super) thread: u64,
    /// 0 if the file has no name any more.
    pub(super) inode: u64,
    pub(super) offset: u64,
    /// The beginning of what was written.
    pub(super) bytes: Vec<u8>,
    pub(super) path: PathBuf,
    /// The earlier path, for a rename or a link.
    pub(super) source: PathBuf,
}

impl Operation {
    /// Takes the first entry off `journal`, unless it is incomplete.
    pub(super) fn take(journal: &mut &[u8]) -> Option<Operation> {
        let line_end = journal.iter().position(|byte| *byte == b'\n')?;
        let line = str::from_utf8(&journal[..line_end]).unwrap();
        let fields: Vec<&str> = line.split('\t').collect();
        let [kind, thread, inode, offset, len, path, source] = fields[..] else {
            panic!("{line:?} is not an entry");
        };
        let (bytes, rest) = journal[line_end + 1..].split_at_checked(len.parse().unwrap())?;
        let kind = match kind {
            "create" => Kind::Create,
            "write" => Kind::Write,
            "truncate" => Kind::Truncate,
            "sync" => Kind::Sync,
            "rename" => Kind::Rename,
            "link" => Kind::Link,
            "remove" => Kind::Remove,
            _ => panic!("{line:?} has an unknown operation"),
        };
        *journal = rest;
        Some(Operation {
            kind,
            thread: thread.parse().unwrap(),
            inode: inode.parse().unwrap(),
            offset: offset.parse().unwrap(),
            bytes: bytes.to_vec(),
            path: normalized(path),
            source: normalized(source),
        })
    }

    /// Whether it is of this kind, and its path [`matches`] the pattern.
    pub(super) fn is(&self, kind: Kind, pattern: &str) -> bool {
        self.kind == kind && matches(pattern, &self.path)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "thread {}: {:?} {}", self.thread, self.kind, self.path.display())?;
        match self.kind {
            Kind::Write => write!(out, " at {}, {} bytes", self.offset, self.bytes.len()),
            Kind::Rename | Kind::Link => write!(out, " from {}", self.source.display()),
            _ => Ok(()),
        }
    }
}

fn normalized(path: &str) -> PathBuf {
    Path::new("/").join(path).components().collect()
}

/// Whether a path matches a pattern in which `*` stands for any text, also with slashes.
pub(super) fn matches(pattern: &str, path: &Path) -> bool {
    let mut parts = pattern.split('*');
    let (first, last) = (parts.next().unwrap(), parts.next_back());
    let Some(mut rest) = path.to_str().unwrap().strip_prefix(first) else { return false };
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    match last {
        Some(last) => rest.ends_with(last),
        None => rest.is_empty(),
    }
}
