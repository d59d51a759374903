//! `--apply`: reads manifests once, applies them, and waits until their CRDs can be used.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::{Deserializer, Value};
use tokio::time::sleep;

use super::super::json::{field, items, text};
use super::super::warn;
use super::client::Client;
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
    has_controllers: bool,
    kubectl: &Kubectl,
    client: &Client,
) -> Result<(), String> {
    // A directory below the given one may have patches, or YAML of other tools.
    let failed = |source: &Path, error: String| {
        if source == Path::new(manifest) {
            return Err(format!("cannot apply {manifest}: {error}"));
        }
        warn(&format!("a part of {} is not applied: {error}", source.display()));
        Ok(())
    };
    let (mut left, mut known) = (Vec::new(), BTreeSet::new());
    for source in sources(manifest)? {
        let (mut objects, error) = read(&source, kubectl).await?;
        error.map(|error| failed(&source, error)).transpose()?;
        // Otherwise they would conflict with those that the controllers create.
        let uids: BTreeSet<String> =
            objects.iter().map(|one| text(one, "/metadata/uid").to_owned()).collect();
        let is_built_in = |owner: &Value| {
            ["apps/v1", "batch/v1"].contains(&text(owner, "/apiVersion"))
                && uids.contains(text(owner, "/uid"))
        };
        objects.retain(|one| {
            !has_controllers || !items(one, "/metadata/ownerReferences").any(is_built_in)
        });
        let (count, earlier) = (objects.len(), known.clone());
        known.extend(objects.iter().map(identity));
        objects.retain(|object| !earlier.contains(&identity(object)));
        if objects.len() < count {
            warn(&format!(
                "{} has objects that are defined twice, perhaps as patches; they are left out",
                source.display()
            ));
        }
        left.extend(
            (!objects.is_empty())
                .then(|| (source, Vec::from_iter(objects.into_iter().map(as_new)))),
        );
    }
    let file = kubectl.directory.join("manifests.json");
    let name = file.to_string_lossy();
    for attempt in 1..=ATTEMPTS {
        let mut definitions = BTreeSet::new();
        for (source, objects) in std::mem::take(&mut left) {
            fs::write(
                &file,
                objects.iter().map(|object| format!("{object}\n")).collect::<String>(),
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

fn identity(object: &Value) -> [String; 4] {
    let group = text(object, "/apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
    let namespace = Some(text(object, "/metadata/namespace")).filter(|name| *name != "default");
    [group, text(object, "/kind"), namespace.unwrap_or_default(), text(object, "/metadata/name")]
        .map(str::to_owned)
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
        _ => {
            warn(&format!(
                "{manifest} has more than {DIRECTORIES_MAX} subdirectories, so none is applied; name those that you need"
            ));
            Ok(vec![manifest.into()])
        }
    }
}

/// Returns the objects that can be read, and why the others cannot.
async fn read(source: &Path, kubectl: &Kubectl) -> Result<(Vec<Value>, Option<String>), String> {
    let flag = if is_kustomized(source) { "kustomize" } else { "filename" };
    // An empty patch converts any manifests to JSON, also those whose CRDs do not exist yet.
    let source = format!("--{flag}={}", source.display());
    let (all, error) = kubectl
        .output(&["patch", "--local", "--type=merge", "--patch={}", "--output=json", &source])
        .await?;
    Ok(match Deserializer::from_str(&all).into_iter().collect() {
        Ok(objects) => (
            objects,
            error.map(|error| error.replace("no objects passed to patch", "it has no objects")),
        ),
        Err(error) => (Vec::new(), Some(error.to_string())),
    })
}

/// Removes what belongs to the cluster that an object was read from.
fn as_new(mut object: Value) -> Value {
    let is_exported = !text(&object, "/metadata/uid").is_empty();
    let is = |version, kind| {
        is_exported && text(&object, "/apiVersion") == version && text(&object, "/kind") == kind
    };
    let has_address = is("v1", "Service") && text(&object, "/spec/clusterIP") != "None";
    let selects_uid = is("batch/v1", "Job") && field(&object, "/spec/manualSelector") != true;
    let mut remove = |pointer, names: &[&str]| {
        if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
            fields.retain(|name, _| !names.contains(&name.as_str()));
        }
    };
    remove("/metadata", &SERVER_FIELDS);
    if is_exported {
        // The owners get new UIDs, so the garbage collector would delete it.
        remove("/metadata", &["ownerReferences"]);
    }
    if selects_uid {
        remove("/spec", &["selector"]);
        remove(
            "/spec/template/metadata/labels",
            &["controller-uid", "batch.kubernetes.io/controller-uid"],
        );
    }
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
