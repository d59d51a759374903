//! The download for macOS, from a mirror on 127.0.0.1. The tests of the program cover that for Linux.

use std::fs;
use std::future::IntoFuture as _;
use std::path::PathBuf;

use axum::Router;
use axum::routing::get;
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest as _, Sha512};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::cache::{Cache, System};
use super::{API_SERVER, CONTROLLER_MANAGER, KUBECTL};

const BOTH: [&str; 2] = [API_SERVER, KUBECTL];

struct Mac {
    _runtime: Runtime,
    mirror: String,
    root: TempDir,
    cache: Cache,
}

/// Each program has its name and that of the archive as its content.
fn archive(name: &str, programs: &[&str]) -> Vec<u8> {
    let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for program in programs {
        let content = format!("{program} of {name}");
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        let path = format!("controller-tools/envtest/{program}");
        builder.append_data(&mut header, path, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap().finish().unwrap()
}

impl Mac {
    /// The archive of 1.33.0 has a wrong checksum, and that of 1.32.0 lacks the API server.
    fn new(architecture: &'static str) -> Mac {
        let (mut index, mut router) = ("releases:\n".to_owned(), Router::new());
        for release in ["v1.34.1", "v1.34.11-rc.1", "v1.34.10", "v1.34.2", "v1.33.0", "v1.32.0"] {
            index += &format!("  {release}:\n");
            for platform in ["darwin-amd64", "darwin-arm64", "linux-arm64"] {
                let name = format!("envtest-{release}-{platform}.tar.gz");
                let last = if release == "v1.32.0" { "other" } else { API_SERVER };
                let content = archive(&name, &["etcd", KUBECTL, last]);
                let hash = Sha512::digest(if release == "v1.33.0" { &[][..] } else { &content });
                index += &format!(
                    "    {name}:\n      hash: {hash:x}\n      selfLink: https://a.invalid/{name}\n"
                );
                router = router.route(&format!("/envtest/envtest-{release}/{name}"), get(content));
            }
        }
        let router = router.route("/envtest/envtest-releases.yaml", get(index));
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let mirror = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(axum::serve(listener, router).into_future());
        let root = tempfile::tempdir().unwrap();
        let cache = Cache::new(root.path(), System::MacOs, architecture);
        Mac { _runtime: runtime, mirror, root, cache }
    }

    fn fill(&self, version: &str, programs: &[&str]) -> Result<PathBuf, String> {
        self.cache.fill(&version.parse().unwrap(), programs, Some(&self.mirror))
    }
}

#[test]
fn each_kind_of_mac_gets_the_newest_patch_and_then_needs_no_download() {
    for architecture in ["amd64", "arm64"] {
        let mac = Mac::new(architecture);
        let directory = mac.fill("1.34", &BOTH).unwrap();
        for program in BOTH {
            let expected = format!("{program} of envtest-v1.34.10-darwin-{architecture}.tar.gz");
            assert_eq!(fs::read_to_string(directory.join(program)).unwrap(), expected);
        }
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 4, "two programs and two checksums");
        assert_eq!(mac.cache.directory_with(&"1.34".parse().unwrap(), &BOTH), Ok(Some(directory)));
    }
}

#[test]
fn a_download_that_cannot_work_says_why_and_leaves_no_program() {
    let mac = Mac::new("arm64");
    for (version, programs, part) in [
        ("1.33", &BOTH[..], "its checksum is"),
        ("1.32", &BOTH, "it has no kube-apiserver"),
        ("1.35", &BOTH, "one of these: v1.32.0, v1.33.0, v1.34.1, v1.34.2, v1.34.10"),
        ("1.34.3", &BOTH, "no Kubernetes v1.34.3"),
        ("1.34", &[API_SERVER, CONTROLLER_MANAGER], "Test without controllers and nodes"),
        ("1.34", &[API_SERVER, CONTROLLER_MANAGER], "kubernetes-server=1.34 "),
        ("1.34.2", &[CONTROLLER_MANAGER], "kubernetes-server=1.34 kubernetes-client=1.34 "),
    ] {
        let error = mac.fill(version, programs).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
    let entries = fs::read_dir(mac.root.path().join("darwin-arm64")).unwrap();
    let releases = entries.filter_map(|entry| fs::read_dir(entry.unwrap().path()).ok());
    assert_eq!(releases.flatten().count(), 0);
}
