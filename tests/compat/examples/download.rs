//! `kvorum kubernetes --kubernetes-version`, against a mirror on 127.0.0.1 that serves the installed programs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use sha2::{Digest as _, Sha256};

use super::envtest::assets;
use crate::common::server::kvorum;
use crate::common::wait::until_blocking;

/// The mirror calls the installed programs so, whatever their version is.
const RELEASE: &str = "v1.34.3";
/// With this flag, a real API server ends at once.
const NO_START: &str = "--api-server-flags=--no-such-flag";

/// What the mirror does with a program.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Mode {
    Whole,
    CutShort,
    Changed,
    /// To another path, where it is whole.
    Redirected,
    RedirectedForEver,
    /// It stops after half of the file, until the mode changes.
    Slow,
    Missing,
}

struct State {
    mode: Mode,
    /// The targets of all requests.
    requests: Vec<String>,
}

struct Mirror {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

/// The content and the checksum of each program.
type Programs = BTreeMap<&'static str, (Vec<u8>, String)>;

impl Mirror {
    fn start() -> Mirror {
        let mut programs = Programs::new();
        for name in ["kube-apiserver", "kubectl"] {
            let content = fs::read(assets().join(name)).unwrap();
            let checksum = format!("{:x}", Sha256::digest(&content));
            programs.insert(name, (content, checksum));
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State { mode: Mode::Whole, requests: Vec::new() }));
        let mirror = Mirror { address: listener.local_addr().unwrap(), state: Arc::clone(&state) };
        let programs = Arc::new(programs);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (state, programs) = (Arc::clone(&state), Arc::clone(&programs));
                // A client that is killed breaks its connection.
                thread::spawn(move || drop(answer(&stream.unwrap(), &state, &programs)));
            }
        });
        mirror
    }

    /// Also forgets the requests.
    fn set(&self, mode: Mode) {
        *self.state.lock().unwrap() = State { mode, requests: Vec::new() };
    }

    fn count(&self, end: &str) -> usize {
        self.state.lock().unwrap().requests.iter().filter(|path| path.ends_with(end)).count()
    }

    /// `kvorum kubernetes` on a machine without Kubernetes. It writes all its output to standard error.
    fn command(&self, cache: &Path, version: &str) -> Command {
        let mut command = Command::new(kvorum());
        command.env_clear().env("XDG_CACHE_HOME", cache).env("PATH", "/usr/bin:/bin");
        command.env("KVORUM_KUBERNETES_MIRROR", format!("http://{}/", self.address));
        command.args(["kubernetes", "--kubernetes-version", version]).stderr(Stdio::piped());
        command.stdout(Stdio::piped());
        command
    }
}

fn answer(mut stream: &TcpStream, state: &Mutex<State>, programs: &Programs) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let target = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    let mode = {
        let mut state = state.lock().unwrap();
        state.requests.push(target.to_owned());
        state.mode
    };
    let mut send = |status: &str, length: usize, body: &[u8]| {
        write!(
            stream,
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        )?;
        stream.write_all(body)
    };
    let name = target.rsplit('/').next().unwrap();
    if mode == Mode::Missing {
        return send("404 Not Found", 0, b"");
    }
    if target.ends_with("/release/stable-1.34.txt") {
        return send("200 OK", RELEASE.len(), RELEASE.as_bytes());
    }
    let program = programs.get(name.trim_end_matches(".sha256"));
    let Some((content, checksum)) =
        program.filter(|_| target.contains(&format!("/release/{RELEASE}/bin/linux/")))
    else {
        return send("404 Not Found", 0, b"");
    };
    if name.ends_with(".sha256") {
        return send("200 OK", checksum.len(), checksum.as_bytes());
    }
    let (first_half, second_half) = content.split_at(content.len() / 2);
    match mode {
        Mode::Redirected | Mode::RedirectedForEver
            if mode == Mode::RedirectedForEver || !target.starts_with("/cdn/") =>
        {
            send(&format!("302 Found\r\nLocation: /cdn{target}"), 0, b"")
        }
        Mode::CutShort => send("200 OK", content.len(), first_half),
        Mode::Changed => send("200 OK", content.len(), &[second_half, first_half].concat()),
        Mode::Slow => {
            send("200 OK", content.len(), first_half)?;
            until_blocking("the end of the pause", || {
                (state.lock().unwrap().mode != Mode::Slow).then_some(())
            });
            stream.write_all(second_half)
        }
        _ => send("200 OK", content.len(), content),
    }
}

/// The exit code and all output.
fn ended(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().unwrap();
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

/// The names of the files of the release in a cache.
fn cached(cache: &Path) -> Vec<String> {
    let systems = fs::read_dir(cache.join("kvorum/kubernetes")).into_iter().flatten();
    let files =
        systems.flat_map(|system| fs::read_dir(system.unwrap().path().join(RELEASE))).flatten();
    let mut names: Vec<String> =
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn a_download_that_goes_wrong_leaves_nothing_and_says_why() {
    let (mirror, cache) = (Mirror::start(), tempfile::tempdir().unwrap());
    for (mode, version, part) in [
        (Mode::CutShort, "1.34", "cannot download http://127.0.0.1"),
        (Mode::Changed, "1.34.3", "its checksum is"),
        (Mode::RedirectedForEver, "1.34", "redirected more than 10 times"),
        (Mode::Whole, "1.99", "stable-1.99.txt; check --kubernetes-version"),
        (Mode::Whole, "1.34.99", "kube-apiserver.sha256; check --kubernetes-version"),
    ] {
        mirror.set(mode);
        let (code, output) = ended(mirror.command(cache.path(), version).spawn().unwrap());
        assert!(code == Some(125) && output.contains(part), "{mode:?}: {output}");
        assert_eq!(cached(cache.path()), [""; 0], "{mode:?}");
    }

    // The mirror also acts as the proxy of a mirror on a port without a server.
    let through_proxy = |no_proxy: &str| {
        mirror.set(Mode::Missing);
        let mut command = mirror.command(cache.path(), "1.34");
        command.env("KVORUM_KUBERNETES_MIRROR", "http://user:secret@127.0.0.1:1/release");
        command.env("http_proxy", format!("http://{}", mirror.address)).env("NO_PROXY", no_proxy);
        let (code, output) = ended(command.spawn().unwrap());
        assert!(code == Some(125) && !output.contains("secret"), "{output}");
        mirror.count("127.0.0.1:1/release/stable-1.34.txt")
    };
    assert_eq!([through_proxy("example.com"), through_proxy("127.0.0.1")], [1, 0]);
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn parallel_runs_download_once_after_a_killed_one_and_then_need_no_mirror() {
    let (mirror, cache) = (Mirror::start(), tempfile::tempdir().unwrap());
    let start = || mirror.command(cache.path(), "1.34").arg(NO_START).spawn().unwrap();
    mirror.set(Mode::Slow);
    let mut killed = start();
    until_blocking("a part of a file", || (!cached(cache.path()).is_empty()).then_some(()));
    let mut waiting = [start(), start()];
    for child in &mut waiting {
        let mut line = String::new();
        BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(line.contains("waiting for another kvorum"), "{line}");
    }
    assert_eq!(cached(cache.path()), ["kube-apiserver.partial"]);
    // The first download must not complete, so it is stopped before the mirror continues.
    let pid = rustix::process::Pid::from_child(&killed);
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
    mirror.set(Mode::Redirected);
    killed.kill().unwrap();
    killed.wait().unwrap();
    for child in waiting {
        let (code, output) = ended(child);
        assert!(code == Some(125) && output.contains("no-such-flag"), "{output}");
    }
    assert_eq!(cached(cache.path()), ["kube-apiserver", "kubectl"]);
    // Each download is redirected once.
    assert_eq!([mirror.count("/kube-apiserver"), mirror.count("/kubectl")], [2, 2]);

    mirror.set(Mode::Missing);
    let mut command = Command::new(kvorum());
    command.env_clear().envs(
        mirror
            .command(cache.path(), "")
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    command.env("KVORUM_KUBERNETES_VERSION", "v1.34").args([
        "kubernetes",
        "--",
        "kubectl",
        "get",
        "namespaces",
    ]);
    let (code, output) =
        ended(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    assert!(code == Some(0) && output.contains("kube-system"), "{output}");
    assert_eq!(mirror.count(""), 0);
}
