//! Finds the programs of Kubernetes. Installed ones are where envtest looks, beside the API server, or in `PATH`.
//! With a version, they are those of the cache, or else installed ones of that version, or else they are downloaded.

mod agent;
mod cache;
mod download;
mod envtest_site;
mod integrity;
#[cfg(test)]
mod macos_tests;
mod mirror;
mod proxy;
mod release_site;
mod retry;
mod version;

use std::env::{split_paths, var_os};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Access, access};

use self::cache::Cache;
pub(super) use self::cache::cache_root;
use self::mirror::Mirror;
use self::version::Release;
pub(crate) use self::version::WantedVersion;
use crate::program::terminal::warn;
use crate::program::test_cluster::store::announce_download;

/// The default of `KUBEBUILDER_ASSETS`.
const ASSETS: &str = "/usr/local/kubebuilder/bin";

const API_SERVER: &str = "kube-apiserver";
const KUBECTL: &str = "kubectl";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";

pub(super) struct Programs {
    pub(super) api_server: PathBuf,
    pub(super) kubectl: PathBuf,
    pub(super) controller_manager: Option<PathBuf>,
    /// Nodes also work without it.
    pub(super) scheduler: Option<PathBuf>,
}

impl Programs {
    /// Blocks, and can download them.
    pub(super) fn of_release(
        version: &WantedVersion,
        has_controllers: bool,
        has_nodes: bool,
    ) -> Result<Programs, String> {
        let mut names = vec![API_SERVER, KUBECTL];
        if has_controllers {
            names.push(CONTROLLER_MANAGER);
        }
        if has_nodes {
            names.push(SCHEDULER);
        }
        let in_directory = |directory: PathBuf| Programs {
            api_server: directory.join(API_SERVER),
            kubectl: directory.join(KUBECTL),
            controller_manager: has_controllers.then(|| directory.join(CONTROLLER_MANAGER)),
            scheduler: has_nodes.then(|| directory.join(SCHEDULER)),
        };
        let cache = Cache::of_this_machine();
        if let Ok(cache) = &cache
            && let Some(directory) = cache.directory_with(version, &names)?
        {
            return Ok(in_directory(directory));
        }
        if let Ok(installed) = Programs::installed(has_controllers, has_nodes)
            && installed.all().count() == names.len()
            && installed.all().all(|program| has_version(program, version))
        {
            return Ok(installed);
        }
        let cache = cache?;
        announce_download(|| cache.fill(version, &names, Mirror::given().as_deref()))
            .map(in_directory)
    }

    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        let optional = self.controller_manager.iter().chain(&self.scheduler);
        [&self.api_server, &self.kubectl].into_iter().chain(optional)
    }

    /// The error says how to install what is missing.
    pub(super) fn find(has_controllers: bool, has_nodes: bool) -> Result<Programs, String> {
        let programs = Programs::installed(has_controllers, has_nodes)?;
        let api_server = &programs.api_server;
        let assets = var_os("KUBEBUILDER_ASSETS").and_then(|path| std::path::absolute(path).ok());
        if let Some(assets) = assets.filter(|assets| !api_server.starts_with(assets)) {
            warn(&format!(
                "using {}, which is not in $KUBEBUILDER_ASSETS ({}); check that variable and $TEST_ASSET_KUBE_APISERVER",
                api_server.display(),
                assets.display()
            ));
        }
        Ok(programs)
    }

    fn installed(has_controllers: bool, has_nodes: bool) -> Result<Programs, String> {
        let api_server = find(API_SERVER, None)?;
        Ok(Programs {
            kubectl: find(KUBECTL, api_server.parent())?,
            controller_manager: has_controllers
                .then(|| find(CONTROLLER_MANAGER, api_server.parent()))
                .transpose()?,
            scheduler: if has_nodes { search(SCHEDULER, api_server.parent())? } else { None },
            api_server,
        })
    }
}

/// A controller manager that fits this API server. Blocks, and can download it.
pub(super) fn controller_manager_for(api_server: &Path) -> Result<PathBuf, String> {
    if let Some(named) = named_by_variable(CONTROLLER_MANAGER)? {
        return Ok(named);
    }
    let beside = api_server.with_file_name(CONTROLLER_MANAGER);
    if is_program(&beside) {
        return Ok(beside);
    }
    let advice = format!(
        "beside {}, or name it in $TEST_ASSET_KUBE_CONTROLLER_MANAGER",
        api_server.display()
    );
    let release = version_of(api_server).ok_or_else(|| {
        format!("the API server has no version of a release; put its {CONTROLLER_MANAGER} {advice}")
    })?;
    let minor = release.minor;
    let fits = |path: &PathBuf| version_of(path).is_some_and(|own| own.minor == minor);
    if let Some(installed) = in_directories(CONTROLLER_MANAGER, None).into_iter().find(fits) {
        return Ok(installed);
    }
    let version = WantedVersion::Exact(release);
    let names = [CONTROLLER_MANAGER];
    let downloaded = Cache::of_this_machine().and_then(|cache| {
        if let Some(directory) = cache.directory_with(&version, &names)? {
            return Ok(directory);
        }
        announce_download(|| cache.fill(&version, &names, Mirror::given().as_deref()))
    });
    downloaded.map(|directory| directory.join(CONTROLLER_MANAGER)).map_err(|error| {
        format!(
            "no {CONTROLLER_MANAGER} of Kubernetes 1.{minor} is installed, and the download has failed. Put one \
             into $PATH or {advice}. The download says: {error}"
        )
    })
}

fn search(name: &str, beside: Option<&Path>) -> Result<Option<PathBuf>, String> {
    let found =
        named_by_variable(name)?.or_else(|| in_directories(name, beside).into_iter().next());
    Ok(found.and_then(|path| std::path::absolute(path).ok()))
}

/// The program in envtest's variable for it, such as `TEST_ASSET_KUBECTL`.
fn named_by_variable(name: &str) -> Result<Option<PathBuf>, String> {
    let variable = format!("TEST_ASSET_{}", name.to_uppercase().replace('-', "_"));
    match given(&variable).map(PathBuf::from) {
        Some(path) if !is_program(&path) => {
            Err(format!("${variable} is {}, which is no program; correct it", path.display()))
        }
        path => Ok(path),
    }
}

/// All installed programs with this name, the preferred one first.
fn in_directories(name: &str, beside: Option<&Path>) -> Vec<PathBuf> {
    let assets = given("KUBEBUILDER_ASSETS").unwrap_or_else(|| ASSETS.into());
    let path = given("PATH").unwrap_or_default();
    let directories =
        [assets.into()].into_iter().chain(beside.map(Path::to_owned)).chain(split_paths(&path));
    directories.map(|directory| directory.join(name)).filter(|path| is_program(path)).collect()
}

fn given(variable: &str) -> Option<OsString> {
    var_os(variable).filter(|value| !value.is_empty())
}

fn is_program(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

fn find(name: &str, beside: Option<&Path>) -> Result<PathBuf, String> {
    search(name, beside)?.ok_or_else(|| {
        let advice = if cfg!(target_os = "linux") || [API_SERVER, KUBECTL].contains(&name) {
            "Add --kubernetes-version 1.36 or another version, and kvorum downloads it. In pytest, Node.js and Rust, \
             set $KVORUM_KUBERNETES_VERSION. Or install it"
        } else {
            "Install it"
        };
        let command = conda_command(None);
        format!("{name} is neither in $KUBEBUILDER_ASSETS nor in $PATH. {advice}:\n{command}")
    })
}

/// The command that installs all the programs without kvorum. conda-forge lacks most patch versions.
fn conda_command(version: Option<&WantedVersion>) -> String {
    let pin = version.map(|version| format!("=1.{}", version.minor())).unwrap_or_default();
    format!(
        "  micromamba create -y -p ~/kubernetes -c conda-forge kubernetes-server{pin} kubernetes-client{pin} && \
         export KUBEBUILDER_ASSETS=~/kubernetes/bin"
    )
}

fn has_version(program: &Path, wanted: &WantedVersion) -> bool {
    version_of(program).is_some_and(|release| wanted.accepts(&release))
}

fn version_of(program: &Path) -> Option<Release> {
    let arguments: &[&str] =
        if program.ends_with(KUBECTL) { &["version", "--client"] } else { &["--version"] };
    let output = Command::new(program).args(arguments).output().ok()?;
    Release::find_in(&String::from_utf8_lossy(&output.stdout))
}
