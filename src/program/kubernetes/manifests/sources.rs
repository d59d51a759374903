//! Finds the manifests and kustomizations in a directory and below it.
//!
//! Hidden subdirectories are left out. Of a directory with a kustomization, only that is applied, and a base that another
//! kustomization below the same path includes is not applied alone.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::{fs, io};

use kvorum_member::os::input::{DATA_BYTES_MAX, read_file};
use kvorum_server::config::decode_text;
use kvorum_server::config::yaml_search::find_scalar;

const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
const CHART: &str = "Chart.yaml";
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// The most directories below one that is applied.
const DIRECTORIES_MAX: usize = 1000;
/// A document with two of these keys is meant to be an object or a list. So one typing error cannot hide it.
const KEYS: [&str; 4] = ["apiversion", "kind", "metadata", "items"];

#[derive(Debug, Default, PartialEq)]
pub(super) struct Sources {
    /// In the order of their directories and names. One can also be a pipe or a URL.
    pub(super) files: Vec<PathBuf>,
    /// Their directories.
    pub(super) kustomizations: Vec<PathBuf>,
    /// Files without objects, and the templates of Helm charts.
    pub(super) skipped: Vec<PathBuf>,
}

pub(super) fn find(path: &Path) -> Result<Sources, String> {
    let mut sources = Sources::default();
    if !path.is_dir() {
        sources.files.push(path.to_owned());
        return Ok(sources);
    }
    if path.join(CHART).exists() && !KUSTOMIZATIONS.iter().any(|name| path.join(name).exists()) {
        return Err("it is a Helm chart; give the output of `helm template`, or run `helm install` in the command".to_owned());
    }
    let (mut unread, mut seen) = (VecDeque::from([path.to_owned()]), BTreeSet::new());
    let mut included = BTreeSet::new();
    while let Some(directory) = unread.pop_front() {
        if seen.len() > DIRECTORIES_MAX {
            return Err(format!(
                "it has more than {DIRECTORIES_MAX} subdirectories; name those that you need"
            ));
        }
        // Symbolic links can form a circle.
        if !seen.insert(directory.canonicalize().map_err(|error| unreadable(&directory, &error))?) {
            continue;
        }
        let mut kustomizations = KUSTOMIZATIONS.iter().map(|name| directory.join(name));
        if let Some(file) = kustomizations.find(|file| file.exists()) {
            included.extend(included_by(&read(&file)?, &directory));
            sources.kustomizations.push(directory);
        } else {
            unread.extend(sources.add_files(&directory)?);
        }
    }
    // A base is applied as a part of its overlay.
    sources
        .kustomizations
        .retain(|one| !one.canonicalize().is_ok_and(|one| included.contains(&one)));
    Ok(sources)
}

impl Sources {
    /// Returns the subdirectories that may have more.
    fn add_files(&mut self, directory: &Path) -> Result<Vec<PathBuf>, String> {
        let entries =
            fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        let entries: BTreeSet<PathBuf> = entries.map_err(|error| unreadable(directory, &error))?;
        let (is_chart, mut below) = (directory.join(CHART).exists(), Vec::new());
        for path in entries {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let extension = path.extension().unwrap_or_default();
            if is_chart && name == "templates" {
                self.skipped.push(path);
            } else if path.is_dir() {
                below.extend((!name.starts_with('.')).then(|| path.clone()));
            } else if !EXTENSIONS.iter().any(|one| extension.eq_ignore_ascii_case(one)) {
                continue;
            } else if has_object(&read(&path)?) {
                self.files.push(path);
            } else {
                self.skipped.push(path);
            }
        }
        Ok(below)
    }
}

fn read(file: &Path) -> Result<String, String> {
    let bytes = read_file(file, DATA_BYTES_MAX).map_err(|error| unreadable(file, &error))?;
    // kubectl decides whether the encoding of a manifest is valid.
    Ok(decode_text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned()))
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot read {}: {error}; check that it exists and that you may read it",
        path.display()
    )
}

/// The canonical paths of what a kustomization includes. kubectl reports its syntax errors.
fn included_by(kustomization: &str, directory: &Path) -> Vec<PathBuf> {
    let mut included = Vec::new();
    let _ = find_scalar(kustomization, |keys, value| {
        if keys.last().is_some_and(|key| ["resources", "bases", "components"].contains(&&**key)) {
            included.extend(value.and_then(|path| directory.join(path).canonicalize().ok()));
        }
        false
    });
    included
}

/// Whether a document of this text is meant to be an object.
fn has_object(text: &str) -> bool {
    let is_object =
        |has: &dyn Fn(&str) -> bool| KEYS.into_iter().filter(|key| has(key)).count() >= 2;
    find_scalar(text, |keys, _| is_object(&|key| keys.iter().any(|one| one == key)))
        .unwrap_or_else(|_| is_object(&|key| text.to_lowercase().contains(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typing_error_does_not_hide_an_object() {
        for text in [
            "data: {a: [b]}\r\nKind: Secret\r\napiversion: v1\r\n",
            "apiVersion: v1\nknd: Secret\nmetadata: {name: a}",
            "apiVersion: v1\n kind: Secret\nmetadata: {name: a",
            "replicas: 1\n---\n{\"kind\": \"List\", \"items\": []}",
        ] {
            assert!(has_object(text), "{text}");
        }
        for text in [
            "",
            "# apiVersion: v1\n# kind: Secret",
            "apiVersion: v2\nname: kind",
            "kind: Deployment\nextra: [{apiVersion: v1, kind: Secret, metadata: {}}]",
            "- {op: add, path: /metadata, value: {apiVersion: v1, kind: Secret}}",
            "{{ if .Values.enabled }",
        ] {
            assert!(!has_object(text), "{text}");
        }
    }

    #[test]
    fn an_overlay_replaces_its_base_and_links_are_followed_once() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let object = "\u{feff}apiVersion: v1\nkind: Secret";
        for (name, content) in [
            ("all/base/kustomization.yaml", "resources: [secret.yaml]"),
            ("all/base/secret.yaml", object),
            ("all/test/kustomization.yaml", "namePrefix: .\nresources:\n- ../base/"),
            ("all/.git/secret.yaml", object),
            ("all/values.yaml", "replicas: 1"),
            ("other/SECRET.YML", object),
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), content).unwrap();
        }
        std::os::unix::fs::symlink("../other", path("all/link")).unwrap();
        std::os::unix::fs::symlink("../all", path("other/back")).unwrap();
        let [files, kustomizations, skipped] =
            ["all/link/SECRET.YML", "all/test", "all/values.yaml"].map(|name| vec![path(name)]);
        assert_eq!(find(&path("all")), Ok(Sources { files, kustomizations, skipped }));
    }
}
