//! Writes log lines without blocking the caller.
//!
//! A log output can block: a log collector hangs, nobody reads a pipe, a disk is full. The server
//! must still answer requests, so the caller only puts the line into a queue:
//!
//! ```text
//! any thread ──┬─▶ queue of standard error ─▶ its thread ─▶ write
//!              └─▶ queue of a log file     ─▶ its thread ─▶ write
//! ```
//!
//! * Each output has its own queue and thread, so a blocked output does not stop the others. Lines
//!   of one output keep their order.
//! * A queue holds at most [`QUEUE_BYTES_MAX`]. Lines that do not fit are dropped and counted, also
//!   in the metrics ([`count_in`]). One log line in their place says how many lines are missing.
//!   Lines whose write fails are treated the same way.
//! * Before each line, a log file that was moved or is full is replaced ([`log_file`]).
//! * [`Outputs::flush`] waits until all lines are written, for a limited time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvorum::config::{LogOutput, LogRotation};
use kvorum_member::metrics::Metrics;
use parking_lot::{Condvar, Mutex};
use serde_json::Map;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::Format;
use super::log_file::{self, Place};

/// Size limit of one output's queue, in bytes. Further lines are dropped. At level "info" this
/// holds several hours of log.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The part of the queue that is reserved for errors, in bytes. Errors say why a program ended.
const ERRORS_BYTES: usize = 256 << 10;
/// Pause before a write to a non-blocking output is tried again.
const RETRY: Duration = Duration::from_millis(10);

/// Number of dropped lines, for all outputs of the process.
static DROPPED: Mutex<Dropped> = Mutex::new(Dropped { uncounted: 0, metrics: None });

struct Dropped {
    /// Lines that were dropped before the metrics existed.
    uncounted: u64,
    metrics: Option<Arc<Metrics>>,
}

/// Counts dropped lines in these metrics from now on, and adds those dropped before.
pub(crate) fn count_in(metrics: &Arc<Metrics>) {
    let mut dropped = DROPPED.lock();
    metrics.kvorum_log_dropped_lines_total.inc_by(std::mem::take(&mut dropped.uncounted));
    dropped.metrics = Some(Arc::clone(metrics));
}

fn count_dropped_line() {
    let mut dropped = DROPPED.lock();
    match &dropped.metrics {
        Some(metrics) => metrics.kvorum_log_dropped_lines_total.inc(),
        None => dropped.uncounted += 1,
    }
}

/// All outputs of the log. Each gets every line.
#[derive(Clone)]
pub(super) struct Outputs(Arc<[Arc<Output>]>);

impl Outputs {
    /// Opens the outputs and starts their threads. The rotation is that of log files.
    ///
    /// # Errors
    /// A log file cannot be opened, or a thread cannot be started. The text names the output.
    pub(super) fn open(
        outputs: &[LogOutput],
        format: Format,
        rotation: Option<LogRotation>,
    ) -> Result<Outputs, String> {
        let open = |output: &LogOutput| {
            let (name, opened) = match output {
                LogOutput::Default | LogOutput::Stderr | LogOutput::Journal => {
                    ("stderr".to_owned(), unlocked(io::stderr()))
                }
                LogOutput::Stdout => ("stdout".to_owned(), unlocked(io::stdout())),
                LogOutput::File(path) => {
                    (path.display().to_string(), log_file::open(path, rotation))
                }
            };
            opened
                .and_then(|opened| Output::start(Target::new(name.clone(), opened, format)))
                .map_err(|error| {
                    format!("cannot open the log file {name} of --log-outputs: {error}")
                })
        };
        outputs.iter().map(open).collect::<Result<_, _>>().map(Outputs)
    }

    /// Waits until all lines logged before this call are written, for at most `time_limit`.
    pub(super) fn flush(&self, time_limit: Duration) {
        let deadline = Instant::now() + time_limit;
        self.0.iter().for_each(|output| output.flush(deadline));
    }

    /// Ends the threads after they have written the queued lines.
    pub(super) fn close(&self) {
        for output in self.0.iter() {
            output.queue.lock().is_closed = true;
            output.changed.notify_all();
        }
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { outputs: self, is_error: false }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LineWriter<'a> {
        LineWriter { outputs: self, is_error: *metadata.level() == Level::ERROR }
    }
}

/// Puts lines into the queues. Each write is one whole line.
pub(super) struct LineWriter<'a> {
    outputs: &'a Outputs,
    is_error: bool,
}

impl io::Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let shared: Arc<[u8]> = line.into();
        for output in self.outputs.0.iter() {
            output.push(Arc::clone(&shared), self.is_error);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One output: its queue, and the signal to its thread.
struct Output {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    /// Total size of the lines in `items`.
    bytes: usize,
    /// The thread has taken an item and has not finished writing it.
    is_writing: bool,
    /// No more lines follow: the thread ends after the last one.
    is_closed: bool,
}

enum Item {
    Line(Arc<[u8]>),
    /// This many lines were dropped here.
    Dropped(u64),
}

impl Queue {
    /// Adds a line, or counts it as dropped. Returns whether the line was added.
    fn push(&mut self, line: Arc<[u8]>, is_error: bool) -> bool {
        let limit = if is_error { QUEUE_BYTES_MAX } else { QUEUE_BYTES_MAX - ERRORS_BYTES };
        // After a dropped line, accept new lines only when half of the queue is free. Otherwise a
        // slow output would get more lines about dropped lines than other lines.
        let limit = match self.items.back() {
            Some(Item::Dropped(_)) if !is_error => limit / 2,
            _ => limit,
        };
        // A line that is larger than the queue is accepted if the queue is empty.
        let fits = self.bytes == 0 || self.bytes.saturating_add(line.len()) <= limit;
        if fits {
            self.bytes += line.len();
            self.items.push_back(Item::Line(line));
        } else if let Some(Item::Dropped(count)) = self.items.back_mut() {
            *count += 1;
        } else {
            self.items.push_back(Item::Dropped(1));
        }
        fits
    }

    fn pop(&mut self) -> Option<Item> {
        let item = self.items.pop_front()?;
        if let Item::Line(line) = &item {
            self.bytes -= line.len();
        }
        Some(item)
    }

    fn is_idle(&self) -> bool {
        self.items.is_empty() && !self.is_writing
    }
}

impl Output {
    fn start(mut target: Target) -> io::Result<Arc<Output>> {
        let output = Arc::new(Output { queue: Mutex::default(), changed: Condvar::new() });
        let queue = Arc::clone(&output);
        thread::Builder::new().name("log-output".to_owned()).spawn(move || {
            while let Some(item) = queue.next() {
                match item {
                    Item::Line(line) => target.write_line(&line),
                    Item::Dropped(count) => target.tell_dropped(count),
                }
            }
        })?;
        Ok(output)
    }

    fn push(&self, line: Arc<[u8]>, is_error: bool) {
        let is_queued = self.queue.lock().push(line, is_error);
        self.changed.notify_all();
        if !is_queued {
            count_dropped_line();
        }
    }

    /// Marks the last item as written and waits for the next one. Returns `None` when the queue is
    /// closed and empty.
    fn next(&self) -> Option<Item> {
        let mut queue = self.queue.lock();
        queue.is_writing = false;
        loop {
            if let Some(item) = queue.pop() {
                queue.is_writing = true;
                return Some(item);
            }
            self.changed.notify_all();
            if queue.is_closed {
                return None;
            }
            self.changed.wait(&mut queue);
        }
    }

    fn flush(&self, deadline: Instant) {
        let mut queue = self.queue.lock();
        while !queue.is_idle() && !self.changed.wait_until(&mut queue, deadline).timed_out() {}
    }
}

/// The file that an output's thread writes to.
struct Target {
    name: String,
    file: File,
    /// `None` if the file is never replaced.
    place: Option<Place>,
    format: Format,
    /// Number of lines missing in the output and not yet reported there.
    missing: u64,
    /// The last write stopped in the middle of a line.
    is_torn: bool,
}

impl Target {
    fn new(name: String, (file, place): (File, Option<Place>), format: Format) -> Target {
        Target { name, file, place, format, missing: 0, is_torn: false }
    }

    fn write_line(&mut self, line: &[u8]) {
        if self.missing > 0 {
            self.tell_dropped(0);
        }
        // The error cannot be logged, because the log itself cannot be written.
        if self.write(line).is_err() {
            self.missing += 1;
            count_dropped_line();
        }
    }

    /// Reports the number of missing lines in the output, including these `count` lines.
    fn tell_dropped(&mut self, count: u64) {
        self.missing += count;
        let fields = Map::from_iter([
            ("dropped_lines".to_owned(), self.missing.into()),
            ("output".to_owned(), self.name.as_str().into()),
        ]);
        let text = "dropped log lines: the output was too slow or a write failed; check its disk \
                    space or the process that reads it";
        let mut line = String::new();
        let caller = super::caller(file!(), line!());
        // Writing to a String cannot fail.
        let _ = super::write_line(&mut line, self.format, Level::WARN, &caller, text, fields);
        if self.write(line.as_bytes()).is_ok() {
            self.missing = 0;
        }
    }

    /// Writes a whole line. Blocks until it is written.
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let place = self.place.as_mut();
        if let Some(successor) = place.and_then(|place| place.successor(&self.file, line.len())) {
            self.file = successor;
            self.is_torn = false;
        }
        if self.is_torn {
            write_all(&mut self.file, b"\n").map_err(|(_, error)| error)?;
            self.is_torn = false;
        }
        write_all(&mut self.file, line).map_err(|(written, error)| {
            self.is_torn = written > 0;
            error
        })
    }
}

/// Like [`io::Write::write_all`], but an error includes the number of bytes written. Retries if the
/// file is non-blocking.
fn write_all(file: &mut File, bytes: &[u8]) -> Result<(), (usize, io::Error)> {
    let mut written = 0;
    while let Some(rest) = bytes.get(written..).filter(|rest| !rest.is_empty()) {
        match file.write(rest) {
            Ok(0) => return Err((written, io::ErrorKind::WriteZero.into())),
            Ok(count) => written += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Another process that shares the file may have made it non-blocking.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY),
            Err(error) => return Err((written, error)),
        }
    }
    Ok(())
}

/// Returns the stream without the standard library's lock. If a write blocked with the lock held,
/// all other writers to the stream would block, too.
fn unlocked(stream: impl AsFd) -> io::Result<(File, Option<Place>)> {
    stream.as_fd().try_clone_to_owned().map(|stream| (File::from(stream), None))
}

/// Writes a text to standard error, for at most `time_limit`. For a program that ends before it has a
/// log.
pub(super) fn write_to_stderr(text: &str, time_limit: Duration) {
    let Ok(outputs) = Outputs::open(&[LogOutput::Stderr], Format::Console, None) else { return };
    let _ = LineWriter { outputs: &outputs, is_error: true }.write_all(text.as_bytes());
    outputs.flush(time_limit);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(bytes: usize) -> Arc<[u8]> {
        vec![b'x'; bytes].into()
    }

    /// The queue's items: the length of a line, or the negative number of dropped lines.
    fn content(queue: &mut Queue) -> Vec<i64> {
        std::iter::from_fn(|| queue.pop())
            .map(|item| match item {
                Item::Line(line) => line.len() as i64,
                Item::Dropped(count) => -(count as i64),
            })
            .collect()
    }

    #[test]
    fn lines_that_do_not_fit_are_counted_in_their_place() {
        let mut queue = Queue::default();
        let half = (QUEUE_BYTES_MAX - ERRORS_BYTES) / 2;
        assert!(queue.push(line(half), false) && queue.push(line(half), false));
        assert!(!queue.push(line(1), false) && !queue.push(line(2), false));
        assert!(queue.push(line(3), true), "an error has room of its own");
        assert!(!queue.push(line(ERRORS_BYTES), true), "but not without a limit");
        assert_eq!(content(&mut queue), [half as i64, half as i64, -2, 3, -1]);
        assert_eq!(queue.bytes, 0);
    }

    #[test]
    fn after_a_dropped_line_others_wait_for_half_of_the_queue() {
        let mut queue = Queue::default();
        let quarter = (QUEUE_BYTES_MAX - ERRORS_BYTES) / 4;
        for _ in 0..4 {
            assert!(queue.push(line(quarter), false));
        }
        assert!(!queue.push(line(1), false));
        queue.pop();
        assert!(!queue.push(line(1), false));
        queue.pop();
        queue.pop();
        assert!(queue.push(line(1), false));
        assert_eq!(content(&mut queue), [quarter as i64, -2, 1]);
    }

    #[test]
    fn a_line_larger_than_the_queue_is_written_when_nothing_waits() {
        let mut queue = Queue::default();
        assert!(queue.push(line(QUEUE_BYTES_MAX + 1), false));
        assert!(!queue.push(line(1), false));
    }
}
