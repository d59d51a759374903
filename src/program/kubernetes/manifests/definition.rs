//! Reads the objects of manifests with kubectl, each with the file that defines it.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Deserializer, Value, json};

use super::super::kubectl::Kubectl;
use super::super::unwritable;
use super::sources::Sources;
use crate::program::json::text;

/// One kubectl reads so many files, because a command line has a limit.
const FILES_MAX: usize = 200;

pub(super) struct Definition {
    pub(super) object: Value,
    /// What kubectl has printed for it. `object` may have been changed since.
    pub(super) printed: String,
    /// Its file or its kustomization.
    pub(super) source: PathBuf,
    /// Its kustomization, or the directory of its file.
    pub(super) directory: PathBuf,
    /// Whether it gets a server-side apply, which refuses some objects that a plain apply accepts.
    pub(super) is_server_side: bool,
}

impl Definition {
    pub(super) fn group(&self) -> &str {
        text(&self.object, "/apiVersion").rsplit_once('/').map_or("", |(group, _)| group)
    }

    pub(super) fn kind(&self) -> &str {
        text(&self.object, "/kind")
    }

    pub(super) fn name(&self) -> &str {
        text(&self.object, "/metadata/name")
    }

    /// It counts only if the kind has namespaces.
    pub(super) fn namespace(&self) -> &str {
        match text(&self.object, "/metadata/namespace") {
            "" => "default",
            namespace => namespace,
        }
    }

    /// The object for kubectl. serde_json can change the last digit of a float, so this prefers kubectl's own text.
    pub(super) fn to_json(&self) -> String {
        if serde_json::from_str(&self.printed).is_ok_and(|read: Value| read == self.object) {
            self.printed.clone()
        } else {
            self.object.to_string()
        }
    }

    /// For messages.
    pub(super) fn title(&self) -> String {
        format!("the {} {:?}", self.kind(), self.name())
    }

    pub(super) fn is_crd(&self) -> bool {
        (self.group(), self.kind()) == ("apiextensions.k8s.io", "CustomResourceDefinition")
    }

    pub(super) fn is_namespace(&self) -> bool {
        (self.group(), self.kind()) == ("", "Namespace")
    }
}

/// The text that kubectl puts into its annotation. Go escapes the characters of HTML.
pub(super) fn as_in_go(object: &Value) -> String {
    object.to_string().replace('<', r"\u003c").replace('>', r"\u003e").replace('&', r"\u0026")
}

pub(super) async fn read(sources: &Sources, kubectl: &Kubectl) -> Result<Vec<Definition>, String> {
    let mut definitions = Vec::new();
    let mut add = |objects: &[(Value, String)], source: &Path, directory: &Path| {
        definitions.extend(objects.iter().map(|(object, printed)| Definition {
            object: object.clone(),
            printed: printed.clone(),
            source: source.to_owned(),
            directory: directory.to_owned(),
            is_server_side: false,
        }));
    };
    // A kubectl for each file would be slow. So it reads this object after each file.
    let (end, end_file) = (
        json!({ "apiVersion": "kvorum/v1", "kind": "EndOfFile" }),
        kubectl.directory.join("end.json"),
    );
    fs::write(&end_file, end.to_string())
        .map_err(|error| unwritable(&kubectl.directory, &error))?;
    for files in sources.files.chunks(FILES_MAX) {
        let flags: Vec<String> =
            files.iter().flat_map(|file| [file_flag(file), file_flag(&end_file)]).collect();
        let objects = convert(&flags, kubectl).await?;
        for (objects, file) in objects.split(|(object, _)| *object == end).zip(files) {
            add(objects, file, file.parent().unwrap_or(file));
        }
    }
    for directory in &sources.kustomizations {
        let objects = convert(&[format!("--kustomize={}", directory.display())], kubectl).await;
        add(
            &objects.map_err(|error| format!("{}: {error}", directory.display()))?,
            directory,
            directory,
        );
    }
    Ok(definitions)
}

/// kubectl reads the value as CSV.
pub(super) fn file_flag(path: &Path) -> String {
    format!("--filename=\"{}\"", path.to_string_lossy().replace('"', "\"\""))
}

/// Returns each object with its text.
async fn convert(flags: &[String], kubectl: &Kubectl) -> Result<Vec<(Value, String)>, String> {
    // An empty patch converts any manifests to JSON, also those whose CRDs do not exist yet.
    let mut arguments = vec!["patch", "--local", "--type=merge", "--patch={}", "--output=json"];
    arguments.extend(flags.iter().map(String::as_str));
    let output = kubectl.run(&arguments).await;
    let output =
        output.map_err(|error| error.replace("no objects passed to patch", "it has no objects"))?;
    let (mut stream, mut objects) = (Deserializer::from_str(&output).into_iter(), Vec::new());
    loop {
        let start = stream.byte_offset();
        let Some(object) = stream.next() else { return Ok(objects) };
        let object =
            object.map_err(|error| format!("cannot read the output of kubectl: {error}"))?;
        let printed = output.get(start..stream.byte_offset()).unwrap_or_default();
        objects.push((object, printed.to_owned()));
    }
}
