//! Follows pods through their steps, with a clock of the test.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::conditions;
use super::container::Inputs;
use super::image_rules::{self, Behaviour, Rule};
use super::pod_status::{Step, is_own};
use super::timers::Timers;
use crate::program::json::{items, text};

const POLL: Duration = Duration::from_millis(250);

/// A kubelet with one pod.
struct Node {
    pod: Value,
    rules: Vec<Rule>,
    timers: Timers,
    began: Instant,
    elapsed: Duration,
    events: Vec<String>,
}

impl Node {
    /// The containers are named after their images. `init+` is a sidecar.
    fn new(policy: &str, init: &[&str], main: &[&str]) -> Node {
        let container = |image: &&str| {
            let name = image.trim_end_matches(['+', ':']);
            let policy = image.ends_with('+').then_some("Always");
            json!({ "name": name, "image": image.trim_end_matches('+'), "resources": {}, "restartPolicy": policy })
        };
        let mut pod = json!({
            "metadata": { "namespace": "shop", "name": "lamp", "uid": "1", "generation": 1 },
            "spec": {
                "restartPolicy": policy,
                "initContainers": init.iter().map(container).collect::<Value>(),
                "containers": main.iter().map(container).collect::<Value>(),
            },
        });
        pod["status"] = Step::admit(&pod, "0").status();
        let began = Instant::now();
        let (rules, events) = (Vec::new(), Vec::new());
        Node { pod, rules, timers: Timers::new(began), began, elapsed: Duration::ZERO, events }
    }

    fn with(mut self, behaviour: Behaviour, images: &str) -> Node {
        self.rules = Rule::parse_valid(behaviour, images);
        self
    }

    fn let_another_client_manage(&mut self) {
        let fields =
            json!({ "f:status": { "f:containerStatuses": {}, "f:initContainerStatuses": {} } });
        self.pod["metadata"]["managedFields"] = json!([{ "manager": "test", "fieldsV1": fields }]);
    }

    fn delete(&mut self) {
        self.pod["metadata"]["deletionTimestamp"] = "0".into();
        self.pod["metadata"]["deletionGracePeriodSeconds"] = 30.into();
    }

    /// Takes the steps of so many seconds, for as long as a kubelet would. Returns each status with its second.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let (end, mut statuses) = (self.elapsed + Duration::from_secs(seconds), Vec::new());
        while self.elapsed <= end && ["Pending", "Running"].contains(&self.phase()) {
            assert!(is_own(&self.pod) && statuses.len() < 100, "{statuses:#?}");
            let now = self.elapsed.as_secs().to_string();
            let inputs = |spec: &Value, status: &Value| Inputs {
                listed: image_rules::choose(&self.rules, spec).map(|rule| rule.behaviour),
                timer: self.timers.observe(&self.pod, status, self.began + self.elapsed),
            };
            let step = if self.pod["metadata"]["deletionTimestamp"].is_null() {
                Step::advance(&self.pod, &now, inputs)
            } else {
                Step::terminate(&self.pod, &now, inputs)
            };
            let events = step.events().into_iter().map(|event| event.describe(&self.pod, 34));
            self.events.extend(events.map(|event| format!("{}: {}", event.reason, event.message)));
            if step.has_changed() {
                self.pod["status"] = step.status();
                statuses.push(format!("{now}s {}", self.summary()));
            } else if step.is_due() {
                self.elapsed += POLL;
            } else {
                break;
            }
        }
        statuses
    }

    fn phase(&self) -> &str {
        text(&self.pod, "/status/phase")
    }

    /// The phase, whether the pod is ready, and the state and the restart count of each container.
    fn summary(&self) -> String {
        let mut words = vec![self.phase().to_owned()];
        if conditions::find(&self.pod, "Ready")["status"] == "True" {
            words.push("ready".to_owned());
        }
        let init = items(&self.pod, "/status/initContainerStatuses");
        for status in init.chain(items(&self.pod, "/status/containerStatuses")) {
            let state = match (&status["state"]["terminated"], &status["state"]["waiting"]) {
                (Value::Null, Value::Null) => "running".to_owned(),
                (Value::Null, waiting) => text(waiting, "/reason").to_owned(),
                (exit, _) => format!("exit {}", exit["exitCode"]),
            };
            words.push(format!("[{state} {}]", status["restartCount"]));
        }
        words.join(" ")
    }

    fn container(&self) -> &Value {
        &self.pod["status"]["containerStatuses"][0]
    }

    fn reasons(&self) -> String {
        Vec::from_iter(self.events.iter().map(|event| event.split(':').next().unwrap())).join(" ")
    }
}

#[test]
fn a_healthy_pod_has_the_statuses_and_events_of_a_kubelet() {
    let mut node = Node::new("Always", &[], &["web", "agent"]);
    assert_eq!(node.summary(), "Pending [ContainerCreating 0] [ContainerCreating 0]");
    assert_eq!(node.container()["containerID"], Value::Null);
    let unready = &conditions::find(&node.pod, "Ready")["message"];
    assert_eq!(unready, "containers with unready status: [web agent]");

    node.pod["spec"]["containers"][0]["imagePullPolicy"] = "Always".into();
    assert_eq!(node.run(600), ["0s Running ready [running 0] [running 0]"]);
    assert_eq!(node.reasons(), "Pulling Pulled Created Started Pulled Created Started");
    assert_eq!(node.events[3], "Started: Started container web");
    // The statuses are sorted by their names.
    assert_eq!(node.container()["image"], "docker.io/library/agent:latest");
    let kinds = Vec::from_iter(items(&node.pod, "/status/conditions").map(|one| &one["type"]));
    let expected =
        ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];
    assert_eq!(kinds, expected);

    node.delete();
    assert_eq!(node.run(0), ["0s Succeeded [exit 0 0] [exit 0 0]"]);
    assert_eq!(node.events.last().unwrap(), "Killing: Stopping container agent");
}

#[test]
fn a_container_that_crashes_is_never_ready_and_restarts_with_the_backoff_of_a_kubelet() {
    let mut node = Node::new("Always", &[], &["web"]).with(Behaviour::Crash, "web");
    let expected = [
        "0s Running [exit 1 0]",
        "0s Running [exit 1 1]",
        "1s Running [CrashLoopBackOff 1]",
        "15s Running [exit 1 2]",
        "16s Running [CrashLoopBackOff 2]",
        "40s Running [exit 1 3]",
        "41s Running [CrashLoopBackOff 3]",
    ];
    assert_eq!(node.run(60), expected);
    assert_eq!(node.container()["lastState"]["terminated"]["finishedAt"], "40");
    node.run(1000);
    let message = &node.container()["state"]["waiting"]["message"];
    assert_eq!(message, "back-off 5m0s restarting failed container=web pod=lamp_shop(1)");

    node.rules.clear();
    assert_eq!(node.run(0), ["1060s Running ready [running 9]"]);
    assert_eq!(node.container()["lastState"]["terminated"]["exitCode"], 1);
}

#[test]
fn the_restart_policy_decides_what_follows_an_exit() {
    for (policy, behaviour, expected) in [
        ("Never", Behaviour::Crash, "Failed [exit 1 0]"),
        ("OnFailure", Behaviour::Crash, "Running [CrashLoopBackOff 1]"),
        ("OnFailure", Behaviour::Succeed, "Succeeded [exit 0 0]"),
        ("Always", Behaviour::Succeed, "Running [CrashLoopBackOff 1]"),
        ("Never", Behaviour::Run, "Running ready [running 0]"),
    ] {
        let mut new = Node::new(policy, &[], &["web"]).with(behaviour, "web");
        new.run(5);
        let mut running = Node::new(policy, &[], &["web"]).with(Behaviour::Run, "web");
        running.run(5);
        running = running.with(behaviour, "web");
        running.run(5);
        assert_eq!([new.summary(), running.summary()], [expected; 2], "{policy} {behaviour:?}");
    }
    let mut node = Node::new("Never", &[], &["web"]).with(Behaviour::Crash, "web");
    node.pod["spec"]["containers"][0]["restartPolicyRules"] =
        json!([{ "action": "Restart", "exitCodes": { "operator": "NotIn", "values": [0] } }]);
    assert_eq!(node.run(5).last().unwrap(), "1s Running [CrashLoopBackOff 1]");
}

#[test]
fn a_pull_that_fails_is_repeated_until_the_image_exists() {
    let mut node = Node::new("Always", &[], &["web"]).with(Behaviour::FailPull, "web");
    let expected = [
        "0s Pending [ErrImagePull 0]",
        "5s Pending [ImagePullBackOff 0]",
        "15s Pending [ErrImagePull 0]",
        "20s Pending [ImagePullBackOff 0]",
        "40s Pending [ErrImagePull 0]",
    ];
    assert_eq!(node.run(40), expected);
    assert!(node.reasons().starts_with("Pulling Failed Failed BackOff Failed Pulling"));
    node.rules.clear();
    assert_eq!(node.run(0), ["40s Running ready [running 0]"]);
    assert!(node.reasons().ends_with("Pulling Pulled Created Started"));

    let mut node = Node::new("Always", &[], &["web"]).with(Behaviour::FailPull, "web");
    node.pod["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    assert_eq!(node.run(600), ["0s Pending [ErrImageNeverPull 0]"]);
}

#[test]
fn init_containers_and_sidecars_follow_only_the_rules_for_failures() {
    let (done, blocked) = ("Succeeded [exit 0 0] [exit 0 0] [exit 0 0]", "[PodInitializing 0]");
    for (policy, behaviour, images, expected) in [
        ("Never", Behaviour::Succeed, "*", done.to_owned()),
        ("Never", Behaviour::Run, "*", "Running ready [running 0] [exit 0 0] [running 0]".into()),
        ("Never", Behaviour::Crash, "init", format!("Failed [exit 0 0] [exit 1 0] {blocked}")),
        (
            "Always",
            Behaviour::Crash,
            "init",
            format!("Pending [running 0] [CrashLoopBackOff 1] {blocked}"),
        ),
        (
            "Never",
            Behaviour::Crash,
            "proxy",
            format!("Pending [CrashLoopBackOff 1] {blocked} {blocked}"),
        ),
        (
            "Never",
            Behaviour::FailPull,
            "init",
            format!("Pending [running 0] [ErrImagePull 0] {blocked}"),
        ),
    ] {
        let mut node = Node::new(policy, &["proxy+", "init"], &["web"]).with(behaviour, images);
        node.run(2);
        assert_eq!(node.summary(), expected, "{policy} {behaviour:?} {images}");
    }
    let mut node = Node::new("Always", &["proxy+", "init"], &["web"]);
    node.run(0);
    node = node.with(Behaviour::Crash, "proxy, init");
    node.run(2);
    assert_eq!(node.summary(), "Running [CrashLoopBackOff 1] [exit 0 0] [running 0]");
    assert_eq!(conditions::find(&node.pod, "Initialized")["status"], "True");
}

#[test]
fn a_deleted_pod_ends_from_each_state() {
    for (policy, init, behaviour, expected) in [
        ("Never", &[][..], Behaviour::Run, "2s Failed [exit 143 0]"),
        ("Always", &[], Behaviour::IgnoreSigterm, "32s Failed [exit 137 0]"),
        ("Always", &[], Behaviour::Crash, "2s Failed [exit 1 1]"),
        ("Always", &[], Behaviour::FailPull, "2s Failed [exit 137 0]"),
        ("Always", &["a"], Behaviour::Crash, "2s Failed [exit 1 1] [PodInitializing 0]"),
        ("Always", &["a"], Behaviour::FailPull, "2s Failed [ErrImagePull 0] [PodInitializing 0]"),
    ] {
        let mut node = Node::new(policy, init, &["web"]).with(behaviour, "*");
        node.run(2);
        node.elapsed = Duration::from_secs(2) + POLL;
        node.delete();
        assert_eq!(node.run(60), [expected], "{behaviour:?}");
        assert!(node.reasons().matches("Killing").count() <= 1, "{}", node.reasons());
    }
}

#[test]
fn a_refused_container_waits_until_its_image_is_corrected() {
    for (init, main, expected) in [
        ("a:", "b", "0s Pending [InvalidImageName 0] [PodInitializing 0]"),
        ("a", "b:", "0s Pending [exit 0 0] [InvalidImageName 0]"),
    ] {
        let mut node = Node::new("Always", &[init], &[main]);
        assert_eq!(node.run(600), [expected]);
        assert!(node.reasons().ends_with("InspectFailed Failed"));
        node.pod["spec"] = Node::new("Always", &["a"], &["b"]).pod["spec"].take();
        assert_eq!(node.run(0), ["0s Running ready [exit 0 0] [running 0]"]);
    }
}

#[test]
fn a_resize_keeps_the_container_and_a_new_image_restarts_it() {
    let mut node = Node::new("Always", &["a"], &["b"]).with(Behaviour::FailPull, "typo");
    node.run(0);
    node.elapsed = Duration::from_secs(2);
    node.pod["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": "2" } });
    node.pod["spec"]["initContainers"][0]["image"] = "a:".into();
    assert_eq!(node.run(0), ["2s Running ready [exit 0 0] [running 0]"]);
    assert_eq!(node.container()["allocatedResources"]["cpu"], "2");
    assert_eq!(conditions::find(&node.pod, "Ready")["lastTransitionTime"], "0");

    node.pod["spec"]["containers"][0]["image"] = "typo".into();
    assert_eq!(node.run(0), ["2s Running [exit 0 0] [ErrImagePull 0]"]);
    node.pod["spec"]["containers"][0]["image"] = "c".into();
    assert_eq!(node.run(0), ["2s Running ready [exit 0 0] [running 1]"]);
    assert_eq!(node.container()["state"]["running"]["startedAt"], "2");
}

#[test]
fn a_pod_is_ready_only_when_another_controller_has_opened_its_gate() {
    let mut node = Node::new("Always", &[], &["web"]);
    node.pod["spec"]["readinessGates"] = json!([{ "conditionType": "example.com/balancer" }]);
    assert_eq!(node.run(600), ["0s Running [running 0]"]);
    let open = json!({ "type": "example.com/balancer", "status": "True" });
    node.pod["status"]["conditions"].as_array_mut().unwrap().push(open.clone());
    assert_eq!(node.run(600), ["0s Running ready [running 0]"]);
    assert_eq!(conditions::find(&node.pod, "example.com/balancer"), &open);
}

#[test]
fn a_container_is_never_ready_if_its_probe_names_a_port_that_it_lacks() {
    for (port, expected) in [
        (json!("http"), "0s Running ready [running 0]"),
        (json!(81), "0s Running ready [running 0]"),
        (json!("web"), "0s Running [running 0]"),
    ] {
        let mut node = Node::new("Always", &[], &["web"]);
        node.pod["spec"]["containers"][0]["ports"] = json!([{ "name": "http" }]);
        node.pod["spec"]["containers"][0]["readinessProbe"] =
            json!({ "httpGet": { "port": port } });
        assert_eq!(node.run(600), [expected]);
    }
}

#[test]
fn a_status_that_a_reset_puts_back_stays_for_seconds() {
    for behaviour in [Behaviour::Crash, Behaviour::FailPull] {
        let mut node = Node::new("Always", &[], &["web"]).with(behaviour, "web");
        node.run(2);
        let saved = node.pod.clone();
        node.run(1000);
        node.pod = saved;
        assert_eq!(node.run(2), [""; 0], "{behaviour:?}");
    }
}

#[test]
fn a_status_that_a_test_has_written_is_not_kvorums() {
    let mut node = Node::new("Always", &["a"], &["b"]);
    node.run(0);
    node.pod["status"]["podIP"] = "198.18.0.1".into();
    node.let_another_client_manage();
    let mut failed_init = node.pod.clone();
    failed_init["status"]["initContainerStatuses"][0]["state"]["terminated"]["exitCode"] = 1.into();
    assert!(!is_own(&failed_init));
    for (name, value, expected) in [
        ("volumeMounts", Value::Null, true),
        ("state", json!({ "waiting": { "reason": "CrashLoopBackOff" } }), false),
        ("state", json!({ "terminated": { "exitCode": 1 } }), false),
        ("state", json!({ "waiting": { "reason": "ContainerCreating" } }), false),
        ("state", json!({ "waiting": { "reason": "ImagePullBackOff" } }), false),
        ("ready", json!(false), false),
        ("containerID", Value::Null, false),
    ] {
        let mut changed = node.pod.clone();
        changed["status"]["containerStatuses"][0][name] = value;
        assert_eq!(is_own(&changed), expected, "{changed}");
    }
}

#[test]
fn each_state_stays_kvorums_after_an_older_client_has_updated_the_status() {
    for behaviour in [Behaviour::Run, Behaviour::Succeed, Behaviour::Crash, Behaviour::FailPull] {
        for (init, main) in [(&[][..], "web"), (&["init"], "web"), (&[], "web:")] {
            let new = || Node::new("Always", init, &[main]).with(behaviour, "*");
            let mut managed = new();
            managed.let_another_client_manage();
            assert_eq!(managed.run(60), new().run(60), "{behaviour:?} {init:?} {main}");
        }
    }
}
