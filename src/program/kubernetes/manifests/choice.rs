//! Chooses one definition of each object, and names those that it skips.
//!
//! Of the complete definitions, the one counts that `kubectl apply -f DIRECTORY` leaves: the last in that directory.
//! kubectl reads no subdirectories. So these never replace that definition, and have no order among each other.

use std::collections::BTreeMap;
use std::path::Path;

use http::Method;
use serde_json::Value;

use super::super::client::{Client, Error};
use super::super::discovery::{Collection, Kinds};
use super::definition::Definition;
use crate::program::terminal::warn;

/// A definition, with what the API server knows about its kind.
struct Candidate<'a> {
    position: usize,
    definition: &'a Definition,
    /// An unknown kind has none.
    collection: Option<Collection>,
}

/// Returns the definitions to apply, in the order in which their objects first appear.
pub(super) async fn choose<'a>(
    definitions: &'a [Definition],
    root: &Path,
    client: &Client,
) -> Result<Vec<&'a Definition>, String> {
    let mut kinds = Kinds::new(client);
    let mut objects: BTreeMap<[&str; 4], Vec<Candidate>> = BTreeMap::new();
    for (position, definition) in definitions.iter().enumerate() {
        let collection = kinds.collection_of(&definition.object).await;
        if definition.name().is_empty() {
            check_unnamed(definition, collection.is_some(), root)?;
            continue;
        }
        let namespace = match &collection {
            Some(collection) if !collection.is_namespaced => "",
            _ => definition.namespace(),
        };
        let identity = [definition.group(), definition.kind(), namespace, definition.name()];
        objects.entry(identity).or_default().push(Candidate { position, definition, collection });
    }
    let mut chosen = BTreeMap::new();
    for candidates in objects.values() {
        let Some(first) = candidates.first() else { continue };
        let are_equal =
            candidates.iter().all(|one| one.definition.object == first.definition.object);
        let complete =
            if are_equal { Vec::new() } else { complete(candidates, root, client).await? };
        chosen.insert(first.position, decide(&complete, root)?.unwrap_or(first.definition));
    }
    Ok(chosen.into_values().collect())
}

/// The configuration files of many tools have a kind that the API server does not know, and no name.
fn check_unnamed(definition: &Definition, is_known: bool, root: &Path) -> Result<(), String> {
    let (kind, source) = (definition.kind(), definition.source.display());
    if is_known || definition.source == root {
        return Err(format!("the {kind} in {source} has no metadata.name; add it"));
    }
    warn(&format!("--apply skips the {kind} in {source}, because it is no Kubernetes object"));
    Ok(())
}

/// Leaves out the definitions in which the API server misses required fields, as it does in most patches.
async fn complete<'a>(
    candidates: &[Candidate<'a>],
    root: &Path,
    client: &Client,
) -> Result<Vec<&'a Definition>, String> {
    let (mut complete, mut incomplete) = (Vec::new(), Vec::new());
    for candidate in candidates {
        match dry_run(candidate, client).await {
            Err(Error::Incomplete(reason)) => incomplete.push((candidate.definition, reason)),
            Err(Error::Unavailable(reason)) => return Err(reason),
            // kubectl reports other errors, if this one is chosen.
            _ => complete.push(candidate.definition),
        }
    }
    for (definition, reason) in incomplete {
        let source = definition.source.display();
        let can_replace =
            |other: &&Definition| other.directory == root || definition.directory != root;
        if !complete.iter().any(can_replace) {
            return Err(format!("the definition in {source} is incomplete: {reason}"));
        }
        warn(&format!("--apply skips an incomplete definition in {source}: {reason}"));
    }
    Ok(complete)
}

async fn dry_run(candidate: &Candidate<'_>, client: &Client) -> Result<(), Error> {
    let Some(collection) = &candidate.collection else { return Ok(()) };
    let mut object = candidate.definition.object.clone();
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("namespace");
    }
    // With `Strict`, a field with a typing error does not count as a missing one.
    let path = format!("{}?dryRun=All&fieldValidation=Strict", collection.path("default"));
    client.send(Method::POST, &path, &object).await
}

fn decide<'a>(
    definitions: &[&'a Definition],
    root: &Path,
) -> Result<Option<&'a Definition>, String> {
    let last_of_each: BTreeMap<&Path, &Definition> =
        definitions.iter().map(|one| (&*one.directory, *one)).collect();
    let in_root = last_of_each.get(root);
    let Some(chosen) = in_root.or(last_of_each.values().next()) else { return Ok(None) };
    let (title, source) = (chosen.title(), chosen.source.display());
    let differs = |other: &&&Definition| other.object != chosen.object;
    if let (None, Some(other)) = (in_root, last_of_each.values().find(differs)) {
        return Err(format!(
            "{title} has different definitions in {source} and in {}; name only the subdirectories that you need, \
             in the order in which to apply them",
            other.source.display()
        ));
    }
    for other in definitions.iter().filter(differs) {
        warn(&format!(
            "--apply takes {title} from {source}, and skips its other definition in {}",
            other.source.display()
        ));
    }
    Ok(Some(chosen))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each file has a number as its object.
    fn chosen(files: &[(&str, u8)]) -> Result<Value, String> {
        let definition = |(file, number): &(&str, u8)| Definition {
            object: (*number).into(),
            printed: String::new(),
            source: file.into(),
            is_server_side: false,
            directory: Path::new(file).parent().unwrap().into(),
        };
        let all: Vec<_> = files.iter().map(definition).collect();
        decide(&Vec::from_iter(&all), Path::new("d/")).map(|one| one.unwrap().object.clone())
    }

    #[test]
    fn the_definition_that_kubectl_leaves_counts_and_subdirectories_must_agree() {
        assert_eq!(chosen(&[("d/a", 1), ("d/b", 2), ("d/x/a", 3), ("d/y/a", 4)]), Ok(2.into()));
        assert_eq!(chosen(&[("d/x/a", 1), ("d/x/b", 2), ("d/y/a", 2)]), Ok(2.into()));
        let error = chosen(&[("d/base/a", 1), ("d/test/a", 2)]).unwrap_err();
        assert!(error.contains("in d/base/a and in d/test/a"), "{error}");
    }
}
