//! Finds the programs of Kubernetes. With a version, they are those of the cache. Otherwise they are where envtest
//! looks, beside the API server, or in `PATH`.

mod agent;
mod cache;
mod download;
mod integrity;
mod mirror;
mod proxy;
mod retry;
mod version;

use std::env::{split_paths, var_os};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

pub(crate) use self::version::WantedVersion;
use crate::program::terminal::warn;

/// The default of `KUBEBUILDER_ASSETS`.
const ASSETS: &str = "/usr/local/kubebuilder/bin";

const API_SERVER: &str = "kube-apiserver";
const KUBECTL: &str = "kubectl";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";

/// The commands that install the programs without kvorum.
const OTHER_SOURCES: &str = "  \
    micromamba create -y -p ~/kubernetes -c conda-forge kubernetes-server kubernetes-client && export KUBEBUILDER_ASSETS=~/kubernetes/bin\n  \
    export KUBEBUILDER_ASSETS=$(setup-envtest use -p path)  # lacks kube-controller-manager and kube-scheduler";

pub(super) struct Programs {
    pub(super) api_server: PathBuf,
    pub(super) kubectl: PathBuf,
    pub(super) controller_manager: Option<PathBuf>,
    /// Nodes also work without it.
    pub(super) scheduler: Option<PathBuf>,
}

impl Programs {
    /// Downloads those that the cache lacks. Blocks.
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
        let directory = cache::directory_with(version, &names)?;
        Ok(Programs {
            api_server: directory.join(API_SERVER),
            kubectl: directory.join(KUBECTL),
            controller_manager: has_controllers.then(|| directory.join(CONTROLLER_MANAGER)),
            scheduler: has_nodes.then(|| directory.join(SCHEDULER)),
        })
    }

    /// The error says how to install what is missing.
    pub(super) fn find(has_controllers: bool, has_nodes: bool) -> Result<Programs, String> {
        let api_server = find(API_SERVER, None)?;
        let assets = var_os("KUBEBUILDER_ASSETS").and_then(|path| std::path::absolute(path).ok());
        if let Some(assets) = assets.filter(|assets| !api_server.starts_with(assets)) {
            warn(&format!(
                "using {}, which is not in $KUBEBUILDER_ASSETS ({}); check that variable and $TEST_ASSET_KUBE_APISERVER",
                api_server.display(),
                assets.display()
            ));
        }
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

fn search(name: &str, beside: Option<&Path>) -> Result<Option<PathBuf>, String> {
    let given = |variable: &str| var_os(variable).filter(|value| !value.is_empty());
    let runs = |path: &PathBuf| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let variable = format!("TEST_ASSET_{}", name.to_uppercase().replace('-', "_"));
    let found = match given(&variable).map(PathBuf::from) {
        Some(path) if runs(&path) => Some(path),
        Some(path) => {
            return Err(format!(
                "${variable} is {}, which is no program; correct it",
                path.display()
            ));
        }
        None => {
            let assets = given("KUBEBUILDER_ASSETS").unwrap_or_else(|| ASSETS.into());
            let path = given("PATH").unwrap_or_default();
            let directories = [assets.into()]
                .into_iter()
                .chain(beside.map(Path::to_owned))
                .chain(split_paths(&path));
            directories.map(|directory| directory.join(name)).find(runs)
        }
    };
    Ok(found.and_then(|path| std::path::absolute(path).ok()))
}

fn find(name: &str, beside: Option<&Path>) -> Result<PathBuf, String> {
    let advice = if cfg!(target_os = "linux") {
        "Add --kubernetes-version 1.36 or another version, and kvorum downloads it. In pytest, Node.js and Rust, set \
         $KVORUM_KUBERNETES_VERSION. Or install it"
    } else {
        "Install it"
    };
    search(name, beside)?.ok_or_else(|| {
        format!(
            "{name} is neither in $KUBEBUILDER_ASSETS nor in $PATH. {advice} in one of these ways:\n{OTHER_SOURCES}"
        )
    })
}
