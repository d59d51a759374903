//! Carries out the steps whose times are not known in advance: those that wait for a request, and those of a mix.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::HOLD_MAX;
use crate::actions::Action;
use crate::cluster::Cluster;
use crate::faults::layer::Held;
use crate::schedule::Awaiting;
use crate::schedule::mix::{Mix, Need, Program};
use crate::state::State;
use crate::timeline::met::failed;
use crate::trace::Event;
use crate::wait::until;

/// Requests wait at most so long for the actions of a step with `during`, and for the next leader.
const DURING_MAX: Duration = Duration::from_secs(10);
/// The mix goes on after this time if a fault of requests has met none. The fault stays.
const REQUEST_MAX: Duration = Duration::from_secs(2);
/// Such a fault gives way to another one after this time.
const WAITING_MAX: Duration = Duration::from_secs(12);
/// A fault of writes can be for a kind of writes that was seen in this time.
const USUAL_WITHIN: Duration = Duration::from_secs(5);
/// A held lease has expired so long after its TTL.
const EXPIRY_MAX: Duration = Duration::from_secs(5);
/// The time between two looks at whether a fault can meet something, or has ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Changes when the faults of a run must end.
pub(super) type Quiet = watch::Receiver<()>;

/// Waits for the request of a step, and carries the step out. Returns why it failed.
pub(super) async fn awaiting(
    cluster: &Cluster,
    step: &Awaiting,
    request: oneshot::Receiver<Held>,
    mut quiet: Quiet,
) -> Option<String> {
    let held = tokio::select! {
        held = request => held.ok()?,
        _ = quiet.changed() => return None,
    };
    let is_plain = matches!(&step.actions[..], [(_, one)] if !step.is_during && one.clone().requests().is_some());
    let actions = step.actions.iter().map(|(_, action)| action.clone());
    let repeat = (!is_plain).then(|| (step.to_string(), actions.collect()));
    cluster.journal.write(&Event::Reached { step: step.text.clone(), repeat });
    if !step.is_during {
        return play(cluster, &step.actions, Some(held), &mut quiet).await.err().flatten();
    }
    let (first, later) =
        step.actions.split_at(step.actions.partition_point(|(time, _)| time.is_zero()));
    let held = (held, cluster.layer.hold().await);
    let first = async {
        let played = play(cluster, first, None, &mut quiet).await;
        // The actions may have left no majority.
        let _ = cluster.possible_leader().await;
        played
    };
    let first = holding(held, DURING_MAX, first).await;
    first.and(play(cluster, later, None, &mut quiet).await).err().flatten()
}

/// Drops `held` when the work is done, or after this time.
async fn holding<T>(held: impl Sized, time: Duration, work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    let early = timeout(time, &mut work).await;
    drop(held);
    match early {
        Ok(result) => result,
        Err(_) => work.await,
    }
}

/// Applies actions, each at its time after the first. A held request goes on after the first one. The error is that
/// of the first action that failed, or `None` after `quiet`.
async fn play(
    cluster: &Cluster,
    actions: &[(Duration, Action)],
    mut held: Option<Held>,
    quiet: &mut Quiet,
) -> Result<(), Option<String>> {
    let (mut before, mut failure) = (Duration::ZERO, None);
    for (time, action) in actions {
        held.take_if(|_| !time.is_zero());
        calm(time.saturating_sub(std::mem::replace(&mut before, *time)), quiet)
            .await
            .ok_or(None)?;
        let applied = holding(held.take(), HOLD_MAX, cluster.apply_scheduled(action)).await;

        failure = failure.or(applied.err().map(|error| failed(action, &error)));
    }
    failure.map_or(Ok(()), |failure| Err(Some(failure)))
}

/// Waits; `None` if the faults must end.
async fn calm(time: Duration, quiet: &mut Quiet) -> Option<()> {
    // A fault without a delay must begin before the next request.
    if !time.is_zero() && timeout(time, quiet.changed()).await.is_ok() {
        quiet.mark_changed();
    }
    (quiet.has_changed().ok() == Some(false)).then_some(())
}

/// Causes the faults of a mix until `quiet`. An action can be impossible, for example if the program has removed a
/// member. That is no failure.
pub(super) async fn mixed(cluster: &Cluster, mut mix: Mix, mut quiet: Quiet) -> Option<Infallible> {
    let (began, layer) = (Instant::now(), &cluster.layer);
    // The faults of requests that may have met none yet.
    let mut waiting: Vec<(Need, Action, Instant)> = Vec::new();
    let mut pause = mix.first_calm();
    loop {
        calm(pause, &mut quiet).await?;
        waiting.retain(|(_, action, _)| layer.rules.borrow().find(action).is_some());
        let is_taken = |need| {
            waiting.iter().any(|(of, _, since)| *of == need && since.elapsed() < WAITING_MAX)
        };
        let Some((actions, need, after)) = mix.next(
            began.elapsed(),
            || program(cluster),
            |need| !is_taken(need) && has(cluster, need),
        ) else {
            pause = LOOK_INTERVAL;
            continue;
        };
        pause = after;
        // The loss of a member is judged only if it is the only fault.
        for (_, action, _) in waiting.extract_if(.., |(of, ..)| [*of, Need::Spare].contains(&need))
        {
            layer.change(|rules| rules.end(Some(&action)));
        }
        let _ = play(cluster, &actions, None, &mut quiet).await;
        match (need, actions.first()) {
            (Need::Write | Need::Read, Some((_, action))) => {
                layer.change(|rules| rules.keep(action));
                until(REQUEST_MAX, || layer.rules.borrow().find(action).is_none().then_some(()))
                    .await;
                waiting.push((need, action.clone(), Instant::now()));
            }
            // Another fault could give the lease more time.
            (Need::Lease(ttl), _) => {
                let held = Instant::now();
                while layer.leases.borrow().has_holds()
                    && held.elapsed() < ttl.saturating_add(EXPIRY_MAX)
                {
                    calm(LOOK_INTERVAL, &mut quiet).await?;
                }
                if layer.leases.borrow().has_holds() {
                    let _ = cluster.apply_scheduled(&Action::Heal).await;
                }
            }
            _ => {}
        }
    }
}

fn has(cluster: &Cluster, need: Need) -> bool {
    let layer = &cluster.layer;
    let members = || cluster.all().iter().filter(|one| one.state() != State::Removed).count();
    match need {
        Need::Nothing | Need::Write | Need::Read => true,
        Need::Followers => members() > 1,
        Need::Spare => members() > 2 && cluster.most_needed().is_some(),
        Need::Watcher => layer.watchers().1 > 0,
        Need::Lease(longest) => layer.leases.borrow().one().is_some_and(|(_, ttl)| ttl <= longest),
        Need::Token => layer.tokens.lock().has_valid(),
        Need::OwnMembers => !cluster.settings.has_processes(),
    }
}

fn program(cluster: &Cluster) -> Program {
    let writes = cluster.layer.points.lock().usual_writes(USUAL_WITHIN);
    let longest_ttl = cluster.layer.leases.borrow().longest_ttl();
    let clients = cluster.names.all().iter().map(ToString::to_string).collect();
    Program { clients, writes, longest_ttl, member: cluster.most_needed().unwrap_or_default() }
}
