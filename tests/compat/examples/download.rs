//! `kvorum kubernetes --kubernetes-version`, against a mirror on 127.0.0.1.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use sha2::{Digest as _, Sha256};
use test_support::ports::free_port;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use super::envtest::assets;

/// The mirror calls the installed programs so, whatever their version is.
const RELEASE: &str = "v1.34.3";
/// With this flag, a real API server ends at once.
const NO_START: &str = "--api-server-flags=--no-such-flag";
const PROGRAMS: [&str; 2] = ["kube-apiserver", "kubectl"];
const STAND_IN: &str = "the stand-in has run";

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
    /// A request without the password of `user:secret` gets 401.
    Private,
    /// Like `Private`, and each file is redirected to an absolute URL with this address.
    PrivateAndMovedTo(SocketAddr),
    /// Each request is redirected to the same path at this address.
    MovedTo(SocketAddr),
    /// The first request for a checksum gets 503, and a request for a whole program is cut short.
    Unreliable,
    /// The first request for each program is cut short, and `Range` is ignored.
    CutOnce,
    /// The first request for the version gets 429, and is told to wait for two seconds.
    Busy,
    /// Each request gets this status.
    Refusing(&'static str),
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
    /// It serves the installed programs.
    fn start() -> Mirror {
        Mirror::serving(&PROGRAMS, |name| fs::read(assets().join(name)).unwrap())
    }

    /// Its programs are scripts that only print `STAND_IN`.
    fn with_stand_ins() -> Mirror {
        Mirror::serving(&PROGRAMS, |_| format!("#!/bin/sh\necho {STAND_IN}\n").into())
    }

    fn serving(names: &[&'static str], content_of: fn(&str) -> Vec<u8>) -> Mirror {
        let mut programs = Programs::new();
        for &name in names {
            let content = content_of(name);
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
    let (mode, is_first) = {
        let mut state = state.lock().unwrap();
        state.requests.push(target.to_owned());
        (state.mode, state.requests.iter().filter(|earlier| *earlier == target).count() == 1)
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
    if let Mode::Refusing(status) = mode {
        return send(status, 0, b"");
    }
    if mode == Mode::Busy && is_first && name.starts_with("stable-") {
        return send("429 Too Many Requests\r\nRetry-After: 2", 0, b"");
    }
    if let Mode::MovedTo(address) = mode {
        return send(&format!("302 Found\r\nLocation: http://{address}{target}"), 0, b"");
    }
    let has_password = head.iter().any(|line| line == "authorization: Basic dXNlcjpzZWNyZXQ=");
    if matches!(mode, Mode::Private | Mode::PrivateAndMovedTo(_)) && !has_password {
        return send("401 Unauthorized", 0, b"");
    }
    if let Mode::PrivateAndMovedTo(address) = mode
        && !target.starts_with("/cdn/")
    {
        return send(&format!("302 Found\r\nLocation: http://{address}/cdn{target}"), 0, b"");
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
        if mode == Mode::Unreliable && is_first {
            return send("503 Service Unavailable", 0, b"");
        }
        return send("200 OK", checksum.len(), checksum.as_bytes());
    }
    let (first_half, second_half) = content.split_at(content.len() / 2);
    match mode {
        Mode::Redirected | Mode::RedirectedForEver
            if mode == Mode::RedirectedForEver || !target.starts_with("/cdn/") =>
        {
            send(&format!("302 Found\r\nLocation: /cdn{target}"), 0, b"")
        }
        Mode::Unreliable if head.contains(&format!("range: bytes={}-", first_half.len())) => {
            let range = format!("{}-{}/{}", first_half.len(), content.len() - 1, content.len());
            send(
                &format!("206 Partial Content\r\nContent-Range: bytes {range}"),
                second_half.len(),
                second_half,
            )
        }
        Mode::CutOnce if is_first => send("200 OK", content.len(), first_half),
        Mode::CutShort | Mode::Unreliable => send("200 OK", content.len(), first_half),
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

fn assert_download_fails(mode: Mode, version: &str, part: &str) {
    let (mirror, cache) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
    mirror.set(mode);
    let (code, output) = ended(mirror.command(cache.path(), version).spawn().unwrap());
    assert!(code == Some(125) && output.contains(part), "{mode:?}: {output}");
    assert_eq!(cached(cache.path()), [""; 0], "{mode:?}");
    assert!(!output.contains("name a mirror") && !output.contains("proxy"), "{output}");
}

#[test]
fn envtest_gets_the_controller_manager_of_its_api_server_or_learns_how_to_get_one() {
    const MANAGER: &str = "kube-controller-manager";
    let mirror = Mirror::serving(&[MANAGER], |_| b"#!/bin/sh\necho downloaded \"$@\"\n".into());
    let directory = tempfile::tempdir().unwrap();
    let script = r#"program() { mkdir -p "${1%/*}"; printf '#!/bin/sh\necho Kubernetes %s\n' "$2" >"$1"; chmod +x "$1"; }
        program assets/kube-apiserver v1.34.3
        program old/kube-controller-manager v1.30.0
        program bin/kube-controller-manager "$1"
        PATH=$PWD/old:$PWD/bin:$PATH "$0" test-cluster controller-manager assets/kube-apiserver files/kubeconfig namespace \
            --feature-gates=AllBeta=true --secure-port=6443"#;
    let start_with_installed = |version: &str| {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]).arg(kvorum()).arg(version).current_dir(&directory).env_clear();
        let variables = mirror.command(directory.path(), "");
        command.envs(variables.get_envs().filter_map(|(name, value)| Some((name, value?))));
        ended(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    };
    assert_eq!(start_with_installed("v1.34.1"), (Some(0), "Kubernetes v1.34.1\n".to_owned()));

    mirror.set(Mode::Missing);
    let (code, output) = start_with_installed("v1.33.0");
    assert!(code == Some(125) && output.contains("Put one into $PATH or beside"), "{output}");

    mirror.set(Mode::Whole);
    let (code, output) = start_with_installed("v1.33.0");
    assert_eq!(code, Some(0), "{output}");
    for part in ["downloaded ", "--controllers=namespace", "=AllBeta=true", "--secure-port=0"] {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
fn a_download_that_goes_wrong_leaves_nothing_and_says_why() {
    for (mode, version, part) in [
        (Mode::Changed, "1.34.3", "its checksum is"),
        (Mode::RedirectedForEver, "1.34", "redirected more than 10 times"),
        (Mode::Whole, "1.99", "stable-1.99.txt; check --kubernetes-version"),
        (Mode::Whole, "1.34.99", "kube-apiserver.sha256; check --kubernetes-version"),
    ] {
        assert_download_fails(mode, version, part);
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_download_that_always_breaks_is_given_up_and_leaves_nothing() {
    assert_download_fails(Mode::CutShort, "1.34", "cannot download http://127.0.0.1");
}

#[test]
fn the_password_of_a_mirror_follows_a_redirect_only_within_its_site() {
    let mirror = Mirror::with_stand_ins();
    let run = |password: &str, mode| {
        mirror.set(mode);
        let cache = tempfile::tempdir().unwrap();
        let mut command = mirror.command(cache.path(), "1.34");
        let url = format!("http://user:{password}@{}", mirror.address);
        let (_, output) = ended(command.env("KVORUM_KUBERNETES_MIRROR", url).spawn().unwrap());
        output
    };
    let output = run("wrong", Mode::Private);
    assert!(output.contains("401 Unauthorized; check the user and the password"), "{output}");

    let output = run("secret", Mode::PrivateAndMovedTo(mirror.address));
    assert!(output.contains(STAND_IN), "{output}");

    // The other site would accept the password.
    let other = Mirror::with_stand_ins();
    other.set(Mode::Private);
    let output = run("secret", Mode::PrivateAndMovedTo(other.address));
    let cause = format!("after a redirect to http://{}, the answer is 401", other.address);
    assert!(output.contains(&cause), "{output}");
    assert!(!output.contains("password") && !output.contains("secret"), "{output}");

    other.set(Mode::MovedTo(mirror.address));
    let output = run("secret", Mode::PrivateAndMovedTo(other.address));
    assert!(output.contains("the answer is 401") && !output.contains("password"), "{output}");
}

#[test]
fn the_proxy_is_used_unless_no_proxy_has_the_host() {
    let (mirror, proxy) = (Mirror::with_stand_ins(), Mirror::with_stand_ins());
    let cache = tempfile::tempdir().unwrap();
    let requests_of_proxy_and_mirror = |no_proxy: &str| {
        mirror.set(Mode::Missing);
        proxy.set(Mode::Missing);
        let mut command = mirror.command(cache.path(), "1.34");
        command.env(
            "KVORUM_KUBERNETES_MIRROR",
            format!("http://user:secret@{}/release", mirror.address),
        );
        command.env("http_proxy", format!("http://{}", proxy.address)).env("NO_PROXY", no_proxy);
        let (code, output) = ended(command.spawn().unwrap());
        assert!(code == Some(125) && !output.contains("secret"), "{output}");
        let path = "/release/stable-1.34.txt";
        [proxy.count(&format!("{}{path}", mirror.address)), mirror.count(path)]
    };
    assert_eq!(requests_of_proxy_and_mirror("example.com"), [1, 0]);
    assert_eq!(requests_of_proxy_and_mirror("127.0.0.1"), [0, 1]);
}

#[test]
fn a_busy_mirror_chooses_the_time_of_the_retry() {
    let (mirror, cache) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
    mirror.set(Mode::Busy);
    let (_, output) = ended(mirror.command(cache.path(), "1.34").spawn().unwrap());
    assert!(output.contains("Requests; retrying in 2s") && output.contains(STAND_IN), "{output}");
}

#[test]
fn a_tunnel_is_retried_only_if_its_proxy_has_a_transient_error() {
    let (mirror, proxy) = (Mirror::with_stand_ins(), Mirror::with_stand_ins());
    let cache = tempfile::tempdir().unwrap();
    let start = |status| {
        proxy.set(Mode::Refusing(status));
        let mut command = mirror.command(cache.path(), "1.34");
        command.env("KVORUM_KUBERNETES_MIRROR", format!("https://{}", mirror.address));
        command.env("https_proxy", format!("http://{}", proxy.address)).spawn().unwrap()
    };
    let tunnels = || proxy.count(&mirror.address.to_string());
    for status in ["403 Forbidden", "407 Proxy Authentication Required"] {
        let (code, output) = ended(start(status));
        assert_eq!((code, tunnels()), (Some(125), 1), "{output}");
        assert!(output.contains(status) && output.contains("$https_proxy"), "{output}");
    }
    let retrying = start("503 Service Unavailable");
    until_blocking("a retry", || (tunnels() > 1).then_some(()));
    proxy.set(Mode::Refusing("403 Forbidden"));
    assert_eq!(ended(retrying).0, Some(125));
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_mirror_that_is_down_is_given_up_without_showing_its_password() {
    let cache = tempfile::tempdir().unwrap();
    let mut command = Mirror::with_stand_ins().command(cache.path(), "1.34");
    let url = format!("http://user:secret@127.0.0.1:{}/release", free_port());
    let (code, output) = ended(command.env("KVORUM_KUBERNETES_MIRROR", url).spawn().unwrap());
    assert!(code == Some(125) && !output.contains("secret"), "{output}");
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn parallel_runs_download_once_after_a_killed_one_and_then_need_no_mirror() {
    let (mirror, cache) = (Mirror::start(), tempfile::tempdir().unwrap());
    let start = || mirror.command(cache.path(), "1.34").arg(NO_START).spawn().unwrap();
    mirror.set(Mode::Slow);
    let mut killed = start();
    until_blocking("a request for a program", || {
        (mirror.count("/kube-apiserver") > 0).then_some(())
    });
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
    assert_eq!(
        cached(cache.path()),
        ["kube-apiserver", "kube-apiserver.crc32c", "kubectl", "kubectl.crc32c"]
    );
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

#[test]
fn a_failed_request_is_retried_and_a_broken_download_is_resumed() {
    let check = |mode| {
        let (mirror, cache) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
        mirror.set(mode);
        let (_, output) = ended(mirror.command(cache.path(), "1.34").spawn().unwrap());
        assert!(output.contains(STAND_IN), "{mode:?}: {output}");
        assert_eq!(mirror.count("/kubectl"), 2, "{mode:?}: {output}");
    };
    thread::scope(|scope| {
        scope.spawn(|| check(Mode::Unreliable));
        check(Mode::CutOnce);
    });
}

#[test]
fn only_a_program_with_other_content_is_downloaded_again() {
    let (mirror, cache) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
    let requests_of_a_run = || {
        mirror.set(Mode::Whole);
        let (_, output) = ended(mirror.command(cache.path(), "1.34").spawn().unwrap());
        assert!(output.contains(STAND_IN), "{output}");
        mirror.count("")
    };
    assert_eq!(requests_of_a_run(), 5);
    let system = fs::read_dir(cache.path().join("kvorum/kubernetes")).unwrap().next().unwrap();
    let program = system.unwrap().path().join(RELEASE).join("kube-apiserver");

    fs::set_permissions(&program, fs::Permissions::from_mode(0o644)).unwrap();
    assert_eq!(requests_of_a_run(), 0);
    fs::write(&program, fs::read_to_string(&program).unwrap().replace("run", "ruN")).unwrap();
    assert_eq!(requests_of_a_run(), 2);

    // The cache of an earlier version has no checksums.
    fs::remove_file(program.with_extension("crc32c")).unwrap();
    assert_eq!(requests_of_a_run(), 0);
    fs::remove_file(program.with_extension("crc32c")).unwrap();
    fs::write(&program, "").unwrap();
    assert_eq!(requests_of_a_run(), 2);
}

/// `kvorum run` or `kvorum failover` with these arguments, around the command of a mirror.
fn inside(tool: &[&str], inner: &Command) -> Command {
    let mut command = Command::new(kvorum());
    command.env_clear().envs(inner.get_envs().map(|(name, value)| (name, value.unwrap())));
    command.args(tool).arg("--").arg(kvorum()).args(inner.get_args());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[test]
fn the_test_commands_name_a_failed_download_as_the_cause() {
    let (mirror, cache) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
    mirror.set(Mode::Missing);
    for tool in ["run", "failover"] {
        let mut command = inside(&[tool], &mirror.command(cache.path(), "1.34"));
        let (_, output) = ended(command.spawn().unwrap());
        assert!(
            output.contains("download of Kubernetes") && !output.contains("ENDPOINTS"),
            "{output}"
        );
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn the_download_is_no_part_of_the_start_of_a_service() {
    /// The rest of the start must fit into it, also on a busy machine.
    const TIMEOUT: Duration = Duration::from_secs(20);
    let check = |tool: &str| {
        let (mirror, cache) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
        let timeout = format!("--timeout={TIMEOUT:?}");
        let mut command = inside(&[tool, &timeout], &mirror.command(cache.path(), "1.34"));
        mirror.set(Mode::Slow);
        let child = command.spawn().unwrap();
        until_blocking("a request for a program", || {
            (mirror.count("/kube-apiserver") > 0).then_some(())
        });
        thread::sleep(TIMEOUT + Duration::from_secs(1));
        mirror.set(Mode::Whole);
        let (_, output) = ended(child);
        assert!(output.contains(STAND_IN), "{tool}: {output}");
    };
    thread::scope(|scope| {
        scope.spawn(|| check("run"));
        check("failover");
    });
}

#[test]
#[ignore = "needs openssl: just test-tools"]
fn ssl_cert_file_can_have_the_self_signed_certificate_of_the_mirror() {
    let directory = tempfile::tempdir().unwrap();
    let openssl = |words: String| {
        let mut command = Command::new("openssl");
        command.args(words.split(' ')).current_dir(directory.path());
        command
    };
    for name in ["site", "other"] {
        let mut command = openssl(format!(
            "req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.crt"
        ));
        assert!(command.output().unwrap().status.success());
    }
    let address = format!("127.0.0.1:{}", free_port());
    let mut server =
        openssl(format!("s_server -quiet -www -accept {address} -cert site.crt -key site.key"))
            .spawn()
            .unwrap();
    until_blocking("the server", || TcpStream::connect(&address).ok());
    let results = [
        // The server has answered, with a page about itself.
        ("site.crt", "it names no release"),
        ("other.crt", "must be in $SSL_CERT_FILE, which is other.crt"),
        ("absent.crt", "No such file"),
        ("", "set $SSL_CERT_FILE"),
    ]
    .map(|(file, part)| {
        let mut command = Mirror::with_stand_ins().command(directory.path(), "1.34");
        command.env("KVORUM_KUBERNETES_MIRROR", format!("https://{address}"));
        command.env("SSL_CERT_FILE", file).current_dir(directory.path());
        (ended(command.spawn().unwrap()).1, part)
    });
    server.kill().unwrap();
    server.wait().unwrap();
    for (output, part) in results {
        assert!(output.contains(part) && !output.contains("retrying"), "{part}: {output}");
    }
}

#[test]
fn installed_programs_are_used_only_if_all_have_the_wanted_version() {
    let (mirror, assets) = (Mirror::with_stand_ins(), tempfile::tempdir().unwrap());
    for (of_server, of_kubectl, is_installed) in [
        ("v1.34.1", "v1.34.2+k3s1", true),
        ("v1.33.1", "v1.34.2", false),
        ("v1.34.1", "v1.31.0", false),
    ] {
        for (name, version) in [("kube-apiserver", of_server), ("kubectl", of_kubectl)] {
            // A file that this process has open for writing could not be run by another thread's child.
            let write = r#"printf '#!/bin/sh\necho installed %s\n' "$1" >"$0" && chmod +x "$0""#;
            let mut shell = Command::new("sh");
            shell.args(["-c", write]).arg(assets.path().join(name)).arg(version);
            assert!(shell.status().unwrap().success());
        }
        let cache = tempfile::tempdir().unwrap();
        let mut command = mirror.command(cache.path(), "1.34");
        let (_, output) = ended(command.env("KUBEBUILDER_ASSETS", assets.path()).spawn().unwrap());
        assert!(
            output.contains(if is_installed { "installed v1.34.1" } else { STAND_IN }),
            "{output}"
        );
        assert_eq!(cached(cache.path()).is_empty(), is_installed);
    }
}
