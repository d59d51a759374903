use std::fs;

use kvorum::pb::mvccpb::KeyValue;
use serde_json::{Value, json};
use time::{Duration, OffsetDateTime};

use super::audit::Reset;
use super::list::{self, Period};
use super::request::Request;
use super::writers::{Write, Writers};
use super::{failure, fields, screen};

/// The history of a store, and the audit log. A test begins at revision 10 and at the time 0.
#[derive(Default)]
struct Plane {
    writes: Vec<Write>,
    entries: Vec<Value>,
    resets: Vec<Reset>,
}

fn at(millis: i64) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::milliseconds(millis)
}

fn object(kind: &str, name: &str, rest: Value) -> Value {
    let mut object = rest;
    object["apiVersion"] = "v1".into();
    object["kind"] = kind.into();
    for (field, value) in [("name", name), ("namespace", "shop"), ("uid", name)] {
        object["metadata"][field] = value.into();
    }
    object
}

fn map(name: &str, size: i64) -> Value {
    object("ConfigMap", name, json!({ "data": { "size": size } }))
}

impl Plane {
    fn store(&mut self, previous: Option<&Value>, current: Option<&Value>) -> i64 {
        let kv = |object: &Value| KeyValue {
            key: "key".into(),
            value: object.to_string().into(),
            ..KeyValue::default()
        };
        let revision = 11 + self.writes.len() as i64;
        self.writes.push(fields::with_each_new_value(
            revision,
            previous.map(kv),
            current.map(kv),
            false,
        ));
        revision
    }

    /// A request that the API server has answered with this object at this revision.
    fn request(
        &mut self,
        who: &str,
        verb: &str,
        [began, ended]: [i64; 2],
        object: &Value,
        revision: i64,
    ) -> &mut Value {
        let time =
            |millis: i64| format!("1970-01-01T00:00:{:02}.{:03}000Z", millis / 1000, millis % 1000);
        let mut response = object.clone();
        response["metadata"]["resourceVersion"] = revision.to_string().into();
        let resource = format!("{}s", object["kind"].as_str().unwrap().to_lowercase());
        self.entries.push(json!({
            "verb": verb, "userAgent": format!("{who}/v1 (linux)"), "user": { "username": "admin" },
            "objectRef": { "resource": resource, "namespace": "shop", "name": object["metadata"]["name"] },
            "responseStatus": { "code": 200 }, "responseObject": response,
            "requestReceivedTimestamp": time(began), "stageTimestamp": time(ended),
        }));
        self.entries.last_mut().unwrap()
    }

    fn patch(&mut self, who: &str, time: i64, previous: &Value, current: &Value) {
        let revision = self.store(Some(previous), Some(current));
        self.request(who, "patch", [time - 1, time], current, revision);
    }

    fn refuse(&mut self, time: i64, object: &Value, status: Value) -> &mut Value {
        let entry = self.request("manager", "update", [time - 1, time], object, 0);
        entry["responseStatus"] = status;
        entry
    }

    /// The lines of the screen and of the file, with single spaces.
    fn texts(&self) -> [Vec<String>; 2] {
        let mut requests = Vec::from_iter(self.entries.iter().filter_map(Request::parse));
        requests.sort_by_key(|request| request.ended);
        let writers = Writers::new(requests, self.resets.clone());
        let lines = list::lines(
            &self.writes,
            &writers,
            Period { revision: 10, began: at(0), ended: at(59_000) },
        );
        let tidy = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        [screen::screen(&lines), screen::whole(&lines)].map(|text| text.lines().map(tidy).collect())
    }

    fn screen(&self) -> Vec<String> {
        let [screen, _] = self.texts();
        screen
    }
}

#[test]
fn a_write_without_effect_is_not_the_writer_and_concurrent_ones_are_all_named() {
    let mut plane = Plane::default();
    plane.patch("manager", 420, &map("a", 1), &map("a", 3));
    plane.request("late", "patch", [430, 440], &map("a", 3), 11);
    let update = plane.request("concurrent", "update", [400, 450], &map("a", 3), 11);
    update["requestObject"] = json!({ "metadata": { "resourceVersion": "11" } });
    plane.patch("one", 500, &map("a", 3), &map("a", 4));
    plane.request("other", "patch", [499, 510], &map("a", 4), 12);
    plane.store(Some(&map("a", 4)), Some(&map("a", 5)));
    assert_eq!(
        plane.screen(),
        [
            "11 0.42s manager patch ConfigMap shop/a .data.size: 1 -> 3",
            "11 0.44s late patch configmaps shop/a changes nothing",
            "11 0.45s concurrent update configmaps shop/a changes nothing",
            "12 0.50s one or other patch ConfigMap shop/a .data.size: 3 -> 4",
            "13 0.50s unknown update ConfigMap shop/a .data.size: 4 -> 5",
        ]
    );
}

#[test]
fn a_write_without_effect_is_not_the_writer_if_the_log_lacks_the_real_one() {
    let mut plane = Plane::default();
    plane.store(Some(&map("a", 1)), Some(&map("a", 2)));
    plane.patch("manager", 20, &map("b", 1), &map("b", 2));
    plane.request("innocent", "patch", [25, 30], &map("a", 2), 11);
    plane.store(Some(&map("b", 2)), Some(&map("b", 1)));
    plane.resets.push(Reset { before: 12, after: 13, ended: at(40) });
    plane.request("innocent", "patch", [45, 50], &map("b", 1), 13);
    assert_eq!(
        plane.screen(),
        [
            "11 0.00s unknown update ConfigMap shop/a .data.size: 1 -> 2",
            "12 0.02s manager patch ConfigMap shop/b .data.size: 1 -> 2",
            "13 0.03s innocent patch configmaps shop/a changes nothing",
            "13 0.05s innocent patch configmaps shop/b changes nothing",
        ]
    );
}

#[test]
fn refusals_with_different_reasons_are_all_shown() {
    let mut plane = Plane::default();
    for number in 1..=5 {
        plane.refuse(
            number,
            &map("a", 1),
            json!({ "code": 422, "message": format!("field {number}") }),
        );
    }
    assert_eq!(plane.screen().len(), 5);
}

#[test]
fn the_writer_of_a_deletion_is_the_one_that_has_ended_it() {
    let mut plane = Plane::default();
    let held = object("Widget", "a", json!({ "metadata": { "finalizers": ["x"] } }));
    let mut terminating = held.clone();
    terminating["metadata"]["deletionTimestamp"] = "now".into();
    let mut released = terminating.clone();
    released["metadata"]["finalizers"] = json!([]);
    let revision = plane.store(Some(&held), Some(&terminating));
    plane.request("test", "delete", [0, 10], &terminating, revision);
    plane.request("impatient", "delete", [15, 20], &terminating, revision);
    plane.store(Some(&terminating), None);
    plane.request("manager", "patch", [25, 30], &released, revision);
    plane.request("dry", "delete", [31, 32], &map("b", 1), 0)["requestObject"] =
        json!({ "dryRun": ["All"] });
    plane.store(Some(&map("b", 1)), None);
    plane.request("cleaner", "delete", [35, 40], &map("b", 1), 0)["responseObject"] =
        json!({ "kind": "Status", "details": { "uid": "b" } });
    assert_eq!(
        plane.screen(),
        [
            r#"11 0.01s test delete Widget shop/a .metadata.deletionTimestamp: (none) -> "now""#,
            "11 0.02s impatient delete widgets shop/a changes nothing",
            "12 0.03s manager delete Widget shop/a by removing its last finalizer",
            "13 0.04s cleaner delete ConfigMap shop/b",
        ]
    );
}

#[test]
fn the_writes_of_a_reset_are_left_out_and_not_given_to_a_later_request() {
    let mut plane = Plane::default();
    plane.store(Some(&map("a", 1)), None);
    plane.request("first", "delete", [0, 10], &map("a", 1), 11);
    plane.store(None, Some(&map("a", 1)));
    plane.store(Some(&map("b", 2)), Some(&map("b", 1)));
    plane.request("manager", "patch", [15, 20], &map("b", 1), 13);
    plane.resets.push(Reset { before: 11, after: 13, ended: at(30) });
    plane.store(Some(&map("a", 1)), None);
    plane.request("second", "delete", [35, 40], &map("a", 1), 14);
    assert_eq!(
        plane.screen(),
        [
            "11 0.01s first delete ConfigMap shop/a",
            "13 0.02s manager or reset patch ConfigMap shop/b .data.size: 2 -> 1",
            "14 0.04s second delete ConfigMap shop/a",
        ]
    );
}

#[test]
fn no_value_of_a_secret_is_shown_even_if_an_error_quotes_it() {
    let mut plane = Plane::default();
    let secret = |value| {
        let annotations = json!({ "kubectl.kubernetes.io/last-applied-configuration": value });
        object(
            "Secret",
            "db",
            json!({ "data": { "password": value }, "metadata": { "annotations": annotations } }),
        )
    };
    let revision = plane.store(None, Some(&secret("hunter2")));
    plane.request("test", "create", [0, 10], &secret("hunter2"), revision);
    plane.patch("test", 20, &secret("hunter2"), &secret("hunter3"));
    let refusals = [
        json!({ "code": 422, "reason": "Invalid", "message": "hunter4", "details": { "causes": [{ "field": "data" }] } }),
        json!({ "code": 403, "reason": "Forbidden", "message": "policy: hunter4" }),
        json!({ "code": 404, "reason": "NotFound", "message": "admission webhook \"x\" denied the request: hunter4" }),
    ];
    for status in refusals {
        plane.refuse(30, &secret("hunter4"), status);
    }
    plane.refuse(
        40,
        &secret("hunter4"),
        json!({ "code": 403, "message": "cannot update secrets" }),
    )["annotations"] = json!({ "authorization.k8s.io/decision": "forbid" });
    for text in plane.texts().map(|lines| lines.join("\n")) {
        assert!(!text.contains("hunter"), "{text}");
        for part in [
            ".data.password: (hidden)",
            "422: Invalid data",
            "webhook \"x\" denied",
            "403: cannot update secrets",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}

#[test]
fn a_long_test_fits_a_screen_with_its_refusal_its_fight_and_its_end() {
    let mut plane = Plane::default();
    let lease = |time: i64| object("Lease", "leader", json!({ "spec": { "renewTime": time } }));
    for round in 0..300 {
        let time = 100 * round + 10;
        let field = |value: i64| {
            object("Widget", "w", json!({ "spec": { format!("field{round}"): value } }))
        };
        plane.patch("test", time, &field(0), &field(1));
        plane.patch("manager", time + 1, &lease(round), &lease(round + 1));
        if (100..150).contains(&round) {
            plane.patch("one", time + 2, &map("a", 1), &map("a", 2));
            plane.patch("other", time + 3, &map("a", 2), &map("a", 1));
        }
    }
    plane.refuse(20_005, &map("b", 1), json!({ "code": 403, "message": "forbidden\n\u{1b}[2J" }));
    let [screen, whole] = plane.texts();
    assert_eq!((screen.len(), whole.len()), (screen::LINES_MAX + 1, 701));
    let text = screen.join("\n");
    for part in [
        "test patch Widget shop/w .spec.field0: 0 -> 1",
        "one patch ConfigMap shop/a .data.size: 1 -> 2 (repeated 48 times)",
        "other patch ConfigMap shop/a .data.size: 2 -> 1 (repeated 48 times)",
        "manager update configmaps shop/b is refused with 403: forbidden [2J",
        ".spec.field299: 0 -> 1\n(269 other lines are left out)",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("Lease"), "{text}");
}

#[test]
fn each_value_of_a_new_object_or_status_has_a_field() {
    let mut plane = Plane::default();
    let new =
        object("Widget", "a", json!({ "spec": { "ports": [{ "port": 80 }], "selector": {} } }));
    let mut ready = new.clone();
    ready["status"] = json!({ "conditions": [{ "lastTransitionTime": "now", "type": "Ready" }] });
    let revision = plane.store(None, Some(&new));
    plane.request("test", "create", [0, 10], &new, revision);
    plane.patch("manager", 20, &new, &ready);
    assert_eq!(
        plane.screen(),
        [
            "11 0.01s test create Widget shop/a .spec.ports[0].port: 80, .spec.selector: {}",
            r#"12 0.02s manager patch Widget shop/a .status.conditions[0].type: (none) -> "Ready", .status.conditions[0].lastTransitionTime: (none) -> "now""#,
        ]
    );
}

#[test]
fn only_the_last_failures_are_kept_and_no_other_file_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let others = ["kvorum-1-test.db", "backup.db", "kvorum-0000000000000000-test.log"];
    let own = |number: u8| ["db", "txt"].map(|end| format!("kvorum-{number:016}-test.{end}"));
    for name in (0..13).flat_map(own).chain(others.map(str::to_owned)) {
        fs::write(directory.path().join(name), "").unwrap();
    }
    failure::delete_oldest(directory.path(), at(0)).unwrap();
    assert_eq!(
        fs::read_dir(directory.path()).unwrap().count(),
        2 * 13 + 3,
        "all are of this suite"
    );
    failure::delete_oldest(directory.path(), at(1)).unwrap();
    let left = fs::read_dir(directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let expected = (3..13).flat_map(own).chain(others.map(str::to_owned));
    assert_eq!(left.collect::<std::collections::BTreeSet<_>>(), expected.collect());
}
