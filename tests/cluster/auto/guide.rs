//! The procedures of docs/statefulset.md. Their flags are read from that page.

use std::fs;
use std::path::Path;

use test_common::ca::Ca;
use test_support::wait::until_blocking;

use super::nodes::{Node, assert_one_cluster, create, nodes, roll, template};

fn section(title: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/statefulset.md");
    let guide = fs::read_to_string(path).unwrap();
    guide.split("\n## ").find(|section| section.starts_with(title)).unwrap().to_owned()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start).unwrap().1.split_once(end).unwrap().0
}

/// The template with the flags that a section of the guide adds. `mount` is their directory in a pod, and `local` here.
fn template_of_section(title: &str, mount: &str, local: &Path) -> Vec<String> {
    let section = section(title);
    let flags = section.lines().filter_map(|line| line.trim().strip_prefix("- --"));
    let flags = flags.map(|flag| {
        format!("--{}", flag.replace(&format!("={mount}/"), &format!("={}/", local.display())))
    });
    let command = Vec::from_iter(template().into_iter().chain(flags));
    assert!(command.len() > template().len(), "{title} adds no flag");
    command
}

#[test]
fn the_cluster_scales_up_and_down() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 5);
    create(&mut nodes[..3]);
    let mut five = template();
    let list = five.iter_mut().find(|flag| flag.starts_with("--initial-cluster=")).unwrap();
    list.push_str(",kvorum-3=http://kvorum-3.kvorum:2380,kvorum-4=http://kvorum-4.kvorum:2380");
    nodes[3..].iter_mut().for_each(|node| node.start(&five));
    nodes[3..].iter_mut().for_each(Node::assert_has_the_key);
    roll(&mut nodes[..3], &five);
    assert_one_cluster(&mut nodes);

    // A shorter list alone removes nobody, and the log says so.
    roll(&mut nodes[2..3], &template());
    assert!(nodes[2].process.log().contains("--initial-cluster lacks a member of the cluster"));
    for number in [4, 3] {
        let members = nodes[0].members();
        let member =
            members.iter().find(|member| member["name"] == format!("kvorum-{number}")).unwrap();
        let id = format!("{:x}", member["ID"].as_str().unwrap().parse::<u64>().unwrap());
        // The cluster refuses changes for five seconds after a restart.
        until_blocking("the removal", || {
            nodes[0].etcdctl(&["member", "remove", &id]).status.success().then_some(())
        });
        nodes[number].process.ended();
    }
    roll(&mut nodes[..3], &template());
    assert_one_cluster(&mut nodes[..3]);
}

#[test]
fn a_backup_is_restored_in_all_pods_or_in_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let backup = directory.path().join("backup.db");
    fs::rename(nodes[0].backup(), &backup).unwrap();

    nodes.iter_mut().for_each(Node::lose_volume);
    let restoring = template_of_section("Restore a backup", "/backup", directory.path());
    nodes.iter_mut().for_each(|node| node.start(&restoring));
    assert_one_cluster(&mut nodes);
    roll(&mut nodes, &template());

    nodes.iter_mut().for_each(Node::lose_volume);
    let steps = section("Restore a backup");
    let restore = steps.lines().find(|line| line.starts_with("kvorum snapshot restore")).unwrap();
    nodes[0].run(&restore.replace("/backup/backup.db", backup.to_str().unwrap()));
    nodes.iter_mut().for_each(|node| node.start(&template()));
    assert_one_cluster(&mut nodes);
}

#[test]
fn the_steps_after_a_lost_quorum_keep_the_last_write_before_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    nodes.iter_mut().for_each(|node| node.start(&template()));
    nodes[0].members();
    nodes[1].members();
    nodes[2].members();
    // The write then needs the log of the survivor, which may never record that it is committed.
    nodes[0].stop();
    nodes[0].lose_volume();
    nodes[2].put();
    nodes[2].process.kill();
    nodes[1].lose_volume();
    nodes.iter_mut().for_each(|node| node.start(&template()));
    nodes[2].process.wait_for_log("`kvorum snapshot save` works");

    let steps = section("Recover from a lost quorum");
    let commands = steps.lines().filter_map(|line| line.split_once("kubectl exec kvorum-2 -- "));
    let commands = Vec::from_iter(commands.map(|(_, command)| command));
    assert_eq!(commands.len(), 2);
    nodes[2].run_to_exit_code(commands[0], 3);
    nodes[2].run(commands[1]);
    nodes.iter_mut().for_each(Node::stop);
    let recovery = between(&steps, "command: [", "]").split(", ").map(str::to_owned);
    let listeners = template().into_iter().filter(|flag| flag.starts_with("--listen-"));
    let advertised = template().into_iter().filter(|flag| flag.starts_with("--advertise-"));
    nodes[2].start(&Vec::from_iter(recovery.chain(listeners).chain(advertised)));
    nodes[2].process.wait_for_log(between(&steps, "has both `", "`"));
    nodes[2].process.wait_for_log(between(&steps, "member` and `", "`"));
    nodes[2].stop();
    nodes.iter_mut().for_each(|node| node.start(&template()));
    assert_one_cluster(&mut nodes);
}

#[test]
fn a_rolling_update_turns_on_tls_between_the_members() {
    let directory = tempfile::tempdir().unwrap();
    let ca = Ca::new("ca");
    let (certificate, key) = ca.issue("kvorum");
    for (name, pem) in [("ca.crt", &ca.pem), ("tls.crt", &certificate), ("tls.key", &key)] {
        fs::write(directory.path().join(name), pem).unwrap();
    }
    let mut command = template_of_section("Turn on TLS", "/tls", directory.path());
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    roll(&mut nodes, &command);
    for flag in command.iter_mut().filter(|flag| flag.contains(":2380")) {
        *flag = flag.replace("http:", "https:");
    }
    roll(&mut nodes, &command);
    for member in nodes[0].members() {
        assert!(member["peerURLs"][0].as_str().unwrap().starts_with("https:"), "{member}");
    }
    // No connection of the earlier URLs is left after this.
    nodes.iter_mut().for_each(|node| node.process.kill());
    nodes.iter_mut().for_each(|node| node.start(&command));
    assert_one_cluster(&mut nodes);
}
