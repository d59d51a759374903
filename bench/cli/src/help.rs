//! The texts of `--help` and `--list`.

use crate::groups::{self, GROUPS, Group, QUICK, TABLES};

pub const USAGE: &str = "\
cargo bench [-- GROUP... FLAGS]

Measures kvorum, in turns with etcd if there is one. Without a group, it takes about two minutes.

  --list           print the groups
  --skip A,B       leave out these groups
  --assert         fail if kvorum misses a limit three times, or if a limit cannot be checked
  --etcd PATH      the etcd to compare with (target/judge/etcd, or else etcd in PATH)
  --no-etcd        measure only kvorum
  --kvorum PATH    measure this program instead of building one
  --dir DIR        where the servers keep their data (target/bench)
  --rounds N       rounds of each group (3; 1 for most long groups)
  --seconds S      the duration of each run that ends by time (1.5 for most groups)
  --scale F        a trial with F times the sizes, such as 0.01; at most 5

  --before PATH    count: the kvorum to compare with
  --only A,B       count: the rows, by parts of their names
  --seed N         failover: decides when the leaders are killed

With cargo bench, relative paths begin at the root of the repository.";

/// The groups and the sets of groups.
pub fn groups() -> String {
    let mut text = String::new();
    for spec in &GROUPS {
        text += &format!("{:18}{}\n", spec.name, spec.subject);
    }
    let names =
        |set: &[Group]| groups::names(GROUPS.iter().filter(|spec| set.contains(&spec.group)));
    text += &format!("\n{:18}the default: {}\n", "quick", names(&QUICK));
    text += &format!("{:18}{}\n", "tables", names(&TABLES));
    text += &format!("{:18}every group", "all");
    text
}
