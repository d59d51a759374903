//! Gives each event of a test cluster its time, and passes it to all readers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use kvorum_member::os::same_user::Refusal;
use parking_lot::{Mutex, MutexGuard};

use super::download::DownloadEvent;
use super::{Event, Exception, InstanceExit, Reader, Situation};

/// See the module documentation. Clones are the same.
#[derive(Clone, Default)]
pub struct Journal(Arc<JournalState>);

impl std::fmt::Debug for Journal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Journal").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct JournalState {
    readers: Mutex<Readers>,
    numbers: AtomicU64,
}

#[derive(Default)]
struct Readers {
    all: Vec<Weak<Recording<dyn Reader>>>,
    /// The last one that they got.
    situation: Option<Situation>,
}

/// A reader that gets events until this value is dropped. Its times count from its begin.
pub(crate) struct Recording<R: ?Sized> {
    begin: Instant,
    reader: Mutex<R>,
}

impl Journal {
    /// Passes the current situation, and all later events, to this reader too.
    pub(crate) fn record<R: Reader + 'static>(&self, mut reader: R) -> Arc<Recording<R>> {
        let mut readers = self.0.readers.lock();
        if let Some(situation) = readers.situation.clone() {
            reader.read(Duration::ZERO, &Event::Situation(situation));
        }
        let recording = Arc::new(Recording { begin: Instant::now(), reader: reader.into() });
        readers.all.retain(|recording| recording.strong_count() > 0);
        readers.all.push(Arc::<Recording<R>>::downgrade(&recording));
        recording
    }

    /// Drops a situation that has not changed.
    pub(crate) fn write(&self, event: &Event) {
        let mut readers = self.0.readers.lock();
        if let Event::Situation(now) = event {
            if readers.situation.as_ref() == Some(now) {
                return;
            }
            readers.situation = Some(now.clone());
        }
        for recording in readers.all.iter().filter_map(Weak::upgrade) {
            recording.reader().read(recording.elapsed(), event);
        }
    }

    /// A number for an action or a request that no other one has.
    pub(crate) fn next_number(&self) -> u64 {
        self.0.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that a port has refused a connection, if it is that of another user.
    pub fn refused(&self, refusal: Refusal) {
        if let Refusal::OtherUser(uid) = refusal {
            self.write(&Event::UserRefused(uid));
        }
    }

    /// Records that the program under test has started.
    pub fn started(&self) {
        self.write(&Event::Started);
    }

    /// Records the start or the end of a download of Kubernetes.
    pub fn download(&self, event: DownloadEvent) {
        self.write(&Event::Download(event));
    }

    /// Records that its control plane of Kubernetes starts, or is ready.
    pub fn control_plane(&self, is_ready: bool) {
        self.write(&Event::ControlPlane { is_ready });
    }

    /// Records what it has printed. Its standard output is its answer.
    pub fn printed(&self, output: &[u8], is_answer: bool) {
        let text = String::from_utf8_lossy(output).into_owned();
        self.write(&if is_answer { Event::Answer(text) } else { Event::Output(text) });
    }

    /// Records what its test framework says about the end of the test.
    pub fn test_ended(&self, exception: Option<Exception>) {
        self.write(&Event::TestEnded(exception));
    }

    /// Records the last line of a check that has failed.
    pub fn check_failed(&self, line: String) {
        self.write(&Event::CheckFailed(line));
    }

    /// Records its exit code, or that it hangs, and the end of its output.
    pub fn ended(&self, code: Option<u8>, output: String) {
        self.write(&Event::Ended { code, output, instance: None });
    }

    /// Records that an instance of a service has exited.
    pub fn exited(&self, exit: InstanceExit) {
        self.write(&Event::Ended {
            code: Some(exit.code),
            output: String::new(),
            instance: exit.name,
        });
    }
}

impl<R: ?Sized> Recording<R> {
    pub(crate) fn elapsed(&self) -> Duration {
        self.begin.elapsed()
    }

    /// All events wait while the result exists.
    pub(crate) fn reader(&self) -> MutexGuard<'_, R> {
        self.reader.lock()
    }
}
