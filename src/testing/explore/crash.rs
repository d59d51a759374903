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
/// So many lines around a crash identify its place in the program.
const PLACE_LINES: usize = 8;

/// What a runtime has reported.
pub(super) struct Crash {
    pub(super) line: String,
    /// The lines around it, without what varies.
    pub(super) place: String,
    /// Whether `go test` has caught it in the code of a test.
    pub(super) is_in_test: bool,
}

pub(super) fn crashes(code: Option<u8>, output: &str) -> Vec<Crash> {
    let lines = Vec::from_iter(output.lines().filter(|line| !line.trim().is_empty()));
    let has_failed = code.is_some_and(|code| code != 0);
    let crash = |at: usize| {
        let (before, (line, after)) = (lines.get(..at)?, lines.get(at..)?.split_first()?);
        let begins = |forms: &[&str]| forms.iter().any(|form| line.starts_with(form));
        let mut next = after.iter().take(PLACE_LINES);
        let thread = line.rsplit("PytestUnhandledThreadExceptionWarning: ").next();
        let thread = thread.and_then(|line| line.strip_prefix("Exception in thread "));
        // A traceback that a program logs begins in the function that has handled it.
        let is_uncaught = || {
            let frames = before
                .rsplit(|line| *line == TRACEBACK)
                .next()
                .filter(|it| it.len() < before.len());
            let is_whole = frames.is_some_and(|frames| {
                frames.first().is_some_and(|it| OUTERMOST.iter().any(|name| it.ends_with(name)))
                    && frames.iter().all(|line| line.starts_with(' '))
            });
            is_whole && !after.contains(&TRACEBACK)
        };
        let is_python = has_failed && begins(&PYTHON) && is_uncaught();
        let is_crash = match thread.map(|thread| (thread, thread.strip_prefix("\"main\" "))) {
            Some((_, Some(main))) => JAVA.iter().any(|form| main.starts_with(form)),
            Some(_) => next.any(|line| line.trim() == TRACEBACK || line.starts_with("\tat ")),
            None if is_python => true,
            None if !has_failed => false,
            None if begins(&GO) => next.any(|line| line.starts_with("goroutine ")),
            None if begins(&NODE) => after.iter().any(|it| it.starts_with("Node.js v")),
            None => {
                begins(&RUST) && before.last().is_some_and(|line| line.contains(" panicked at"))
            }
        };
        let from = if is_python { at.saturating_sub(PLACE_LINES) } else { at };
        let place = || {
            lines.iter().skip(from).take(PLACE_LINES).map(|line| without_numbers(line)).collect()
        };
        is_crash.then(|| {
            // Python names the exception of a thread after its traceback.
            let traceback =
                after.split_first().filter(|(first, _)| thread.is_some() && **first == TRACEBACK);
            let exception =
                traceback.and_then(|(_, rest)| rest.iter().find(|line| !line.starts_with(' ')));
            let mut files =
                after.iter().filter_map(|line| line.strip_prefix('\t')?.split_once(".go:"));
            let file = files
                .find(|(path, _)| !["runtime/", "testing/"].iter().any(|own| path.contains(own)));
            let is_test =
                |(path, _): (&str, _)| path.rsplit('/').take(2).any(|name| name.contains("test"));
            Crash {
                line: format!("{} {}", line.trim(), exception.unwrap_or(&"")).trim_end().to_owned(),
                place: place(),
                is_in_test: line.contains(" [recovered") && file.is_some_and(is_test),
            }
        })
    };
    let signal = SIGNALS.iter().filter(|(known, _)| code == Some(*known));
    let signal = signal.map(|(_, name)| Crash {
        line: format!("the signal {name}"),
        place: String::new(),
        is_in_test: false,
    });
    (0..lines.len()).filter_map(crash).chain(signal).collect()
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
