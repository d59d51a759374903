use std::time::Duration;

use serde_json::Value;

use super::chart::{self, BlamedWatch};
use super::markup::escaped;
use crate::model::tests::{STEP, events};
use crate::timeline::Timeline;
use crate::timeline::tests::leader_is_killed;
use crate::trace::Reader as _;

#[test]
fn json_has_the_unavailable_times_of_each_action() {
    let report: Value = serde_json::from_str(&leader_is_killed().to_json()).unwrap();
    assert_eq!(report["program"], "etcd 3.7.4");
    assert_eq!(report["longest_unavailable_ms"]["writes"], 300);
    let kill = &report["actions"][0];
    assert_eq!((&kill["action"], &kill["member"]), (&"kill leader".into(), &"m1".into()));
    assert_eq!(kill["unavailable_ms"], serde_json::json!({"reads": 300, "writes": 300}));
    assert_eq!(kill["unavailable_on_members_ms"]["reads"]["m1"], 2001);
    let leader = serde_json::json!({"after_ms": 300, "member": "m2", "term": 3});
    assert_eq!(kill["new_leader"], leader);
    assert_eq!(report["actions"][1]["unavailable_ms"]["writes"], 0);
    assert_eq!(report["members"][0]["states"][1]["state"], "down");
    assert_eq!(report["requests"][0]["failed"], 200);
    assert_eq!(report["failed_or_slow"].as_array().unwrap().len(), 6);
}

/// Checks that each element is closed, and returns the names of all.
fn elements(xml: &str) -> Vec<String> {
    let (mut open, mut all) = (Vec::new(), Vec::new());
    for part in xml.split('<').skip(1) {
        let (tag, _) = part.split_once('>').unwrap();
        let name = tag.trim_matches('/').split_whitespace().next().unwrap().to_owned();
        if tag.starts_with('/') {
            assert_eq!(open.pop().as_ref(), Some(&name), "{part}");
        } else if !tag.ends_with('/') && !["!doctype", "meta"].contains(&&*name) {
            open.push(name.clone());
        }
        all.push(name);
    }
    assert!(open.is_empty(), "not closed: {open:?}");
    all
}

#[test]
fn the_page_is_complete_and_loads_nothing() {
    let page = leader_is_killed().to_html();
    let elements = elements(&page);
    for name in ["script", "link", "img", "iframe"] {
        assert!(!elements.iter().any(|element| element == name), "{name}");
    }
    let links = page.matches("://").count();
    assert_eq!(links, page.matches("http://www.w3.org/2000/svg").count(), "a link to a server");
    for text in [
        "kill leader (m1)",
        "300 ms",
        "<small>m1: 2.00 s</small>",
        "m2 after 300 ms",
        "leader, term 3",
        "members of etcd 3.7.4",
    ] {
        assert!(page.contains(text), "{text}");
    }
}

#[test]
fn text_of_users_is_escaped() {
    let name = "<script>alert('1')</script> & \"more\"\u{0}";
    let mut timeline = Timeline::new(name, name.to_owned(), 1);
    let ms = Duration::from_millis;
    timeline.record_request(name, Some(name), ms(0), ms(100), Err(name.to_owned()));
    timeline.finish(ms(1000));
    for page in [timeline.to_html(), timeline.to_svg()] {
        assert!(!elements(&page).contains(&"script".to_owned()));
        assert!(!page.contains('\u{0}'));
    }
    assert_eq!(escaped("a<b>&'\"\u{1}"), "a&lt;b&gt;&amp;&#39;&quot;\u{fffd}");
}

#[test]
fn an_empty_run_has_a_report() {
    let mut timeline = Timeline::new("", String::new(), 1);
    timeline.finish(Duration::ZERO);
    elements(&timeline.to_html());
    assert!(timeline.to_json().ends_with("}\n"));
}

#[test]
fn the_text_is_a_table_of_the_actions() {
    let text = leader_is_killed().to_string();
    let expected = "\
program: etcd 3.7.4
time    action            writes unavailable  reads unavailable  new leader
1.00 s  kill leader (m1)  300 ms              300 ms             m2 after 300 ms
3.00 s  restart all       under 50 ms         under 50 ms
";
    assert_eq!(text, expected);
}

/// The timeline of these steps of [`events`].
fn timeline_of(steps: &str) -> Timeline {
    let mut timeline = Timeline::new("kvorum", String::new(), 1);
    let mut now = Duration::ZERO;
    for (number, step) in (1..).zip(steps.split(", ")) {
        now += STEP;
        events(step, number).iter().for_each(|event| timeline.read(now, event));
    }
    timeline.finish(now + STEP);
    timeline
}

#[test]
fn a_waiter_is_drawn_as_a_holder_only_after_its_turn_has_come() {
    let queue = "a: grant 1 7 5, a: queue 1 7, b: grant 1 8 5, b: queue 1 8, wait";
    let (holds, waits) = ("<title>&quot;lock/8&quot;</title>", "&quot;lock/8&quot;: waits");
    let picture = timeline_of(queue).to_svg();
    assert!(picture.contains(waits) && !picture.contains(holds), "{picture}");
    assert!(picture.contains("<title>&quot;lock/7&quot;</title>"), "{picture}");
    let picture = timeline_of(&format!("{queue}, a: revoke 1 7")).to_svg();
    assert!(picture.contains(waits) && picture.contains(holds), "{picture}");
}

#[test]
fn a_blamed_watch_has_a_row_of_its_own_even_after_thousands_of_others() {
    let others = "grant 1 7 5, revoke 1 7, ".repeat(2500);
    let timeline = timeline_of(&format!("{others}watch 1 1, pause 1, wait"));
    let blamed = BlamedWatch { client: "command".into(), key: "\"jobs/\"".into() };
    let picture = chart::svg(&timeline, &[blamed]);
    assert!(picture.contains(">watch &quot;jobs/&quot;<"), "{picture}");
    assert!(picture.contains("&quot;jobs/&quot;: gets no events"), "{picture}");
}

#[test]
fn a_client_without_failed_requests_has_no_empty_row() {
    let picture = timeline_of("list 1, wait").to_svg();
    assert!(picture.contains(">command</text>"), "{picture}");
    assert!(picture.contains(">no failed requests</text>"), "{picture}");
}

#[test]
fn the_page_of_a_run_has_its_bugs_before_the_output_and_the_chart() {
    let mut timeline =
        timeline_of("watch 1 1, kill 1, closed 1 1, unnamed: change 2, watch-present 2 2, wait");
    timeline.set_command("./service", "its output");
    let page = timeline.to_html();
    let places = ["<h2>Bug ", "its output", "<svg"].map(|part| page.find(part).expect(part));
    assert!(places.is_sorted(), "{page}");
}
