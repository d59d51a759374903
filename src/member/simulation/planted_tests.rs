//! Tests of the simulator itself: it must find each deliberate bug.
//!
//! Each test records a seed that finds its bug. A change of the code that draws random numbers can make that seed
//! miss. The test then searches for another seed, and fails with it, so that the search is not repeated in every run.

use super::world::Focus;
use super::{MORE_OPERATOR_SEEDS, Planted, live, operator};
use crate::runtime::leases::Bug;

/// The end of the search for a new seed of a simulated cluster.
const SEEDS_MAX: u64 = 2000;

/// The violation that a seed finds, if any.
type Outcome = Result<(), String>;

/// Checks that the `recorded` seed violates a rule with the bug, and none without it. The text of the violation must
/// contain `rule`.
fn check_recorded_seed(
    planted: Planted,
    recorded: u64,
    rule: &str,
    seeds_max: u64,
    run: impl Fn(u64, Planted) -> Outcome,
) {
    let finds_bug = |seed: &u64| run(*seed, planted).is_err_and(|text| text.contains(rule));
    if finds_bug(&recorded) {
        assert_eq!(
            run(recorded, Planted::Nothing),
            Ok(()),
            "seed {recorded} also fails without the bug"
        );
        return;
    }
    match (0..seeds_max).find(finds_bug) {
        Some(seed) => {
            panic!("seed {recorded} does not find {planted:?}: record seed {seed} instead")
        }
        None => {
            panic!("no seed below {seeds_max} finds {planted:?}: check the rules and the faults")
        }
    }
}

/// A simulated cluster violates any rule.
fn finds(planted: Planted, recorded: u64) {
    let focus = if let Planted::Lease(_) = planted { Focus::Leases } else { Focus::Everything };
    let run = |seed, planted| live(seed, focus, planted).map(drop);
    check_recorded_seed(planted, recorded, "", SEEDS_MAX, run);
}

/// The steps of an operator violate `rule`.
fn operator_finds(planted: Planted, recorded: u64, rule: &str) {
    check_recorded_seed(planted, recorded, rule, MORE_OPERATOR_SEEDS.end, operator::live);
}

/// Nodes that start with `auto` create a second cluster.
fn finds_a_second_cluster(planted: Planted, recorded: u64) {
    let rule = "no second cluster begins";
    check_recorded_seed(planted, recorded, rule, MORE_OPERATOR_SEEDS.end, operator::live_with_auto);
}

#[test]
#[should_panic(expected = "seed 3 does not find LearnersVote: record seed 7 instead")]
fn a_recorded_seed_that_misses_fails_with_the_right_one() {
    let run = |seed, _| if seed == 7 { Err("a violation".to_owned()) } else { Ok(()) };
    check_recorded_seed(Planted::LearnersVote, 3, "", SEEDS_MAX, run);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_promises_that_are_sent_before_they_are_on_disk() {
    finds(Planted::SendsBeforeFsync, 0);
}

// etcd #20418: stale reads after a process was stopped and resumed.
// etcd #21378, etcd #21399: a ReadIndex answer from before a leader change is accepted.
#[test]
#[ignore = "takes long: just test-long"]
fn finds_read_indexes_that_are_accepted_across_a_change_of_term() {
    finds(Planted::ReusesReadContexts, 32);
}

// etcd #15220: a progress notification overtakes events on the same stream.
#[test]
#[ignore = "takes long: just test-long"]
fn finds_progress_that_is_ahead_of_events() {
    finds(Planted::ProgressAheadOfEvents, 5);
}

// etcd #13514: members have different data after a rollback and an upgrade.
// etcd #13766: a crash between writing the index and its data skips entries; the check at the start
// then passed although no peer had answered.
// etcd #13922: another way to lose the applied index, found while fixing that.
#[test]
#[ignore = "takes long: just test-long"]
fn finds_an_applied_index_outside_its_batch() {
    finds(Planted::AppliedIndexApart, 10);
}

// etcd #15247: a leader that was paused and replaced revokes leases when it resumes.
#[test]
#[ignore = "takes long: just test-long"]
fn finds_leases_that_are_ended_by_stale_leaders() {
    finds(Planted::LeasesOfStaleLeaders, 5);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_renewals_from_the_deadlines_of_an_earlier_term() {
    finds(Planted::Lease(Bug::StaleDeadlines), 8);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_renewals_without_a_confirmation_of_leadership() {
    finds(Planted::Lease(Bug::NoConfirmation), 6);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_renewals_that_are_confirmed_in_a_later_term() {
    finds(Planted::Lease(Bug::ConfirmationOfLaterTerm), 8);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_renewals_that_a_leader_with_a_shorter_election_timeout_does_not_cover() {
    finds(Planted::Lease(Bug::UnboundedReuse), 80);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_version_records_that_count_although_their_batch_was_lost() {
    finds(Planted::VersionsWithoutBatch, 144);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_version_records_that_are_put_behind_what_does_not_count() {
    finds(Planted::VersionsAfterLeftovers, 108);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_a_file_that_is_emptied_while_it_is_read() {
    finds(Planted::TwoOwnersOfAFile, 115);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_quick_turns_that_overtake_waiting_inputs() {
    finds(Planted::QuickTurnsOvertake, 58);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_learners_that_vote() {
    finds(Planted::LearnersVote, 0);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_changes_that_raft_makes_though_the_state_has_refused_them() {
    finds(Planted::RefusedChangesCount, 13);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_commands_of_earlier_runs_that_are_taken_for_new_ones() {
    finds(Planted::CommandsOfEarlierRuns, 4);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_members_that_accept_other_directories() {
    operator_finds(Planted::AcceptsOtherDirectories, 0, "no message passes between two clusters");
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_a_member_that_serves_a_second_cluster() {
    operator_finds(Planted::ServesSecondCluster, 50, "only one of two clusters");
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_members_that_serve_beside_a_forced_one() {
    operator_finds(Planted::ServesBesideForced, 0, "only one of two clusters");
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_missing_reverse_connections() {
    operator_finds(Planted::NoReverseConnections, 7, "all members serve");
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_a_directory_that_counts_as_used_at_its_first_contact() {
    operator_finds(Planted::UsedAtFirstContact, 1, "a member joins if");
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_a_member_that_publishes_without_data() {
    operator_finds(Planted::PublishesWithoutData, 2, "a member joins if");
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_nodes_that_create_a_cluster_without_all_answers() {
    finds_a_second_cluster(Planted::CreatesBesideSilentNodes, 2);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_an_empty_node_that_answers_for_the_one_with_the_data() {
    finds_a_second_cluster(Planted::TakesAnswersByAddress, 1);
}

#[test]
#[ignore = "takes long: just test-long"]
fn finds_a_restored_member_that_serves_while_the_others_are_silent() {
    finds_a_second_cluster(Planted::ServesRestoredBesideSilentNodes, 4);
}
