//! `--apply`: reads manifests once, applies them, and waits until their CRDs can be used.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::{Deserializer, Value, json};
use tokio::time::sleep;

use super::super::say;
use super::client::{Client, field, items, text};
use super::kubectl::{INTERVAL, Kubectl, START_MAX};

const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// The most directories below one that is applied.
const DIRECTORIES_MAX: usize = 1000;
/// An object may need a namespace or a CRD that comes after it.
const ATTEMPTS: usize = 2;

/// The fields that another API server has set, which the output of `kubectl get` has.
const SERVER_FIELDS: [&str; 5] =
    ["uid", "resourceVersion", "managedFields", "creationTimestamp", "generation"];

/// Applies a file, a pipe, a URL, or a directory with those below it.
pub(super) async fn apply(
    manifest: &str,
    kubectl: &Kubectl,
    client: &Client,
) -> Result<(), String> {
    // A directory below the given one may have patches, or YAML of other tools.
    let failed = |source: &Path, error: String| {
        let error = format!("cannot apply {}: {error}", source.display());
        if source == Path::new(manifest) {
            return Err(error);
        }
        say(&format!("warning: {error}"));
        Ok(())
    };
    let mut left = Vec::new();
    for source in sources(manifest)? {
        match read(&source, kubectl).await {
            Ok(objects) => left.push((source, objects)),
            Err(error) => failed(&source, error)?,
        }
    }
    let file = kubectl.directory.join("manifests.json");
    let name = file.to_string_lossy();
    for attempt in 1..=ATTEMPTS {
        let mut definitions = BTreeSet::new();
        for (source, objects) in std::mem::take(&mut left) {
            fs::write(
                &file,
                json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string(),
            )
            .map_err(|error| format!("cannot write {name}: {error}; check the free space"))?;
            let applied = kubectl
                .run(&["apply", "--server-side", "--force-conflicts", "--filename", &name])
                .await;
            let own = objects.iter().filter(|one| text(one, "/kind") == "CustomResourceDefinition");
            definitions.extend(own.map(|one| text(one, "/metadata/name").to_owned()));
            match applied {
                Ok(_) => {}
                Err(_) if attempt < ATTEMPTS => left.push((source, objects)),
                Err(error) => failed(&source, error.replace(&*name, &source.to_string_lossy()))?,
            }
        }
        if !definitions.is_empty() {
            wait_for(&definitions, kubectl, client)
                .await
                .map_err(|error| format!("cannot apply {manifest}: {error}"))?;
        }
    }
    Ok(())
}

fn is_kustomized(directory: &Path) -> bool {
    KUSTOMIZATIONS.iter().any(|name| directory.join(name).exists())
}

/// The manifest, and the directories below it that have manifests. A kustomization names its own.
fn sources(manifest: &str) -> Result<Vec<PathBuf>, String> {
    let (mut unread, mut sources) = (vec![PathBuf::from(manifest)], Vec::new());
    for _ in 0..=DIRECTORIES_MAX {
        let Some(path) = unread.pop() else { break };
        let entries = fs::read_dir(&path).ok().filter(|_| !is_kustomized(&path));
        let Some(entries) = entries else {
            sources.push(path);
            continue;
        };
        let entries: BTreeSet<_> = entries.flatten().map(|entry| entry.path()).collect();
        let is_manifest =
            |file: &PathBuf| EXTENSIONS.iter().any(|one| file.extension() == Some(one.as_ref()));
        sources.extend(entries.iter().any(is_manifest).then_some(path));
        let is_hidden = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
        };
        unread.extend(
            entries
                .into_iter()
                .rev()
                .filter(|one| one.is_dir() && !one.is_symlink() && !is_hidden(one)),
        );
    }
    match (unread.is_empty(), sources.is_empty()) {
        (true, false) => Ok(sources),
        (true, true) => Err(format!(
            "cannot apply {manifest}: it has no .yaml, .yml or .json file; check the path"
        )),
        _ => Err(format!(
            "cannot apply {manifest}: it has more than {DIRECTORIES_MAX} directories; name those with manifests"
        )),
    }
}

async fn read(source: &Path, kubectl: &Kubectl) -> Result<Vec<Value>, String> {
    let flag = if is_kustomized(source) { "kustomize" } else { "filename" };
    // An empty patch converts any manifests to JSON, also those whose CRDs do not exist yet.
    let source = format!("--{flag}={}", source.display());
    let all = kubectl
        .run(&["patch", "--local", "--type=merge", "--patch={}", "--output=json", &source])
        .await?;
    let objects = Deserializer::from_str(&all).into_iter().map(|object| object.map(as_new));
    objects.collect::<Result<_, _>>().map_err(|error| error.to_string())
}

/// Removes what belongs to the cluster that an object was read from.
fn as_new(mut object: Value) -> Value {
    let has_address = text(&object, "/apiVersion") == "v1"
        && text(&object, "/kind") == "Service"
        && !text(&object, "/metadata/uid").is_empty()
        && text(&object, "/spec/clusterIP") != "None";
    let mut remove = |pointer, names: &[&str]| {
        if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
            fields.retain(|name, _| !names.contains(&name.as_str()));
        }
    };
    remove("/metadata", &SERVER_FIELDS);
    if has_address {
        remove("/spec", &["clusterIP", "clusterIPs"]);
    }
    object
}

/// Waits until clients find those of the CRDs that exist.
async fn wait_for(
    names: &BTreeSet<String>,
    kubectl: &Kubectl,
    client: &Client,
) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let Err(waiting) = check(names, kubectl, client).await? else { return Ok(()) };
        if began.elapsed() > START_MAX {
            return Err(format!("its CRDs cannot be used after {START_MAX:?}: {waiting}"));
        }
        sleep(INTERVAL).await;
    }
}

/// The inner error can end by itself.
async fn check(
    names: &BTreeSet<String>,
    kubectl: &Kubectl,
    client: &Client,
) -> Result<Result<(), String>, String> {
    let all = match client.get("/apis/apiextensions.k8s.io/v1/customresourcedefinitions").await {
        Ok(all) => all,
        Err(error) => return Ok(Err(error.to_string())),
    };
    // It fails if any API service is down, and still prints the resources of the others.
    let (known, _) = kubectl.output(&["api-resources", "--output=name"]).await?;
    let known: BTreeSet<&str> = known.lines().collect();
    for definition in items(&all, "/items") {
        let name = text(definition, "/metadata/name");
        let is_served =
            items(definition, "/spec/versions").any(|one| field(one, "/served") == true);
        if !names.contains(name) || !is_served || known.contains(name) {
            continue;
        }
        let is_conflict =
            |one: &&Value| text(one, "/type") == "NamesAccepted" && text(one, "/status") == "False";
        return match items(definition, "/status/conditions").find(is_conflict) {
            Some(conflict) => {
                Err(format!("the CRD {name} is refused: {}; rename it", text(conflict, "/message")))
            }
            None => Ok(Err(format!("{name} is not established"))),
        };
    }
    Ok(Ok(()))
}
