//! `--apply`: applies each object that the manifests define, or fails.
//!
//! `sources` finds the files, and `definition` reads them once, because one can be a pipe. `choice` decides between
//! the definitions of one object. `create` creates new, plain objects, and kubectl applies the others.

pub(super) mod add_ons;
mod choice;
pub(super) mod crds;
mod create;
mod definition;
mod exported;
mod injection;
mod sources;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::Value;

use self::definition::{Definition, as_in_go, file_flag};
use super::admission::{self, Changes};
use super::client::Client;
use super::kubectl::Kubectl;
use super::unwritable;
use super::webhooks::Webhooks;
use crate::program::json::{field, text};
use crate::program::terminal::warn;

/// kubectl stores a copy of an object in an annotation. Annotations can have 256 KiB, with the name of that one.
const ANNOTATION_BYTES_MAX: usize = 255 << 10;

/// Objects of one path of `--apply`.
pub(super) struct Manifest {
    path: PathBuf,
    definitions: Vec<Definition>,
}

/// Returns the CRDs and namespaces of all paths, which other objects need, and then the rest. One that a later
/// path defines again is also in the rest, so that this path can upgrade it.
pub(super) async fn read(
    paths: &[String],
    has_controllers: bool,
    kubectl: &Kubectl,
) -> Result<[Vec<Manifest>; 2], String> {
    let (mut first, mut rest, mut known) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut large = BTreeSet::new();
    for path in paths {
        let all = read_path(Path::new(path), has_controllers, kubectl).await;
        let mut all = all.map_err(|error| failure(Path::new(path), &error))?;
        // A plain apply would keep the fields that an earlier server-side apply has set.
        large.extend(all.iter().filter(|one| is_large(&one.object)).map(Definition::title));
        all.iter_mut().for_each(|one| one.is_server_side = large.contains(&one.title()));
        let is_first = |one: &Definition| {
            (one.is_crd() || one.is_namespace()) && !known.contains(&one.title())
        };
        let (early, late): (Vec<_>, Vec<_>) = all.into_iter().partition(is_first);
        known.extend(early.iter().map(Definition::title));
        first.push(Manifest { path: path.into(), definitions: early });
        rest.push(Manifest { path: path.into(), definitions: late });
    }
    Ok([first, rest])
}

async fn read_path(
    path: &Path,
    has_controllers: bool,
    kubectl: &Kubectl,
) -> Result<Vec<Definition>, String> {
    let sources = sources::find(path)?;
    for skipped in &sources.skipped {
        warn(&format!(
            "--apply skips {}, because it has no complete Kubernetes object",
            skipped.display()
        ));
    }
    let mut all = definition::read(&sources, kubectl).await?;
    if all.iter().all(|one| one.name().is_empty()) {
        return Err("it has no objects with a metadata.name; give manifests in YAML or JSON, or a directory that has them or a kustomization".to_owned());
    }
    let uids = all.iter().map(|one| text(&one.object, "/metadata/uid"));
    let uids = uids.filter(|uid| !uid.is_empty()).map(str::to_owned).collect();
    all.retain(|one| !has_controllers || !exported::is_recreated(&one.object, &uids));
    Ok(all
        .into_iter()
        .map(|one| Definition { object: exported::as_new(one.object), ..one })
        .collect())
}

/// Applies them in this order. After each, it waits until its CRDs can be used, and its policies and webhooks are enforced.
pub(super) async fn apply(
    manifests: &[Manifest],
    kubectl: &Kubectl,
    webhooks: &Webhooks,
    client: &Client,
) -> Result<(), String> {
    let mut applied = Vec::new();
    for Manifest { path, definitions } in manifests {
        let failed = |error: String| failure(path, &error);
        let chosen = choice::choose(definitions, path, client).await.map_err(failed)?;
        let mut refused = Vec::new();
        let rest = create::create_new(&chosen, client).await;
        for batch in rest.chunk_by(|one, next| one.is_server_side == next.is_server_side) {
            refused.extend(apply_batch(batch, kubectl).await.is_err().then_some(batch));
        }
        injection::wait_for(&chosen, webhooks, client).await.map_err(failed)?;
        let names: BTreeSet<String> =
            chosen.iter().filter(|one| one.is_crd()).map(|one| one.name().to_owned()).collect();
        let changed_crds = crds::wait_for(&names, client).await.map_err(failed)?;
        // An object may have needed a later one, such as its service account or a new version of its CRD.
        for batch in refused {
            apply_batch(batch, kubectl).await.map_err(failed)?;
            injection::wait_for(batch, webhooks, client).await.map_err(failed)?;
        }
        let objects = Vec::from_iter(chosen.iter().map(|one| &one.object));
        applied.extend(&objects);
        let changes = Changes::of_objects(&objects, &applied, changed_crds.clone());
        admission::wait_until_enforced(&changes, client).await;
        // A CRD with another definition gets a new cache.
        crds::wait_for(&changed_crds, client).await.map_err(failed)?;
    }
    Ok(())
}

fn failure(path: &Path, error: &str) -> String {
    let error = error.trim_start_matches("error: ");
    let hint =
        "\nIf the directory has files that are not meant to be applied, name only the others.";
    format!("cannot apply {}: {error}{}", path.display(), if path.is_dir() { hint } else { "" })
}

/// Whether it is too large for a plain apply.
fn is_large(object: &Value) -> bool {
    let copy_bytes = as_in_go(object).len();
    copy_bytes + field(object, "/metadata/annotations").to_string().len() > ANNOTATION_BYTES_MAX
}

/// All objects of a batch get the same kind of apply. Each gets a file, so that an error can name its source.
async fn apply_batch(batch: &[&Definition], kubectl: &Kubectl) -> Result<(), String> {
    let directory = kubectl.directory.join("manifests");
    let unwritable = |error: io::Error| unwritable(&directory, &error);
    let file = |index: usize| directory.join(format!("{index:09}.json"));
    fs::create_dir(&directory).map_err(unwritable)?;
    for (index, definition) in batch.iter().enumerate() {
        fs::write(file(index), definition.to_json()).map_err(unwritable)?;
    }
    let files = file_flag(&directory);
    let mut arguments = vec!["apply", &files];
    if batch.first().is_some_and(|one| one.is_server_side) {
        arguments.extend(["--server-side", "--force-conflicts"]);
    }
    let applied = kubectl.run(&arguments).await;
    fs::remove_dir_all(&directory).map_err(unwritable)?;
    let Err(mut error) = applied else { return Ok(()) };
    for (index, definition) in batch.iter().enumerate() {
        error =
            error.replace(&*file(index).to_string_lossy(), &definition.source.to_string_lossy());
    }
    Err(error)
}
