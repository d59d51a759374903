//! The rules, with the saved traces of the services in `tests/mutants`.

use std::fs;
use std::time::Duration;

use super::tests::word;
use super::{ScenarioVerdict, verdict};
use crate::model::ServiceModel;
use crate::trace::file::replay;
use crate::trace::{Event, Reader};

/// The name of a file is `SERVICE.REMOVED-LINE.SCENARIO.VERDICT.jsonl`.
const TRACES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/mutants/traces");

/// Keeps the first verdict. A trace goes on until its cluster has ended.
#[derive(Default)]
struct First(ServiceModel, Option<ScenarioVerdict>);

impl Reader for First {
    fn read(&mut self, now: Duration, event: &Event) {
        self.1 = self.1.take().or_else(|| verdict(&self.0, now));
        self.0.read(now, event);
    }
}

#[test]
fn each_saved_trace_has_its_verdict() {
    let paths = Vec::from_iter(fs::read_dir(TRACES).unwrap().map(|entry| entry.unwrap().path()));
    let mut wrong = Vec::new();
    for path in &paths {
        let mut first = First::default();
        replay(&fs::read_to_string(path).unwrap(), &mut first);
        if first.1.as_ref().map(word) != path.to_str().unwrap().rsplit('.').nth(1) {
            wrong.push(format!("{}: {:?}", path.display(), first.1));
        }
    }
    assert!(!paths.is_empty() && wrong.is_empty(), "{wrong:#?}");
}
