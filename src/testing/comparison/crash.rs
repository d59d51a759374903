//! Recognizes the fixed forms in which a runtime reports a crash, or an exception that has ended a thread.
//!
//! An error that reaches the top of the main thread is no crash, because that is how many programs pass it on.

use super::mask::without_numbers;

/// The exit codes of a shell after the signals for a fault of the program itself.
const SIGNALS: [(u8, &str); 5] =
    [(132, "SIGILL"), (134, "SIGABRT"), (135, "SIGBUS"), (136, "SIGFPE"), (139, "SIGSEGV")];

/// How the mistakes that each runtime detects begin.
const GO: [&str; 7] = [
    "fatal error: ",
    "panic: runtime error: ",
    "panic: assignment to entry in nil map",
    "panic: close of ",
    "panic: send on closed channel",
    "panic: interface conversion: ",
    "panic: sync: ",
];
const PYTHON: [&str; 8] = [
    "AttributeError: ",
    "IndexError: ",
    "KeyError: ",
    "NameError: ",
    "RecursionError: ",
    "TypeError: ",
    "UnboundLocalError: ",
    "ZeroDivisionError: ",
];
const JAVA: [&str; 3] = [
    "java.lang.ClassCastException",
    "java.lang.IndexOutOfBoundsException",
    "java.lang.NullPointerException",
];
const NODE: [&str; 2] = ["ReferenceError: ", "TypeError: Cannot "];
const RUST: [&str; 3] = ["attempt to ", "called `Option::unwrap()`", "index out of bounds"];

const TRACEBACK: &str = "Traceback (most recent call last):";
const OUTERMOST: [&str; 2] = [", in <module>", ", in _run_module_as_main"];
/// A runtime prints its stack within this many lines after its message.
const STACK_WITHIN_LINES: usize = 8;
/// This many lines around a crash identify its place in the program.
const PLACE_LINES: usize = 8;

/// What a runtime has reported.
pub(crate) struct Crash {
    pub(crate) line: String,
    /// The lines around it, without what varies.
    pub(crate) place: String,
    /// Whether `go test` has caught it in the code of a test.
    pub(crate) is_in_test: bool,
}

/// One line of an output, between the others.
#[derive(Clone, Copy)]
struct Position<'a> {
    before: &'a [&'a str],
    line: &'a str,
    after: &'a [&'a str],
}

pub(crate) fn crashes(code: Option<u8>, output: &str) -> Vec<Crash> {
    let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
    let has_failed = code.is_some_and(|code| code != 0);
    let mut crashes = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let (before, rest) = lines.split_at(index);
        let at = Position { before, line, after: rest.get(1..).unwrap_or_default() };
        // Python prints its stack before its message, and the others after it.
        let first_line_of_place = if has_failed && is_python_crash(at) {
            index.saturating_sub(PLACE_LINES)
        } else if is_dead_thread(at) || (has_failed && is_other_crash(at)) {
            index
        } else {
            continue;
        };
        let place = lines.iter().skip(first_line_of_place).take(PLACE_LINES);
        crashes.push(Crash {
            line: message(at),
            place: place.map(|line| without_numbers(line)).collect(),
            is_in_test: is_in_go_test(at),
        });
    }
    if let Some((_, name)) = SIGNALS.iter().find(|(known, _)| code == Some(*known)) {
        let line = format!("the signal {name}");
        crashes.push(Crash { line, place: String::new(), is_in_test: false });
    }
    crashes
}

impl<'a> Position<'a> {
    fn begins_with(self, forms: &[&str]) -> bool {
        forms.iter().any(|form| self.line.starts_with(form))
    }

    fn next_lines(self) -> impl Iterator<Item = &'a str> {
        self.after.iter().copied().take(STACK_WITHIN_LINES)
    }

    /// The rest of a line with which Python or Java reports the end of a thread. It begins with the name of that thread.
    fn thread(self) -> Option<&'a str> {
        let line = self.line.rsplit("PytestUnhandledThreadExceptionWarning: ").next()?;
        line.strip_prefix("Exception in thread ")
    }
}

/// Any exception that ends a background thread counts, because nobody gets that error.
fn is_dead_thread(at: Position<'_>) -> bool {
    let Some(thread) = at.thread() else { return false };
    match thread.strip_prefix("\"main\" ") {
        Some(exception) => JAVA.iter().any(|form| exception.starts_with(form)),
        None => at.next_lines().any(|line| line.trim() == TRACEBACK || line.starts_with("\tat ")),
    }
}

fn is_python_crash(at: Position<'_>) -> bool {
    // Only the last traceback has ended the program.
    if !at.begins_with(&PYTHON) || at.after.contains(&TRACEBACK) {
        return false;
    }
    let Some(start) = at.before.iter().rposition(|line| *line == TRACEBACK) else { return false };
    let frames = at.before.get(start + 1..).unwrap_or_default();
    // A traceback that a program logs begins in the function that has handled it.
    let is_uncaught =
        frames.first().is_some_and(|frame| OUTERMOST.iter().any(|name| frame.ends_with(name)));
    is_uncaught && frames.iter().all(|line| line.starts_with(' '))
}

/// Go, Node.js or Rust.
fn is_other_crash(at: Position<'_>) -> bool {
    if at.begins_with(&GO) {
        return at.next_lines().any(|line| line.starts_with("goroutine "));
    }
    if at.begins_with(&NODE) {
        return at.after.iter().any(|line| line.starts_with("Node.js v"));
    }
    at.begins_with(&RUST) && at.before.last().is_some_and(|line| line.contains(" panicked at"))
}

fn message(at: Position<'_>) -> String {
    let line = at.line.trim();
    // Python names the exception of a thread after its traceback.
    if at.thread().is_some()
        && let [TRACEBACK, frames @ ..] = at.after
        && let Some(exception) = frames.iter().find(|line| !line.starts_with(' '))
    {
        return format!("{line} {}", exception.trim_end());
    }
    line.to_owned()
}

/// Whether `go test` has caught a panic whose first frame outside Go's own packages is in a test.
fn is_in_go_test(at: Position<'_>) -> bool {
    if !at.line.contains(" [recovered") {
        return false;
    }
    let frames = at.after.iter().filter_map(|line| line.strip_prefix('\t')?.split_once(".go:"));
    let mut paths = frames.map(|(path, _)| path);
    let path = paths.find(|path| !path.contains("runtime/") && !path.contains("testing/"));
    path.is_some_and(|path| path.rsplit('/').take(2).any(|name| name.contains("test")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_forms_of_a_runtime_are_crashes() {
        let traceback =
            |last| format!("{}\n  File \"a.py\", line 1, in <module>\n{last}\n", super::TRACEBACK);
        let thread = format!("Exception in thread Thread-1:\n{}", traceback("RpcError: no"));
        for (code, output, is_crash) in [
            (139, "", true),
            (137, "", false),
            (2, "panic: runtime error: index out of range\n\ngoroutine 1 [running]:", true),
            (2, "panic: etcdserver: request timed out\n\ngoroutine 1 [running]:", false),
            (1, "fatal error: cannot save", false),
            (1, &traceback("TypeError: 'NoneType' object is not iterable"), true),
            (0, &traceback("TypeError: this was handled"), false),
            (1, &traceback("ConnectionError: refused"), false),
            (1, "TypeError: in the words of a log", false),
            (1, &traceback("KeyError: 'a'\nclosing\nclosing\nclosed"), true),
            (1, &traceback("KeyError: 'a'").replace("<module>", "save"), false),
            (0, &thread, true),
            (0, &format!("a.py:1: PytestUnhandledThreadExceptionWarning: {thread}"), true),
            (0, "Exception in thread pool, trying again", false),
            (0, "Exception in thread \"watcher\" io.grpc.StatusException\n\tat A.run", true),
            (1, "Exception in thread \"main\" io.grpc.StatusException\n\tat A.main", false),
            (1, "Exception in thread \"main\" java.lang.NullPointerException\n\tat A.main", true),
            (1, "TypeError: Cannot read properties of null\n    at a.js:1\n\nNode.js v20", true),
            (1, "TypeError: fetch failed\n    at a.js:1\n\nNode.js v20", false),
            (101, "thread 'main' panicked at a.rs:1:1:\nindex out of bounds: the len is 0", true),
            (
                101,
                "thread 'main' panicked at a.rs:1:1:\ncalled `Result::unwrap()` on an `Err`",
                false,
            ),
        ] {
            assert_eq!(!super::crashes(Some(code), output).is_empty(), is_crash, "{output}");
        }
        assert!(super::crashes(Some(0), &thread)[0].line.ends_with("Thread-1: RpcError: no"));
        for (file, is_in_test) in [("/a/queue.go", false), ("/a/queue_test.go", true)] {
            let output = format!(
                "panic: runtime error: nil [recovered]\ngoroutine 7 [running]:\n\t/go/src/testing/testing.go:1\n\t{file}:2"
            );
            assert_eq!(super::crashes(Some(2), &output)[0].is_in_test, is_in_test);
        }
    }
}
