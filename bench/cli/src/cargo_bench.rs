//! What `cargo bench` runs: it checks the arguments, builds the server and kvorum-bench, and runs the latter.
//!
//! cargo gives a benchmark's dependencies the features of all dev-dependencies, such as tokio's `test-util`.
//! So the builds here are separate commands, in which the server has exactly the features of `cargo install`.
//! Both commands use the same build of the library.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use kvorum_bench_cli::help;
use kvorum_bench_cli::options::Request;

/// `cargo bench` adds this argument. `cargo test --all-targets` does not, and must start no benchmark.
const CARGO_BENCH_FLAG: &str = "--bench";

fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    if !arguments.iter().any(|argument| argument == CARGO_BENCH_FLAG) {
        return ExitCode::SUCCESS;
    }
    arguments.retain(|argument| argument != CARGO_BENCH_FLAG);
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[String]) -> Result<(), String> {
    // cargo starts a benchmark in the directory of its package.
    let root = Path::new("../..");
    std::env::set_current_dir(root).map_err(|error| format!("cannot enter {root:?}: {error}"))?;
    let options = match Request::parse(arguments)? {
        Request::Help => return print(help::USAGE),
        Request::List => return print(&help::groups()),
        Request::Run(options) => options,
    };
    if options.kvorum.is_none() {
        let built = cargo(&["build", "--release", "--package=kvorum", "--bin=kvorum"]).status();
        if !built.map_err(cannot_start)?.success() {
            return Err("the build of kvorum has failed; see the messages above".to_owned());
        }
    }
    let mut benchmarks = cargo(&["run", "--release", "--package=kvorum-bench"]);
    benchmarks.args(["--example=kvorum-bench", "--"]).args(arguments);
    Err(cannot_start(benchmarks.exec()))
}

fn cargo(arguments: &[&str]) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments);
    cargo
}

fn cannot_start(error: io::Error) -> String {
    format!("cannot start {}: {error}", env!("CARGO"))
}

fn print(text: &str) -> Result<(), String> {
    match writeln!(io::stdout(), "{text}") {
        // The reader, such as `head`, has what it wants.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(|error| format!("cannot write the output: {error}")),
    }
}
