//! The source code of kvorum as words, for the tests of the project's rules.
//!
//! Rust's own lexer reads the files, so comments and the content of strings are never treated as
//! code. The result is a flat list of [`Word`]s. Each has its line, and whether it is in test code:
//!
//! ```text
//! use crate::log::Mark; // a comment     use · crate · :: · log · :: · Mark · ;
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The directory that holds `Cargo.toml`.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// One file of Rust.
pub(crate) struct Source {
    /// From the root, with `/`: `src/member/mvcc/tree.rs`.
    pub(crate) path: String,
    pub(crate) text: String,
    words: OnceLock<Vec<Word>>,
}

/// A name, a punctuation mark (`::` is one), a bracket, or a literal (`""`).
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Word {
    pub(crate) text: String,
    /// Counted from 1.
    pub(crate) line: usize,
    /// In a test or in a module of tests.
    pub(crate) in_test: bool,
    /// How many modules of the file it stands in.
    nesting: usize,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Source {
        Source { path: path.to_owned(), text: text.to_owned(), words: OnceLock::new() }
    }

    /// Whether all of it is test code, by its name.
    pub(crate) fn is_test(&self) -> bool {
        self.path.ends_with("tests.rs") || self.path.split('/').any(|name| name == "tests")
    }

    /// The first name of [`Source::module`].
    pub(crate) fn top_module(&self) -> String {
        self.module().swap_remove(0)
    }

    /// The file's code.
    pub(crate) fn words(&self) -> &[Word] {
        self.words.get_or_init(|| {
            let tokens: TokenStream =
                self.text.parse().unwrap_or_else(|error| panic!("{}: {error}", self.path));
            let mut words = Vec::new();
            flatten(tokens, self.is_test(), 0, &mut words);
            words
        })
    }

    /// The modules that the file names, by `crate::…` or by as many `super::` as lead to
    /// the crate's root, with the lines on which it does.
    pub(crate) fn named_modules(&self) -> Vec<(usize, String)> {
        let paths = self.named_paths().into_iter();
        paths.filter_map(|(word, path)| Some((word.line, path.first()?.clone()))).collect()
    }

    /// The module that the file is: `runtime`, `log_thread`. The modules of `kvorum-member` and `kvorum-server` have
    /// different names, so only those of `kvorum-testing` begin with their crate.
    pub(crate) fn module(&self) -> Vec<String> {
        let below = ["src/member/", "src/server/", "src/"]
            .iter()
            .find_map(|root| self.path.strip_prefix(root))
            .unwrap_or(&self.path);
        let below = below.strip_suffix(".rs").unwrap_or(below);
        let below = below.strip_suffix("/mod").unwrap_or(below);
        below.split('/').map(str::to_owned).collect()
    }

    /// Everything that the file names by `crate::…`, `super::…` or a crate of kvorum, from the crate's root, with the
    /// word that begins it.
    pub(crate) fn named_paths(&self) -> Vec<(Word, Vec<String>)> {
        let words = self.words();
        let text = |at: usize| words.get(at).map_or("", |word| word.text.as_str());
        let module = self.module();
        let mut found = Vec::new();
        for (at, word) in words.iter().enumerate() {
            if at > 0 && text(at - 1) == "::" || text(at + 1) != "::" {
                continue;
            }
            let mut next = at;
            let mut prefix = match word.text.as_str() {
                "crate" if module[0] == "testing" => vec![module[0].clone()],
                "crate" | "kvorum_member" | "kvorum_server" => Vec::new(),
                "super" => {
                    // What modules within the file are called does not matter.
                    let inline = std::iter::repeat_n(String::new(), word.nesting);
                    module.iter().cloned().chain(inline).collect()
                }
                _ => continue,
            };
            while text(next) == "super" && text(next + 1) == "::" {
                prefix.pop();
                next += 2;
            }
            if word.text != "super" {
                next += 2;
            }
            let mut paths = Vec::new();
            expand(words, next, prefix, &mut paths);
            found.extend(paths.into_iter().map(|path| (word.clone(), path)));
        }
        found
    }

    /// The crates and local names with which paths begin, tests apart: `sled` in
    /// `sled::Db`.
    pub(crate) fn path_heads(&self) -> Vec<(usize, String)> {
        let words = self.words();
        let is_path = |word: Option<&Word>| word.is_some_and(|word| word.text == "::");
        let heads = words.iter().enumerate().filter(|(at, word)| {
            let first = *at == 0 || !is_path(words.get(at - 1));
            let name = word.text.starts_with(|c: char| c.is_alphabetic() || c == '_');
            first && name && !word.in_test && is_path(words.get(at + 1))
        });
        heads.map(|(_, word)| (word.line, word.text.clone())).collect()
    }
}

/// The paths that begin at a word, `a::{b, c::d}` among them, and the word behind them.
fn expand(words: &[Word], at: usize, prefix: Vec<String>, paths: &mut Vec<Vec<String>>) -> usize {
    let text = |at: usize| words.get(at).map_or("", |word| word.text.as_str());
    let (mut at, mut path) = (at, prefix);
    if text(at) == "{" {
        at += 1;
        while !["}", ""].contains(&text(at)) {
            at = expand(words, at, path.clone(), paths);
            while ![",", "}", ""].contains(&text(at)) {
                // `as` and another name.
                at += 1;
            }
            at += usize::from(text(at) == ",");
        }
        return at + 1;
    }
    path.push(text(at).to_owned());
    at += 1;
    if text(at) == "::" && text(at + 1) != "<" {
        return expand(words, at + 1, path, paths);
    }
    paths.push(path);
    at
}

fn flatten(tokens: TokenStream, in_test: bool, nesting: usize, words: &mut Vec<Word>) {
    let mut item_is_test = false;
    // The two words before: `mod name {` opens a module.
    let mut before = [String::new(), String::new()];
    for token in tokens {
        let in_test = in_test || item_is_test;
        let line = token.span().start().line;
        let text = match &token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::None => ("", ""),
                };
                let module = before[0] == "mod" && open == "{";
                let word =
                    |text: &str, line| Word { text: text.to_owned(), line, in_test, nesting };
                words.push(word(open, line));
                flatten(group.stream(), in_test, nesting + usize::from(module), words);
                words.push(word(close, group.span_close().start().line));
                let attribute = before[1] == "#" && open == "[";
                if attribute {
                    let written = group.stream().to_string().replace(' ', "");
                    item_is_test |= ["cfg(test)", "test"].contains(&written.as_str());
                } else if open == "{" {
                    item_is_test = false;
                }
                String::new()
            }
            TokenTree::Literal(_) => "\"\"".to_owned(),
            TokenTree::Ident(name) => name.to_string(),
            TokenTree::Punct(mark) => mark.to_string(),
        };
        if text == ":" && before[1] == ":" {
            if let Some(last) = words.last_mut() {
                last.text = "::".to_owned();
            }
            before = [String::new(), "::".to_owned()];
            continue;
        }
        if !text.is_empty() {
            words.push(Word { text: text.clone(), line, in_test, nesting });
        }
        if text == ";" {
            item_is_test = false;
        }
        let [_, last] = before;
        before = [last, text];
    }
}

/// The files of the library and the program, but for generated code. All tests share them, because lexing them takes
/// seconds.
pub(crate) fn library() -> &'static [Source] {
    static LIBRARY: LazyLock<Vec<Source>> = LazyLock::new(|| {
        let mut found = below("src");
        found.retain(|source| !source.path.starts_with("src/member/pb/"));
        assert!(found.len() > 50, "the sources are not where they are looked for");
        found
    });
    &LIBRARY
}

/// The Rust files below a directory, by name.
pub(crate) fn below(directory: &str) -> Vec<Source> {
    let mut sources = Vec::new();
    let mut directories = vec![root().join(directory)];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).unwrap() {
            let path: PathBuf = entry.unwrap().path();
            if path.is_dir() {
                // A package outside the workspace can have a build directory, with generated code.
                if !path.ends_with("target") {
                    directories.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root()).unwrap().to_str().unwrap();
                sources.push(Source::new(name, &fs::read_to_string(&path).unwrap()));
            }
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    sources
}
