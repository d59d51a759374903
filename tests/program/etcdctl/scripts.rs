//! kvorum's etcdctl and etcdutl in scripts: which server they use, and when they fail.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use test_common::ca::Ca;
use test_common::cluster::Cluster;
use test_common::judge;
use test_common::scrape::Scrape;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use crate::shell::{Shell, expect_end};

/// A `--command-timeout` that a test must outlast, and within which a busy machine still answers.
const TIMEOUT: Duration = Duration::from_secs(6);
/// A time that is just longer than [`TIMEOUT`].
const BEYOND_TIMEOUT: Duration = Duration::from_millis(6500);

fn single(flags: &[&str]) -> (TestServer, Shell) {
    let server = TestServer::start(&kvorum(), &[flags, &["--bcrypt-cost=4"]].concat());
    let shell = Shell::new(&server.client_url());
    (server, shell)
}

fn until_output(shell: &Shell, script: &str, expected: impl Fn(&str) -> bool) {
    until_blocking(script, || expected(&shell.run(script).1).then_some(()));
}

#[test]
fn a_command_that_is_understood_in_part_changes_nothing() {
    let (_server, shell) = single(&[]);
    for (script, code, text) in [
        ("etcdctl put k two words", 128, "in quotes"),
        ("etcdctl get a b c", 128, "in quotes"),
        ("etcdctl defrag other:2379", 128, "--endpoints"),
        ("etcdctl member list other:2379", 128, "--endpoints"),
        ("etcdctl --discovery-srv= put k v", 0, "OK"),
        ("etcdctl del k; ETCDCTL_ENDPOINTS= etcdctl --discovery-srv= put k v", 1, "is empty"),
        ("etcdctl --command-timeout=0 put k v", 1, "context deadline exceeded"),
        (r#"printf '\nput k {"a": 1}\n\n\n' | etcdctl txn"#, 128, "in quotes"),
        (r#"printf '\nput k "a b\n\n\n' | etcdctl txn"#, 3, "check its quotes"),
        (
            r#"printf 'ver("k") = "0" && ver("l") = "1"\n\nput k v\n\n\n' | etcdctl txn"#,
            3,
            "own line",
        ),
        (r"printf '\n\n\nput k v\n\n' | etcdctl txn", 3, "continues after"),
        (r"printf '\nput k v\n' | etcdctl txn", 3, "empty line"),
        (r"printf '\nput k v\n\nput k cut' | etcdctl txn", 3, "line end"),
        (r"printf 'one\ntwo\n' | etcdctl user add bob", 128, "different"),
        ("etcdctl lease keep-alive 4d2", 2, "lease not found"),
    ] {
        shell.expect(script, code, text);
    }
    assert_eq!(shell.ok("etcdctl get k; etcdctl user list"), "");
}

#[test]
fn input_is_read_as_scripts_give_it() {
    let (_server, shell) = single(&[]);
    for (script, text) in [
        (r#"ETCDCTL_ENDPOINTS="\"$ETCDCTL_ENDPOINTS\"" etcdctl put k v"#, "OK"),
        (r#"etcdctl --endpoints="['${ETCDCTL_ENDPOINTS^^}',]" put k v"#, "OK"),
        ("ETCDCTL_COMMAND_TIMEOUT=30 etcdctl --command-timeout=30s put k v", "OK"),
        ("! ETCDCTL_COMMAND_TIMEOUT=30 etcdctl put k v", "that of ETCDCTL_COMMAND_TIMEOUT"),
        ("! printf 'watch --rev=x k\\nnothing\\n' | etcdctl watch -i", "nothing (only support"),
        ("ETCDCTL_DISCOVERY_SRV=none.invalid etcdctl --endpoints=$ETCDCTL_ENDPOINTS put k v", "OK"),
        (
            "ETCDCTL_ENDPOINT=other etcdctl put k v",
            "ETCDCTL_ENDPOINT has no effect; did you mean ETCDCTL_ENDPOINTS?",
        ),
        ("etcdctl --dial-timeout=0 --keepalive-time=0 put k v", "OK"),
        ("etcdctl put k empty '' && etcdctl get k l ''", "OK\nk\nempty\n"),
        ("etcdctl member list ''", "started"),
        (r"printf '\nput k w\n\nget k\n' | etcdctl txn", "SUCCESS"),
        (r"printf 'secret\r\nsecret\r\n' | etcdctl user add root; etcdctl auth enable", "Enabled"),
        ("ETCDCTL_USER=\"'root:secret'\" etcdctl get k", "k\nw\n"),
    ] {
        shell.expect(script, 0, text);
    }
}

#[test]
fn a_misspelled_variable_with_another_server_stops_the_command() {
    let (_server, shell) = single(&[]);
    for name in ["ETCDCTL_ENDPOINT", "etcdctl_endpoints", "ETCDCTL_DISCOVERYSRV"] {
        // Without this, the command would go to the default port of this machine.
        let script = format!("unset ETCDCTL_ENDPOINTS; {name}=other:2379 etcdctl endpoint status");
        shell.expect(&script, 128, &format!("{name} has no effect, so the command would go to"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_variable_for_all_members_applies_to_the_endpoint_commands() {
    let cluster = Cluster::start(&[]).await;
    let urls: Vec<String> = cluster.members.iter().map(|member| member.client_url()).collect();
    let mut shell = Shell::new(&urls[0]);
    shell.set("ETCDCTL_CLUSTER", true);
    until_output(&shell, "etcdctl member list", |list| urls.iter().all(|url| list.contains(url)));
    for (command, members, has_warning) in [
        ("endpoint health", 3, false),
        ("endpoint status", 3, false),
        ("endpoint hashkv", 3, false),
        ("endpoint health --cluster=false", 1, false),
        ("defrag", 1, true),
        ("defrag --cluster", 3, false),
    ] {
        let output = shell.ok(&format!("etcdctl {command}"));
        let named = urls.iter().filter(|url| output.contains(*url)).count();
        assert_eq!(named, members, "{command}: {output}");
        assert_eq!(output.contains("Warning"), has_warning, "{command}: {output}");
    }
}

#[test]
fn output_that_is_lost_is_an_error_unless_the_reader_has_left() {
    let (_server, shell) = single(&[]);
    shell.ok("head -c 300000 /dev/zero | etcdctl put k; kvorum state save state");
    let commands = [
        "etcdctl get k",
        "etcdctl watch --rev=1 k",
        "etcdutl version",
        "kvorum --help",
        "kvorum history k",
    ];
    for command in commands {
        shell.expect(&format!("{command} > /dev/full"), 1, "cannot write to standard output");
        assert_eq!(shell.ok(&format!("{command} | head -c 1 | wc -c")), "1\n");
    }
    shell.expect("etcdctl del k; kvorum state diff state > /dev/full", 2, "cannot write");
    let with_one_down =
        format!("etcdctl --endpoints=:{} --command-timeout=1s endpoint health | true", free_port());
    shell.expect(&with_one_down, 1, "unhealthy");
}

#[test]
fn a_lock_that_is_lost_under_its_command_is_an_error() {
    let (_server, shell) = single(&[]);
    let lose = ["etcdctl del $ETCD_LOCK_KEY", "etcdctl lease revoke ${ETCD_LOCK_KEY#*/}"];
    for lose in lose {
        let lock = "etcdctl lock --ttl=600 job -- sh -c";
        shell.expect(&format!("{lock} '{lose}; sleep 600'"), 1, "the lock was lost while");
        shell.expect(&format!("{lock} 'trap \"\" TERM; {lose}'"), 1, "the lock was lost while");
        shell.expect(&format!("{lock} 'trap \"\" TERM; {lose}; exit 7'"), 7, "exit status 7");
    }
    let mut holder = shell.start("exec etcdctl lock --ttl=600 job");
    holder.wait_for_log("job/");
    shell.ok("etcdctl del --prefix job/");
    assert_eq!(holder.ended().code(), Some(1));
    shell.ok("etcdctl lock --ttl=600 job true");
}

#[test]
fn the_command_of_a_lock_ends_with_all_its_processes_when_its_holder_does() {
    let (server, shell) = single(&[]);
    let start = |name: &str, ttl_secs: u32, prepare: &str| {
        let job = format!("{prepare}; sleep 600 & echo $! > {name}; echo began; wait");
        let holder =
            shell.start(&format!("exec etcdctl lock --ttl={ttl_secs} {name} -- sh -c '{job}'"));
        holder.wait_for_log("began");
        holder
    };
    let runs = |name: &str| format!("kill -0 $(cat {name}) 2> /dev/null && echo runs");
    let ignore = r#"trap "" TERM"#;

    start("killed", 600, ignore).signal(rustix::process::Signal::KILL);
    until_output(&shell, &runs("killed"), str::is_empty);

    let mut holder = start("terminated", 600, r#"trap "exit 9" TERM"#);
    assert_eq!(holder.terminate().code(), Some(9));
    assert_eq!(shell.run(&runs("terminated")).1, "");

    // A command that ends by itself may leave a daemon.
    shell.ok("etcdctl lock daemon -- sh -c 'sleep 600 > /dev/null 2>&1 & echo $! > daemon'");
    shell.ok("kill $(cat daemon)");

    let mut holder = start("expired", 10, ignore);
    server.freeze();
    assert_eq!(holder.ended().code(), Some(1));
    assert_eq!(shell.run(&runs("expired")).1, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_leave_an_endpoint_that_hangs_or_has_no_leader() {
    let mut cluster = Cluster::start(&[]).await;
    let first = cluster.follower().await;
    let urls: Vec<String> =
        (0..3).map(|at| cluster.members[(first + at) % 3].client_url()).collect();
    let shell = Shell::new(&urls.join(","));
    let watch = shell.start("etcdctl put k first; exec etcdctl watch --rev=1 k");
    let holder = shell.start("exec etcdctl lock --ttl=600 job");
    holder.wait_for_log("job/");
    let mut waiter = shell.start("exec etcdctl lock --ttl=600 job echo locked");
    // The test waits for the second renewal, which comes after a third of the TTL.
    let renewal =
        shell.start("exec etcdctl lease keep-alive $(etcdctl lease grant 21 | cut -d' ' -f2)");
    watch.wait_for_log("first");
    renewal.wait_for_log("keepalived");
    until_output(&shell, "etcdctl get --prefix --keys-only job/", |keys| {
        keys.matches("job/").count() == 2
    });

    cluster.members[first].freeze();
    let renewals = renewal.log().lines().count();
    // The timeout suits a busy machine. `a_client_leaves_an_endpoint_that_hangs_within_three_seconds` limits the time.
    shell.ok("etcdctl put k second");
    watch.wait_for_log("second");
    holder.signal(Signal::INT);
    assert!(waiter.ended().success() && waiter.log().contains("locked"), "{}", waiter.log());
    until_blocking("a renewal", || {
        (renewal.log().matches("keepalived").count() > renewals).then_some(())
    });

    // The last member has no leader, and an unrelated server stands for the others.
    cluster.members[first].kill();
    cluster.members[(first + 1) % 3].kill();
    let (other, _) = single(&[]);
    let shell = Shell::new(&format!("{},{}", urls[2], other.client_url()));
    until_output(&shell, "etcdctl endpoint status", |status| status.contains("no leader"));
    assert_eq!(shell.ok("etcdctl put k third; etcdctl get k"), "OK\nk\nthird\n");
    until_output(&shell, "etcdctl get --consistency=s k", |found| found == "k\nsecond\n");
}

#[test]
fn a_command_waits_for_a_server_within_the_dial_timeout() {
    let (mut server, shell) = single(&[]);
    server.kill();
    // The first command has the default timeout of five seconds, because a given one also limits the download.
    let waiting =
        ["snapshot save s.db", &format!("--command-timeout={TIMEOUT:?} get k")].map(|command| {
            shell.start(&format!(
                "ETCDCTL_COMMAND_TIMEOUT= exec etcdctl --dial-timeout=10m {command}"
            ))
        });
    // While these two wait in vain, the timeouts of the commands above pass.
    let save = format!("etcdctl --command-timeout={TIMEOUT:?} snapshot save other.db");
    let watch =
        format!("etcdctl --command-timeout=100ms --dial-timeout={BEYOND_TIMEOUT:?} watch k");
    let (saving, watching) = (shell.start(&save), shell.start(&watch));
    expect_end(saving, &save, 5, "cannot reach");
    expect_end(watching, &watch, 1, "cannot reach");
    server.serve();
    for mut process in waiting {
        assert!(process.ended().success(), "{}", process.log());
    }
}

#[test]
fn a_lock_outlasts_an_outage_that_is_longer_than_the_dial_timeout() {
    let (mut server, shell) = single(&[]);
    let job = "sh -c 'echo begun; until [ -e done ]; do sleep 0.1; done'";
    let etcdctl =
        format!("etcdctl --command-timeout={TIMEOUT:?} --dial-timeout={BEYOND_TIMEOUT:?}");
    let mut lock = shell.start(&format!("exec {etcdctl} lock --ttl=600 job -- {job}"));
    lock.wait_for_log("begun");
    let mut waiter = shell.start(&format!("exec {etcdctl} lock --ttl=600 job true"));
    until_output(&shell, "etcdctl get --prefix --keys-only job/", |keys| {
        keys.matches("job/").count() == 2
    });
    server.kill();
    std::thread::sleep(BEYOND_TIMEOUT + Duration::from_secs(1));
    server.serve();
    shell.ok("touch done");
    assert!(lock.ended().success() && waiter.ended().success(), "{}{}", lock.log(), waiter.log());
}

#[test]
fn a_job_that_ends_while_the_server_is_away_succeeds_and_frees_its_lock() {
    let (mut server, shell) = single(&[]);
    let job = "sh -c 'echo begun; until [ -e done ]; do sleep 0.1; done'";
    let mut lock = shell
        .start(&format!("exec etcdctl --command-timeout={TIMEOUT:?} lock --ttl=600 job -- {job}"));
    lock.wait_for_log("begun");
    server.kill();
    shell.ok("touch done");
    // Longer than the timeouts of the read and of the revocation together.
    std::thread::sleep(2 * BEYOND_TIMEOUT);
    server.serve();
    assert!(lock.ended().success(), "{}", lock.log());
    assert_eq!(shell.ok("etcdctl get --prefix job/"), "");
}

#[test]
fn the_command_of_a_watch_takes_no_input_and_delays_no_other_watch() {
    let (_server, shell) = single(&[]);
    shell.ok("etcdctl put release 1; echo 'cat; echo begun; until [ -e done ]; do sleep 0.1; done' > job");
    let lines = "watch --rev=1 release -- sh job\\nwatch --rev=1 alarm\\n";
    let mut watch = shell.start(&format!(
        "{{ printf '{lines}'; until [ -e done ]; do sleep 0.1; done; }} | etcdctl watch -i"
    ));
    watch.wait_for_log("begun");
    shell.ok("etcdctl put alarm fire");
    watch.wait_for_log("fire");
    shell.ok("touch done");
    watch.ended();
}

#[test]
fn a_watch_with_a_full_pipe_keeps_its_events_across_a_compaction() {
    let (server, shell) = single(&[]);
    let reader = "{ until [ -e go ]; do sleep 0.1; done; grep -c -m 20 '^PUT'; }";
    let mut watch = shell.start(&format!("etcdctl watch --rev=1 k | {reader}"));
    shell.ok("for n in $(seq 20); do head -c 1000000 /dev/zero | etcdctl put k; done");
    until_blocking("the events to be sent", || {
        let sent = Scrape::of(&server.client_address());
        (sent.value("etcd_network_client_grpc_sent_bytes_total") > 20e6).then_some(())
    });
    shell.ok("etcdctl compact --physical 21; touch go");
    watch.wait_for_log("20\n");
    // The watch ends when it finds that its reader has left.
    shell.ok("etcdctl put k last");
    watch.ended();
}

#[test]
fn certificates_are_named_as_the_cause_and_need_no_name_for_a_probe() {
    let (port, ca, stranger) = (free_port(), Ca::new("ca"), Ca::new("stranger"));
    let mut shell = Shell::new(&format!("https://127.0.0.1:{port}"));
    let write =
        |name: &str, text: &str| std::fs::write(shell.directory.path().join(name), text).unwrap();
    write("ca.crt", &ca.pem);
    for (name, (certificate, key)) in
        [("root", ca.issue("root")), ("probe", ca.issue("")), ("other", stranger.issue("root"))]
    {
        write(&format!("{name}.crt"), &certificate);
        write(&format!("{name}.key"), &key);
    }
    let server = shell.start(
        "exec kvorum --in-memory --listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=$ETCDCTL_ENDPOINTS \
         --advertise-client-urls=$ETCDCTL_ENDPOINTS --cert-file=root.crt --key-file=root.key \
         --trusted-ca-file=ca.crt --client-cert-auth --bcrypt-cost=4 --quota-backend-bytes=100000",
    );
    server.wait_for_log("ready to serve client requests");
    shell.set("ETCDCTL_CACERT", "ca.crt");
    // A refused client tries until its timeout, and knows the cause only after a whole handshake.
    let refused = ["", "--cert=other.crt --key=other.key"].map(|flags| {
        let script = format!("etcdctl --command-timeout={TIMEOUT:?} {flags} put k v");
        (shell.start(&script), script)
    });
    for (process, script) in refused {
        let said = expect_end(process, &script, 1, "--cert and --key");
        assert!(!said.contains("may have been executed"), "{said}");
    }
    shell.set("ETCDCTL_CERT", "root.crt").set("ETCDCTL_KEY", "root.key");
    let from_pipes = "unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY; \
        etcdctl --cacert <(cat ca.crt) --cert <(cat root.crt) --key <(cat root.key)";
    shell.expect(&format!("{from_pipes} endpoint health"), 0, "is healthy");
    shell.ok("etcdctl user add root:secret; etcdctl auth enable");
    // Each new role makes the identity of the requests in progress old.
    // On a busy machine, all rounds together can take longer than a `Shell` waits for one script.
    for round in 0..25 {
        shell.ok(&format!("etcdctl role add r{round} & etcdctl put k {round}; wait $!"));
    }
    let probe = "etcdctl --cert=probe.crt --key=probe.key endpoint health";
    shell.expect(probe, 0, "is healthy");
    shell.expect("head -c 200000 /dev/zero | etcdctl put k", 1, "space exceeded");
    until_output(&shell, probe, |said| said.contains("NOSPACE"));
    shell.expect(probe, 1, "is unhealthy");
}

judge::also_with_etcd!(files_are_checked_restored_defragmented_and_hashed);
fn files_are_checked_restored_defragmented_and_hashed(judges: Option<judge::Judges>) {
    let (mut server, mut shell) = single(&[]);
    shell.set("DATA", server.data_dir().display());
    shell.ok("for n in 1 2 3 4; do head -c 1000000 /dev/urandom | etcdctl put k; done; etcdctl put k precious; etcdctl put l v
              etcdctl compaction --physical 7; etcdctl snapshot save s.db");
    let online = shell.ok("etcdctl endpoint hashkv | cut -d' ' -f2-");
    let hash = format!("{}, 7\n", online.trim_end());
    assert_eq!(shell.ok("etcdutl hashkv s.db"), hash);
    if let Some(judges) = judges {
        for arguments in [
            "version",
            "hashkv c.db -w json",
            "-w fields hashkv c.db",
            "hashkv c.db -w table --rev=7",
        ] {
            let [original, own] = [&judges.etcdutl.to_string_lossy(), "etcdutl"].map(|etcdutl| {
                shell.ok(&format!(
                    "cp s.db c.db; {etcdutl} {arguments} 2>/dev/null | sed 's/3\\.7\\..*/3.7/'"
                ))
            });
            assert_eq!(original, own);
        }
    }
    shell.expect("etcdutl hashkv s.db --rev=3", 1, "has been compacted");
    shell.expect("etcdutl defrag --data-dir=$DATA", 1, "Failed to defragment");
    shell.expect(
        "cp -r $DATA/member $DATA/copy; etcdutl defrag --data-dir=$DATA/copy",
        1,
        "it has no member",
    );
    shell.expect("etcdutl defrag --data-dir=$DATA more", 1, "defrag has no arguments");
    shell.expect("etcdutl defrag --data-dir=none", 1, "it has no member");
    shell.expect(
        "LC_ALL=C sed s/precious/previous/ s.db > bad.db; etcdctl snapshot status bad.db",
        1,
        "expected sha256",
    );
    shell.expect("head -c -5 s.db > cut.db; etcdutl snapshot status cut.db", 1, "truncated");
    shell.expect(
        "head -c -32 s.db > copy.db; etcdutl snapshot status copy.db",
        0,
        "has no checksum",
    );

    // A shutdown writes the compaction to the checkpoint, so the result does not depend on the moment of the kill.
    assert!(server.terminate().success());
    shell.ok("cp -r $DATA stopped");
    server.serve();
    server.kill();
    for data_dir in ["stopped", "$DATA"] {
        let checkpoint = format!("{data_dir}/member/ckpt-*");
        let old_name = shell.ok(&format!("echo {checkpoint}"));
        shell.ok(&format!("etcdutl defrag --data-dir={data_dir}"));
        assert_ne!(shell.ok(&format!("echo {checkpoint}")), old_name);
        let kib = shell.ok(&format!("du -sk {checkpoint} | cut -f1"));
        assert!(kib.trim().parse::<u64>().unwrap() < 1500, "{data_dir}: {kib}");
    }
    server.serve();
    assert_eq!(shell.ok("etcdctl endpoint hashkv | cut -d' ' -f2-"), online);

    shell.ok("mkdir -p data/lost+found log/lost+found
              etcdctl snapshot restore s.db --data-dir=data --wal-dir=log --initial-cluster=default=http://localhost:2380,
              test -d data/lost+found -a -d log/lost+found");
    server.kill();
    server.move_to(&shell.directory.path().join("data"));
    server.flags.push(format!("--wal-dir={}/log", shell.directory.path().display()));
    server.serve();
    assert_eq!(shell.ok("etcdctl get k"), "k\nprecious\n");
}

#[test]
fn check_perf_deletes_its_keys_and_checks_refuse_used_prefixes() {
    let (_server, shell) = single(&["--unsafe-no-fsync"]);
    let keys = "etcdctl get --prefix --keys-only --limit=1 ''";
    let mut perf = shell.start("exec etcdctl check perf");
    until_output(&shell, keys, |keys| keys.starts_with("/etcdctl-check-perf/"));
    perf.signal(Signal::TERM);
    assert_eq!(perf.ended().code(), Some(1));
    shell.expect("etcdctl check perf --load=huge", 4, "unknown load option");
    assert_eq!(shell.ok(keys), "");

    shell.ok("etcdctl put /etcdctl-check-perf/own v; etcdctl put /etcdctl-check-datascale/own v");
    shell.expect("etcdctl check perf", 3, "has keys");
    shell.expect("etcdctl check datascale", 3, "has keys");
}

#[test]
#[ignore = "takes long: just test-long"]
fn the_check_of_the_data_scale_passes_and_deletes_its_keys() {
    let (server, shell) = single(&["--unsafe-no-fsync"]);
    // On a busy machine, its 10,000 puts can take longer than a `Shell` waits.
    let output = Command::new(kvorum())
        .args(["etcdctl", "--command-timeout=10m", "--endpoints", &server.client_url()])
        .args(["check", "datascale", "--auto-compact", "--auto-defrag"])
        .output()
        .unwrap();
    let has_passed =
        String::from_utf8_lossy(&output.stdout).contains("PASS: Approximate system memory used");
    assert!(output.status.success() && has_passed, "{output:?}");
    assert_eq!(shell.ok("etcdctl get --prefix --keys-only --limit=1 ''"), "");
}

#[test]
fn a_mirror_copies_keys_and_changes_across_a_restart() {
    let ((mut source, shell), (destination, mut other)) = (single(&[]), single(&[]));
    other.ok("etcdctl user add root:secret; etcdctl auth enable");
    other.set("ETCDCTL_USER", "root:secret");
    shell.ok(r"(echo; seq -f 'put a/%g old' 100; echo) | etcdctl txn; etcdctl put b other");
    let to = format!("--dest-user=root:secret {}", destination.client_url());
    let _mirror = shell.start(&format!(
        "exec etcdctl make-mirror --prefix=a/ --dest-prefix=c/ --max-txn-ops=30 {to}"
    ));
    let is_equal = || {
        let expected = shell.ok("etcdctl get --prefix a/").replace("a/", "c/");
        until_output(&other, "etcdctl get --prefix ''", |found| found == expected);
    };
    is_equal();
    source.restart();
    shell.ok("etcdctl del --prefix a/1; etcdctl put a/2 new; etcdctl compaction 3");
    is_equal();
    shell.expect(&format!("etcdctl make-mirror --rev=2 {to}"), 1, "has been compacted");
}

/// etcd ends the stream of such a user without an error.
#[test]
#[ignore = "needs etcd: just test-etcd"]
fn an_observer_without_permission_is_told_so_by_etcd_too() {
    for program in [kvorum(), judge::find().etcd] {
        let server = TestServer::start(&program, &["--bcrypt-cost=4"]);
        let shell = Shell::new(&server.client_url());
        shell.ok("etcdctl user add root:secret; etcdctl user add app:secret; etcdctl auth enable");
        shell.expect(
            "timeout 60 etcdctl --user=app:secret elect --listen name",
            1,
            "permission denied",
        );
    }
}
