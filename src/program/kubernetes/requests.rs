//! What a control plane does for its tests: it answers the packages through the HTTP API of its store, and reports a
//! command that fails.

use std::convert::Infallible;
use std::ffi::OsString;
use std::future;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::admission::login::Login;
use super::command::{has_failed, run_command};
use super::plane::Plane;
use super::reset::{Resets, Saved};
use super::set_up::install;
use super::variables::{self, READY, ready_line};
use super::webhooks::Webhooks;
use super::writes::failure::{self, FailedTest};
use super::{Kubernetes, reuse, trouble};
use crate::program::failure::Failure;
use crate::program::json::text;
use crate::program::terminal::command_line;
use crate::program::test_cluster::api::{self, PlaneOperation, PlaneRequest};
use crate::program::test_cluster::process::Variables;
use crate::program::test_cluster::store::Store;
use crate::program::test_cluster::supervisor::Signals;
use crate::program::test_cluster::write_line;

const REPORT_MAX: Duration = Duration::from_secs(60);

pub(super) struct Requests<'a> {
    pub(super) options: &'a Kubernetes,
    pub(super) resets: Resets<'a>,
    pub(super) plane: &'a Mutex<Plane>,
    pub(super) webhooks: &'a Webhooks,
    pub(super) store: &'a Store,
}

impl Requests<'_> {
    /// `at_start` is the state with which each suite begins, if suites can reuse the control plane.
    async fn serve(
        &self,
        mut requests: mpsc::Receiver<PlaneRequest>,
        mut at_start: Option<Saved>,
    ) -> Infallible {
        let (mut saved, mut failures) = (None, failure::chosen_directory());
        while let Some(PlaneRequest { operation, answer }) = requests.recv().await {
            let result = match (operation, &mut saved) {
                (PlaneOperation::Save, saved) => {
                    self.resets.save(saved.as_ref()).await.map(|new| {
                        *saved = Some(new);
                        json!({})
                    })
                }
                (PlaneOperation::Reset, Some(saved)) => {
                    let action = self.resets.reset(saved).await;
                    action.map(|action| json!({ "permanent_action": action }))
                }
                (PlaneOperation::Reset, None) => Err("nothing is saved; save first".to_owned()),
                (PlaneOperation::Failure { name, began }, _) => {
                    let test = FailedTest { name, began, directory: failures.clone() };
                    let text = self.report(&test).await;
                    Ok(json!({ "text": text.unwrap_or_else(|| failure::nothing_written(&test)) }))
                }
                (PlaneOperation::Attach { directory, manifests, failures: of_suite }, saved) => {
                    match &mut at_start {
                        // The port of a control plane that was killed can belong to this one now.
                        Some(at_start) if Path::new(&directory) == self.resets.directory => {
                            *saved = None;
                            failures = of_suite;
                            self.attach(at_start, &manifests).await
                        }
                        _ => Err("it has stopped; start it again".to_owned()),
                    }
                }
            };
            // The test may have timed out.
            let _ = answer.send(result);
        }
        future::pending().await
    }

    /// The text for a failed test, unless it has written nothing. Ends the faults, which could keep the store from answering.
    async fn report(&self, test: &FailedTest) -> Option<String> {
        let text = async {
            self.resets.cluster.quiet().await.map_err(|error| error.to_string())?;
            let login = Login::of(self.resets.directory);
            failure::report(test, &login, &self.resets.leader().await?).await
        };
        let text = timeout(REPORT_MAX, text).await;
        let text =
            text.unwrap_or_else(|_| Err(format!("the store has not answered for {REPORT_MAX:?}")));
        text.unwrap_or_else(|error| {
            Some(format!("kvorum: cannot show the writes during {}: {error}\n", test.name))
        })
    }

    /// Prepares the control plane for a suite, as a start with these manifests would.
    async fn attach(&self, at_start: &mut Saved, manifests: &[String]) -> Result<Value, String> {
        let Requests { options, resets, webhooks, store, .. } = self;
        let mut plane = self.plane.lock().await;
        // A running garbage collector would notice the suite's CRDs only after 30 seconds.
        plane.stop_controllers();
        if let Some(action) = resets.reset_without_controllers(at_start).await? {
            return Err(format!("a reset cannot undo `{action}`; start `kvorum kubernetes` again"));
        }
        // Those of the last suite must not fail a test of this one.
        resets.cluster.take_warnings(None);
        install(options, manifests, &mut plane, resets.client, webhooks, store).await?;
        Ok(api::overview(resets.cluster, &store.control))
    }
}

/// Prints the variables, and answers the requests of the packages. Returns only after an error.
pub(super) async fn serve_tests(
    options: &Kubernetes,
    variables: &Variables,
    requests: Option<&Requests<'_>>,
) -> String {
    let script = variables::script(variables);
    let Some((requests, (control, cluster))) =
        requests.and_then(|one| Some((one, one.store.own.as_ref()?)))
    else {
        write_line(&format!("{script}{READY}"));
        return future::pending().await;
    };
    let (Resets { client, directory, .. }, received) = (&requests.resets, control.plane_requests());
    if options.is_json {
        write_line(&ready_line(variables, api::overview(cluster, &requests.store.control)));
        match requests.serve(received, None).await {}
    }
    let release = client.get("/version").await.unwrap_or_default();
    let offered = requests.resets.save_after(Duration::ZERO).await.and_then(|at_start| {
        reuse::offer(options, directory, &requests.store.control, text(&release, "/gitVersion"))?;
        Ok(at_start)
    });
    let at_start = match offered {
        Ok(at_start) => at_start,
        Err(error) => return error,
    };
    write_line(&format!(
        "{script}# To reset it and run tests on it, set {}={}\n{READY}",
        reuse::VARIABLE,
        command_line(&[directory.into()])
    ));
    match requests.serve(received, Some(at_start)).await {}
}

/// Runs the command, and shows its writes if it fails by itself.
pub(super) async fn run_with_report(
    words: &[OsString],
    variables: &Variables,
    requests: &Requests<'_>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    requests.resets.begin_test().await.map_err(trouble)?;
    let name = name_of(&requests.options.command);
    let test = FailedTest {
        name,
        began: OffsetDateTime::now_utc(),
        directory: failure::chosen_directory(),
    };
    let ended = run_command(words, variables, &requests.store.control, signals).await;
    if has_failed(&ended) {
        let text = tokio::select! {
            text = requests.report(&test) => text,
            _ = signals.next() => None,
        };
        // Standard error may be a closed pipe.
        let _ = io::stderr().write_all(text.unwrap_or_default().as_bytes());
    }
    ended
}

/// The program, and its script if it has one. Another argument could be a password.
fn name_of(command: &[OsString]) -> String {
    let script = command.get(1).filter(|word| Path::new(word).is_file());
    let files =
        command.first().into_iter().chain(script).filter_map(|word| Path::new(word).file_name());
    Vec::from_iter(files.map(|file| file.to_string_lossy())).join(" ")
}
