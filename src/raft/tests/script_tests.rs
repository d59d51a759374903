//! Runs the scripts in `scripts` on a cluster of nodes, and compares what the nodes do with what
//! the script says. `UPDATE_GOLDENFILES=1 cargo test --lib raft::tests::script_tests` writes the
//! new output.

use std::error::Error;
use std::path::Path;

use goldenscript::{Command, Context};

use super::*;

struct Script {
    cluster: Cluster,
    /// How many committed entries of each member were shown.
    shown: BTreeMap<u64, usize>,
}

fn run(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/raft/tests/scripts").join(name);
    let mut script = Script { cluster: Cluster::new(), shown: BTreeMap::new() };
    goldenscript::run(&mut script, path).unwrap();
}

#[test]
fn elections() {
    run("elections");
}

#[test]
fn replication() {
    run("replication");
}

impl Script {
    /// The role and term of each member, and the commands that it has committed since.
    fn state(&mut self) -> String {
        let mut lines = String::new();
        for (id, node) in &self.cluster.nodes {
            let Role { leader, is_leader, term } = node.role;
            let role = match (is_leader, leader) {
                (true, _) => "leader".to_owned(),
                (false, 0) => "no leader".to_owned(),
                (false, leader) => format!("follows {leader}"),
            };
            let all = self.cluster.committed.get(id).map(Vec::as_slice).unwrap_or_default();
            let shown = self.shown.insert(*id, all.len()).unwrap_or_default();
            let new = all.iter().skip(shown).filter_map(command);
            let new: String =
                new.map(|command| format!(" {}", String::from_utf8_lossy(command))).collect();
            let committed = if new.is_empty() { new } else { format!(", committed:{new}") };
            lines += &format!("{id}: term {term}, {role}{committed}\n");
        }
        lines
    }
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut member = || -> Result<u64, Box<dyn Error>> {
            Ok(args.next_pos().ok_or("which member?")?.parse()?)
        };
        match command.name.as_str() {
            "elect" => drop(self.cluster.elect()),
            "tick" => (0..member()?).for_each(|_| self.cluster.tick()),
            "transfer" => {
                let (from, to) = (member()?, member()?);
                self.cluster.node(from).transfer_leadership_to(to);
                self.cluster.settle();
            }
            "isolate" => self.cluster.cut_off = vec![member()?],
            "reconnect" => self.cluster.cut_off.clear(),
            "propose" => {
                let to = member()?;
                let text = args.next_pos().ok_or("which command?")?.to_owned();
                let proposed = self.cluster.node(to).propose(text.into());
                proposed.map_err(|refused| format!("{refused:?}"))?;
                self.cluster.settle();
            }
            "state" => return Ok(self.state()),
            name => return Err(format!("unknown command {name}").into()),
        }
        Ok(String::new())
    }
}
