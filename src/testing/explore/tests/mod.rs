//! Tests of the parts of an exploration.

mod saved;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error as StoreError;

use super::Closure;
use super::known::Known;
use super::outcome::{Exploration, PlanVerdict, Report};
use super::plan::{Plan, plans};
use super::trial::{self, Settings, Trial, TrialReader};
use crate::Cluster;
use crate::actions::method::Method;
use crate::comparison::calls::Call;
use crate::comparison::difference;
use crate::comparison::facts::Facts;
use crate::comparison::fault::{PlannedFault, usual_kinds};
use crate::comparison::mask::Mask;
use crate::rules::Kind;
use crate::rules::explore::TestSymptom;
use crate::trace::file::replay;

/// Reads `key=value key=value`.
fn facts(text: &str) -> Facts {
    let mut facts = Facts::default();
    for (key, value) in text.split_whitespace().map(|pair| pair.split_once('=').unwrap()) {
        facts.add(key.as_bytes(), value.as_bytes(), true);
    }
    facts
}

fn differences(clean: &[&str], other: &str) -> Vec<String> {
    let clean: Vec<Facts> = clean.iter().map(|run| facts(run)).collect();
    let mask = Mask::new(clean.iter().map(Facts::names));
    let found = difference::differences(&mask, &Vec::from_iter(&clean), &facts(other));
    found
        .into_iter()
        .map(|one| format!("{:?} {}: -{} +{}", one.change, one.subject, one.missing, one.extra))
        .collect()
}

#[test]
fn only_what_is_the_same_in_the_clean_runs_is_compared() {
    let random = [r#"j/9f-3a={"n":1,"at":5}"#, r#"j/c0-77={"n":1,"at":6}"#];
    let series = ["j/1=a j/2=a j/3=a", "j/1=a j/2=a"];
    let raced = ["w1/j1=a w2/j2=a", "w2/j1=a w1/j2=a"];
    let map = [r#"m={"x9":{"n":1}}"#, r#"m={"y4":{"n":1}}"#];
    for (clean, other, expected) in [
        (&["n=5", "n=5"], "n=6", &[r#"More n: -"5" +"6""#][..]),
        (&["n=5", "n=4"], "n=6", &[]),
        (&["a=1 b=1"; 2], "b=1 c=1", &["New *: - +c", "Other a: -a +"]),
        (&random, r#"j/-11-e2_={"at":7,"n":1}"#, &[]),
        (&random, r#"j/11-e2={"n":2,"at":7}"#, &["More j/* .n: -1 +2"]),
        (
            &random,
            r#"j/11-e2={"n":1,"at":7} j/12={"n":1,"at":8}"#,
            &["More j/*: - +2 keys like j/*, not 1"],
        ),
        (&series, "j/1=a", &[]),
        (&["j/1=a j/2=b j/3=c"; 2], "j/1=a j/3=c", &["Other j/*: -j/2 +"]),
        (
            &["n=2 j/01=a j/02=b"; 2],
            "n=3 j/02=a j/03=b",
            &["Renamed j/*: -j/01 +j/03", r#"Renamed n: -"2" +"3""#],
        ),
        (&["n=1 j/1=a j/2=b"; 2], "n=2 j/1=a j/2=b", &[r#"More n: -"1" +"2""#]),
        (&series, "j/1=a j/2=b", &[r#"Other j/*: - +"b""#]),
        (&raced, "w1/j1=a w1/j2=a", &[]),
        (&raced, "w1/j1=a", &["Other w*/j*: -1 of 2 keys like w*/j* +"]),
        (&map, r#"m={"z0":{"n":1}}"#, &[]),
        (&["l=[1,2]", "l=[2,1]"], "l=[1,2,2]", &["More l [].length: -2 +3"]),
    ] {
        assert_eq!(differences(clean, other), expected, "{clean:?} and {other}");
    }
}

#[test]
fn a_skipped_id_is_recognized_in_text_and_in_both_byte_orders() {
    let forms: [fn(u64) -> Vec<u8>; 4] = [
        |id| id.to_string().into_bytes(),
        |id| id.to_le_bytes().to_vec(),
        |id| id.to_be_bytes().to_vec(),
        |id| (id as u32).to_be_bytes().to_vec(),
    ];
    for (in_key, in_value) in [(0, 0), (1, 1), (2, 2), (3, 3), (1, 2), (2, 0)] {
        let run = |first: u64, counter: u64| {
            let mut facts = Facts::default();
            for (id, name) in (first..).zip(["docs", "mail"]) {
                facts.add(name.as_bytes(), &forms[in_value](id), true);
                let suffix = if in_key == 0 { "/I" } else { "I" };
                facts.add(
                    &[b"Inode", &forms[in_key](id)[..], suffix.as_bytes()].concat(),
                    b"",
                    true,
                );
            }
            facts.add(b"size", &forms[in_value](counter), true);
            facts
        };
        let clean = [run(2, 10), run(2, 10)];
        let mask = Mask::new(clean.iter().map(Facts::names));
        let found = difference::differences(&mask, &Vec::from_iter(&clean), &run(3, 20));
        let others = found.iter().filter(|one| one.change != difference::Change::Renamed);
        let others = Vec::from_iter(others.map(|one| &*one.subject));
        assert_eq!((found.len(), others), (4, vec!["size"]), "{in_key} {in_value}");
    }
}

#[test]
fn the_faults_take_turns_and_the_first_and_the_last_of_similar_requests_come_first() {
    use PlannedFault::{
        FailRequest as Fail, HoldResponse as Hold, KillLeader, LateWrite, LoseResponse,
    };
    let call = |method, key: String| {
        let (key, is_write) = (Bytes::from(key), method == Method::Put);
        let (ranges, value) = (vec![(key.clone(), Bytes::new())], is_write.then(Bytes::new));
        Call { method: Some(method), key, ranges, is_write, value, ..Call::default() }
    };
    let calls = |id: &str| -> Vec<Call> {
        (0..100)
            .flat_map(|n| {
                [call(Method::Range, "a b".into()), call(Method::Put, format!("jobs/{id}{n}x"))]
            })
            .collect()
    };
    let runs = [calls("7"), calls("8")];
    let mask = Mask::new(runs.iter().map(|run| run.iter().map(|call| &call.key[..])));
    let long = [&runs[0][..]; 4].concat();
    for (samples, expected) in [(true, (94, 306)), (false, (400, 0))] {
        let found = plans(&long, &mask, &["lose-response"].into(), samples);
        assert_eq!((found.all.len(), found.not_sampled), expected);
    }
    let plans = plans(&runs[0], &mask, &usual_kinds(), true).all;
    let first = Vec::from_iter(plans.iter().take(9).map(|plan| plan.fault));
    assert_eq!(first, [LoseResponse, Fail, Hold, Fail, Hold, Fail, Hold, KillLeader, LateWrite]);
    let of = |fault| {
        plans
            .iter()
            .filter(|plan| plan.fault == fault)
            .map(|plan| plan.schedule.to_string())
            .collect::<Vec<_>>()
    };
    let lost = [
        "at the 1st put below jobs/: lose-response",
        "at the 100th put below jobs/: lose-response",
    ];
    assert!(
        of(PlannedFault::LoseResponse)[..2] == lost && of(PlannedFault::LoseResponse).len() == 100,
        "{:?}",
        of(PlannedFault::LoseResponse)
    );
    assert!(
        of(PlannedFault::FailRequest)
            .contains(&"at the 100th range below a%20b: fail-request leader-changed".into())
    );
    assert!(of(PlannedFault::CancelWatch).is_empty() && of(PlannedFault::ExpireLease).is_empty());
    assert!(Plan::read("at 3s: lose-response").is_none());
}

fn report(subject: &str) -> Report {
    Report {
        symptoms: vec![TestSymptom::new(Kind::OtherData, subject.into(), subject.into())],
        request: subject.into(),
        fault: "",
        next: vec![subject.into()],
        clean: vec![subject.into()],
        output: subject.into(),
        schedule: "at the 1st put: lose-response".into(),
        length: Default::default(),
    }
}

#[test]
fn the_known_file_is_read_as_people_save_it_and_only_grows() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("known");
    let text = "\u{feff}# Why\r\n\r\n Accept  OTHER-DATA \"jobs/* .at*\"\r\naccept hang a";
    std::fs::write(&path, text).unwrap();
    for _ in 0..2 {
        let known = Known::read(&path, "").unwrap();
        let accepts = |subject| known.accepts(&report(subject).symptoms[0]);
        assert!(accepts("jobs/a/* .attempts") && !accepts("jobs/* .n") && !accepts("a"));
        known.add(&path, &[report("a")]).unwrap();
    }
    assert_eq!(
        std::fs::read_to_string(&path).unwrap(),
        format!("{text}\r\nfailed at the 1st put: lose-response\r\n")
    );
    assert_eq!(Known::read(&path, "").unwrap().failed.len(), 1);
    let exact = Known::parse("Accept Exactly other-data jobs/*".to_owned(), "").unwrap();
    let accepts = |subject| exact.accepts(&report(subject).symptoms[0]);
    assert!(accepts("jobs/*") && !accepts("jobs/paid") && !accepts("jobs/* .n"));
    for line in ["accept hang", "failed at 1s: heal", "acept hang a", "accept otherdata a"] {
        assert!(
            Known::parse(format!("\n{line}"), "").err().unwrap().starts_with("line 2"),
            "{line}"
        );
    }
}

#[test]
fn a_line_with_a_name_covers_only_that_test() {
    for (end, applies) in [
        ("", true),
        ("in test a.py::t[1]", true),
        (" IN TEST 'a.py::t'", true),
        ("in test a.py::*", true),
        ("in test a.py::t[2]", false),
        ("in test a.py::", false),
    ] {
        let text = format!("accept other-data n {end}\nfailed at the 1st put: lose-response {end}");
        let known = Known::parse(text, "a.py::t[1]").unwrap();
        assert_eq!(
            (known.accepts(&report("n").symptoms[0]), known.failed.len()),
            (applies, applies.into()),
            "{end}"
        );
    }
}

#[test]
fn the_page_lists_the_plans_with_a_bug_first() {
    let plans = vec![
        ("4th".into(), PlanVerdict::Left),
        ("3rd".into(), PlanVerdict::Passed),
        ("2nd".into(), PlanVerdict::PassedOn),
        ("1st".into(), PlanVerdict::Reported(0)),
    ];
    let page =
        Exploration { reports: vec![report("n")], plans, ..Exploration::default() }.to_html();
    let places =
        ["1st", "2nd", "3rd", "4th"].map(|plan| page.find(&format!("<td>{plan}<")).unwrap());
    assert!(places.is_sorted(), "{page}");
}

#[test]
fn the_text_of_a_test_stays_text() {
    let text = "<script>\u{1b}]]>&";
    let (reports, plans) = (vec![report(text)], vec![(text.into(), PlanVerdict::Reported(0))]);
    let found = Exploration { reports, plans, command: text.into(), ..Exploration::default() };
    for page in [found.to_html(), found.to_junit()] {
        assert!(
            page.contains("&lt;script&gt;")
                && !page.contains("<script")
                && !page.contains('\u{1b}'),
            "{page}"
        );
    }
}

#[tokio::test]
async fn a_saved_trace_tells_the_same_as_its_run() {
    let directory = tempfile::tempdir().unwrap();
    let builder = Cluster::builder().members(1).save_traces(directory.path());
    let test = async |cluster: &Cluster| {
        let etcd = cluster.connect(0);
        etcd.put("a", vec![0xff, 0]).await.unwrap_err();
        cluster.journal.printed(b"done", true);
        etcd.put("b\n", "\"é\"").await.map(drop)
    };
    let set_up =
        async |cluster: &Arc<Cluster>| Ok(Closure { test: &test, cluster: Arc::clone(cluster) });
    let schedule = "at the 1st put: lose-response".parse().unwrap();
    let schedule = Some(&schedule);
    let settings = Settings {
        builder: &builder,
        schedule,
        advances: false,
        has_fields: true,
        limit: Duration::MAX,
    };
    let run = trial::run(&set_up, settings).await.unwrap();
    let mut reader = TrialReader::default();
    replay(&std::fs::read_to_string(directory.path().join("1.jsonl")).unwrap(), &mut reader);
    for Trial { run: trial, timeline } in [run, reader.finish()] {
        let calls = trial.calls.iter().map(|call| {
            (&call.key[..], call.value.as_deref().unwrap(), call.has_error(&[StoreError::Timeout]))
        });
        assert_eq!(
            Vec::from_iter(calls),
            [(&b"a"[..], &[0xff, 0][..], true), (b"b\n", "\"é\"".as_bytes(), false)]
        );
        assert_eq!(timeline.steps(), ["at the 1st put below a: lose-response"]);
        assert_eq!((trial.code, trial.output.text()), (Some(0), "done"));
        assert!(trial.data.unwrap().names().any(|name| name == b"a"));
    }
}
