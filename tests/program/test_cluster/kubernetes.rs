//! `kvorum kubernetes` alone, and inside `run`, `failover` and `explore`. Scripts stand in for the programs of Kubernetes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use test_support::server::kvorum;

use super::run::text;
use crate::shell::LONG_TIMEOUT;

/// An API server that writes a key while it starts, and notes each write that fails. Another kvorum takes its port, and
/// answers `/readyz`.
const API_SERVER: &str = r#"#!/bin/sh
printf '%s\n' "$@" >flags
for flag; do
    case $flag in --etcd-servers=*) store=${flag#*=} ;; --secure-port=*) port=${flag#*=} ;; esac
    case $flag in --tls-cert-file=*) cert=${flag#*=} ;; --tls-private-key-file=*) key=${flag#*=} ;; esac
done
for _ in 1 2 3 4 5; do "$KVORUM" etcdctl --endpoints="$store" put /registry/own 1 || echo failed >>met; done
export ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:$port ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:$port
exec "$KVORUM" --in-memory --cert-file="$cert" --key-file="$key" --listen-peer-urls=http://127.0.0.1:0"#;

/// Runs a script with the stand-ins. No fault may meet an API server. Returns what it has printed.
fn script(script: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in [("kube-apiserver", API_SERVER), ("kubectl", "#!/bin/sh\n")] {
        // A file that this process has open for writing could not be run by another thread's child.
        let write = r#"printf '%s\n' "$1" >"$0""#;
        let path = directory.path().join(name);
        assert!(
            Command::new("sh")
                .args(["-c", write])
                .arg(&path)
                .arg(content)
                .status()
                .unwrap()
                .success()
        );
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!(r#"exec 2>&1; {script}; echo "exit code $?""#)])
        .current_dir(&directory);
    command
        .env("KVORUM", kvorum())
        .envs([LONG_TIMEOUT])
        .env("KUBEBUILDER_ASSETS", directory.path())
        .env("KUBECONFIG", "production");
    let output = command
        .env_remove("TEST_ASSET_KUBE_APISERVER")
        .env_remove("TEST_ASSET_KUBECTL")
        .env_remove("KVORUM_KUBERNETES_VERSION")
        .output()
        .unwrap();
    let output = text(&output.stdout);
    assert!(!directory.path().join("met").exists(), "{output}");
    output
}

#[test]
fn explore_refuses_a_control_plane() {
    let output =
        script(r#"echo '"$KVORUM" kubernetes -- true' >test.sh; "$KVORUM" explore -- sh test.sh"#);
    assert!(
        output.contains("use `kvorum failover`") && output.contains("exit code 125"),
        "{output}"
    );
}

#[test]
fn the_mix_spares_the_start_of_each_control_plane_and_goes_on_after_one_has_failed() {
    // `--timeout` is long because, on a busy machine, the last plane can start in the calm of a minute that follows the
    // first round of faults.
    let output = script(
        r#""$KVORUM" run --members=1 --faults=lose-response --seed=0 --timeout=10m -- sh -c '
            plane() { "$KVORUM" kubernetes -- sh -c "while kvorum etcdctl put a b; do sleep 0.2; done"; }
            plane && ! TEST_ASSET_KUBE_APISERVER=/bin/false "$KVORUM" kubernetes -- true && plane'"#,
    );
    assert!(output.contains("exit code 0"), "{output}");
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_probe_reaches_only_the_control_plane_and_only_the_command_is_restarted() {
    let output = script(
        r#"TMPDIR=$PWD "$KVORUM" failover --faults=start,kill-m1 --supervised \
            --probe='echo "$KUBECONFIG" >>seen; [ -e started ] && { [ -e exited ] || ! kvorum test-cluster members | grep -q down; }' \
            -- "$KVORUM" kubernetes --webhook=shop/hooks -- sh -c '[ -e exited ] && exec sleep 600; touch started
                until kvorum test-cluster members | grep -q down; do sleep 0.1; done; touch exited' &&
            [ -e exited ] && [ ! -L k8s-webhook-server ] && ! grep production seen && echo "control planes: $(sort -u seen | wc -l | tr -d ' ')""#,
    );
    for part in
        ["start-without-m1 is left out", "in 1 of 1 scenarios", "control planes: 2", "exit code 0"]
    {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
fn the_api_server_gets_its_proxy_below_a_long_directory() {
    let output = script(
        r#""$KVORUM" run --schedule='at 0s: compact' -- sh -c '
            KVORUM_TEST_DIRECTORY=$PWD/$(printf %0100d 0) "$KVORUM" kubernetes -- sh -c "$0"' '
            grep -o "/[^\"]*/egress" "$(sed -n s/--egress-selector-config-file=//p flags)" >socket
            [ -S "$(cat socket)" ] && echo "it listens" >>result'
            [ -e "$(dirname "$(cat socket)")" ] || echo "it is removed" >>result; cat result"#,
    );
    assert!(output.contains("it listens\nit is removed\n"), "{output}");
}

#[test]
fn the_link_of_a_killed_run_is_removed_and_that_of_a_running_one_is_not() {
    let output = script(
        r#"export TMPDIR=$PWD; link=k8s-webhook-server
            mkdir old && touch old/kvorum.lock && ln -s "$PWD/old" $link
            "$KVORUM" kubernetes --webhook=shop/hooks -w json >ready &
            until [ -s ready ] || ! kill -0 $!; do sleep 0.05; done
            "$KVORUM" kubernetes -- ls $link/serving-certs; kill -9 $!
            timeout 60 sh -c "while [ -L $link ]; do sleep 0.05; done""#,
    );
    assert!(output.contains("tls.crt") && output.contains("exit code 0"), "{output}");
}

#[test]
#[ignore = "needs script of util-linux: just test-tools"]
fn a_command_on_a_terminal_can_use_it_and_leaves_no_child() {
    let output = script(
        r#"echo 'sleep 600 & echo $! >child; [ -t 0 ] && echo "has a terminal" >/dev/tty' >test.sh
            script -qec '"$KVORUM" kubernetes -- sh test.sh && ! kill "$(cat child)"' /dev/null"#,
    );
    assert!(output.contains("has a terminal") && output.contains("exit code 0"), "{output}");
}

#[test]
fn faults_wait_until_envtest_has_installed_its_crds() {
    // The installation counts as complete after a pause of three seconds, which a busy machine can cause too.
    let output = script(
        r#""$KVORUM" run --schedule='at 0s: fail-request too-many-requests --prefix /registry/ --count 100' -- sh -c '
            ETCD_TEST_MEMBERS=3 "$KVORUM" --listen-client-urls=http://127.0.0.1:0 --listen-urls-file=urls.json --exit-with-parent &
            until [ -e urls.json ] || ! kill -0 $!; do sleep 0.05; done
            now_ms() { date +%s%3N; }; previous=$(now_ms)
            "$KVORUM" etcdctl put /registry/services/specs/default/kubernetes 1 || touch met
            for crd in 1 2 3 4 5 6 7 8; do
                sleep 0.5; began=$(now_ms)
                if ! "$KVORUM" etcdctl put /registry/apiextensions.k8s.io/$crd 1; then
                    [ $(($(now_ms) - previous)) -ge 3000 ] || touch met
                    break
                fi
                previous=$began
            done
            while "$KVORUM" etcdctl put /registry/configmaps/a 1; do sleep 0.2; done'"#,
    );
    assert!(output.contains("exit code 0"), "{output}");
}

#[test]
fn kubernetes_says_what_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    for (flags, variable, code, part) in [
        (&[][..], "", 125, "micromamba create"),
        (&[], "", 125, "nor in $PATH. Add --kubernetes-version"),
        (&["--kubernetes-version=../1.36"], "", 2, "write 1.36 or 1.36.2"),
        (&[], "/bin/false", 125, "kube-apiserver has exited with code 1"),
        (&[], "/nowhere", 125, "$TEST_ASSET_KUBE_APISERVER is /nowhere"),
        (&["--apply=crds"], "", 2, "no file \"crds\""),
        (&["kubectl"], "", 2, "write -- before"),
        (&["-w", "json", "--", "true"], "", 2, "leave one of them out"),
        (&["--api-server-flags=--v=2"], "", 125, "add --log-dir"),
        (&["--api-server-flags=--etcd-servers=x"], "", 2, "kvorum sets --etcd-servers"),
        (&["--api-server-flags=--etcd-servers-overrides=x"], "/bin/false", 125, "has exited"),
        (&["--log-dir=/dev/null/logs"], "/bin/false", 125, "check --log-dir"),
        (&["--node=1"], "", 2, "--node"),
        (&["--tls=perhaps"], "", 2, "give true or false"),
        (&["--nodes=101"], "", 2, "from 0 to 100"),
        (&["--webhook=hooks"], "", 2, "is not NAMESPACE/NAME"),
        (&["--webhook=shop/hooks=70000"], "", 2, "no valid port"),
        (&["--webhook=shop/hooks=1,shop/hooks=2"], "", 2, "as in shop/hooks:443=2"),
        (&["--in-cluster"], "", 2, "needs the service account"),
        (&["--in-cluster", "--service-account=a/b", "-w=json"], "", 2, "-- COMMAND"),
        (&["--service-account=shop/a,b"], "", 2, "is not NAMESPACE/NAME"),
        (
            &["--service-account=\"Shop:operator\"\r", "--webhook=shop/hooks:1"],
            "",
            125,
            "micromamba create",
        ),
    ] {
        let mut command = Command::new(kvorum());
        command
            .arg("kubernetes")
            .args(flags)
            .env_remove("KVORUM_KUBERNETES_VERSION")
            .env("PATH", directory.path())
            .env("KUBEBUILDER_ASSETS", directory.path());
        let output = command
            .env("TEST_ASSET_KUBE_APISERVER", variable)
            .env("TEST_ASSET_KUBECTL", "/bin/false")
            .output()
            .unwrap();
        assert!(
            output.status.code() == Some(code) && text(&output.stderr).contains(part),
            "{output:?}"
        );
    }
}

fn assert_operator_is_not_judged(flags: &str, command: &str, reason: &str) {
    let output =
        script(&format!(r#""$KVORUM" failover {flags} -- "$KVORUM" kubernetes -- {command}"#));
    assert!(output.contains(reason) && output.contains("exit code 125"), "{output}");
}

#[test]
fn an_operator_that_keeps_exiting_does_not_pass() {
    assert_operator_is_not_judged(
        "--probe=true --supervised",
        "false",
        "exited with 1 before any fault",
    );
}

#[test]
#[ignore = "takes long: just test-long"]
fn an_operator_that_shows_no_sign_of_work_does_not_pass() {
    // The control plane must start within the timeout, also on a busy machine.
    assert_operator_is_not_judged("--ready=true --timeout=30s", "sleep 600", "give a --probe");
}

#[test]
fn each_end_of_a_cluster_warns_of_a_fault_that_has_affected_nothing() {
    let output = script(
        r#"echo 'act() { "$KVORUM" test-cluster "$@" >/dev/null; }
            act lose-response --prefix /registry/widgets/ && act delay-request 1ms --prefix /registry/shop.example/
            "$KVORUM" etcdctl put /registry/shop.example/widgets/default/lamp on' >test.sh
        "$KVORUM" kubernetes -- sh test.sh
        "$KVORUM" run --schedule='at 0s: advance-revision' -- "$KVORUM" kubernetes -- sh test.sh
        for flag in --listen-control-url=http://127.0.0.1:0 --test-members=1; do
            rm -f urls.json
            "$KVORUM" $flag --listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 \
                --listen-urls-file=urls.json --exit-with-parent &
            until [ -e urls.json ] || ! kill -0 $!; do sleep 0.05; done
            ETCDCTL_ENDPOINTS=$(sed 's/.*"client_urls":\["\([^"]*\)".*/\1/' urls.json) KVORUM_TEST_CLUSTER=urls.json sh test.sh
            kill $!; wait
        done"#,
    );
    let warning = "the fault `lose-response prefix=/registry/widgets/` had no effect; \
                   did you mean the prefix /registry/shop.example/widgets/?";
    for part in [warning, "had no effect"] {
        assert_eq!(output.matches(part).count(), 4, "{part}: {output}");
    }
}

/// The instance `a` leads until it is cut off, and then runs `on_loss`. The instance `b` runs `on_takeover` after that,
/// and leads. After a restart, `a` does not lead again. It also renews a Lease of its own, which must go on after the
/// partition. The invariant also checks that it does not get the API server of the instance that is cut off.
fn cut_off_operator(on_loss: &str, on_takeover: &str) -> String {
    script(&format!(
        r#"echo 'cd "$KVORUM_TEST_DIRECTORY"; me=$KVORUM_TEST_CLIENT; echo "$KUBECONFIG" >$me.config
            renew() {{ timeout 3 kvorum etcdctl put /registry/leases/shop/operator $me && touch $me.leader; }}
            if [ $me = a ] && [ -e lost ]; then
                while :; do timeout 3 kvorum etcdctl put /registry/leases/shop/member-a a; sleep 0.5; done
            elif [ $me = a ]; then
                while renew || ! kvorum test-cluster report | grep -q isolate-client; do
                    timeout 3 kvorum etcdctl put /registry/leases/shop/member-a a; sleep 0.5
                done
                {on_loss}
            fi
            until [ -e lost ]; do sleep 0.1; done
            {on_takeover}
            while :; do renew; sleep 0.5; done' >operator.sh
        "$KVORUM" failover --clients=a,b --faults=instance --invariant='cd "$KVORUM_TEST_DIRECTORY"
            set -- *.leader; [ $# -le 1 ] && {{ [ ! -e lost ] || [ "$KUBECONFIG" = "$(cat b.config)" ]; }}' \
            -- "$KVORUM" kubernetes -- sh operator.sh"#
    ))
}

#[test]
#[ignore = "takes long: just test-long"]
fn an_operator_that_is_cut_off_may_exit_but_must_not_keep_leading() {
    let exits = "rm a.leader; touch lost; exit 1";
    let cases = [
        ("touch lost; exec sleep 600", "", "The check of --invariant failed", "exit code 1"),
        (exits, "", "a takeover of its Lease", "exit code 0"),
        (exits, "exit 2", "The instance b exited with 2", "exit code 1"),
    ];
    super::side_by_side(cases, |(on_loss, on_takeover, part, code)| {
        let output = cut_off_operator(on_loss, on_takeover);
        assert!(output.contains(part) && output.trim_end().ends_with(code), "{part}: {output}");
    });
}
