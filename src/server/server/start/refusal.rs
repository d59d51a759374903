//! The error for each reason why a server does not start, or stops beside another cluster.
//!
//! The directory can have the only copy of the data, so each text first says how to keep it.

use kvorum_member::startup::decision::{Mode, Refusal};
use kvorum_member::startup::error::OpenError;

use crate::config::Config;

const TO_JOIN: &str = "run `etcdctl member add` there, after `member remove` if this server is listed, and start \
    this server with the printed --initial-cluster and --initial-cluster-state=existing";

pub(super) fn error(config: &Config, mode: Mode, refusal: Refusal) -> OpenError {
    let data_dir = config.data_dir.display();
    let (setting, to_join) = match mode {
        Mode::Join => ("--join (in Rust: Config::join)", "start it again"),
        Mode::Auto => ("the other servers in --initial-cluster", "start it again"),
        Mode::New | Mode::Existing => ("the other servers in --initial-cluster", TO_JOIN),
    };
    let text = match refusal {
        Refusal::NotListed => return OpenError::not_listed(&config.name),
        Refusal::NoPeerAnswered => return OpenError::NoPeerAnswered,
        Refusal::Emptied(id) if config.in_memory => {
            return OpenError::Emptied(id, "(memory)".into());
        }
        Refusal::Emptied(id) => return OpenError::Emptied(id, config.data_dir.clone()),
        Refusal::Removed(id) => format!(
            "the member has been permanently removed from the cluster, and \
             --initial-cluster-state=new would give it its old ID {id:x}: run `etcdctl member add` \
             if you have not done so, and start with --initial-cluster-state=existing"
        ),
        Refusal::NotAdded(url) => format!(
            "cannot create a new cluster: the server at {url} already has a cluster, and this server is not a member \
             of it. To join that cluster, run `etcdctl member add` there, and start with the printed --initial-cluster \
             and --initial-cluster-state=existing. Or give all servers --initial-cluster-state=auto. If you do not \
             need its data, stop it and move its data directory away"
        ),
        Refusal::Added(url) => format!(
            "cannot create a new cluster: the server at {url} already has a cluster, which lists this server. To join \
             it, start with --initial-cluster-state=existing, and with exactly its members in --initial-cluster. If the \
             servers are to create the cluster together, give them the same --initial-cluster and --initial-cluster-token"
        ),
        Refusal::NotRestored(url) => format!(
            "the server at {url} was restored from a snapshot, and this one was not, so it would serve an empty store. \
             Move {data_dir} away if it exists, and restore the same snapshot here, with the --initial-cluster and \
             --initial-cluster-token of that restore"
        ),
        Refusal::OtherCluster(url) => format!(
            "{data_dir} has the data of another cluster than the one at {url}, for example after a restore or \
             --force-new-cluster, so clients would see two different stores. To keep this server's data, stop the \
             members of the other cluster, and start this server again. If the two clusters are meant to be separate, \
             leave out {setting}. To join the other cluster instead, move {data_dir} away and keep it, then {to_join}"
        ),
        Refusal::DataElsewhere(url) => format!(
            "{data_dir} has the data of another cluster than the one at {url}: no key has been written here, but that \
             server has data. Check --data-dir and its volume. To join the other cluster, move {data_dir} away, then \
             {to_join}. To keep the empty cluster instead, stop the other server"
        ),
        Refusal::Standalone => format!(
            "cannot become a server of the cluster that the flags describe: {data_dir} has the data of a cluster of one \
             with the default peer URL, for example from the start after a package's installation. To keep that data, \
             start without other servers in the flags and without discovery, set the peer URL with `etcdctl member \
             update`, and add the servers with `etcdctl member add`. To continue without it, move the directory away"
        ),
        Refusal::RestoredWithoutFlags => format!(
            "cannot become a server of the cluster that the flags describe: {data_dir} was restored as a cluster of one \
             with the default peer URL, so each server would serve its own copy. Restore the snapshot again into a new \
             directory, with this server's --name, --initial-advertise-peer-urls and --initial-cluster. To serve it \
             from this server alone, leave out the other servers in --initial-cluster"
        ),
    };
    OpenError::CorrectFlags(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_error_for_a_directory_with_keys_begins_by_advising_to_move_it_away() {
        for mode in [Mode::New, Mode::Existing, Mode::Join, Mode::Auto] {
            let other = Refusal::OtherCluster("http://b:2380".to_owned());
            for refusal in [other, Refusal::Standalone, Refusal::RestoredWithoutFlags] {
                let text = error(&Config::default(), mode, refusal).to_string();
                let first_advice = text.split(". ").nth(1).unwrap();
                assert!(!first_advice.contains("move"), "{text}");
            }
        }
    }
}
