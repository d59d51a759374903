//! The controller manager for an API server that envtest has started. Only the Go package uses this command:
//!
//! ```text
//! kvorum test-cluster controller-manager API_SERVER
//! kvorum test-cluster controller-manager API_SERVER KUBECONFIG CONTROLLERS [FLAG_OF_THE_API_SERVER…]
//! ```
//!
//! Both forms find or download the program. The first prints its path, and the second replaces this process with it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::flags::{self, flag};
use super::user_flags::values_of;
use super::{programs, trouble};
use crate::program::failure::Failure;

/// The words of the command.
pub(crate) const WORDS: [&str; 2] = ["test-cluster", "controller-manager"];

pub(crate) fn run(words: &[OsString]) -> Result<String, Failure> {
    let find = |api_server| programs::controller_manager_for(Path::new(api_server));
    match words {
        [api_server] => Ok(format!("{}\n", find(api_server).map_err(trouble)?.display())),
        [api_server, kubeconfig, controllers, of_api_server @ ..] => {
            let program = find(api_server).map_err(trouble)?;
            let of_api_server: Vec<String> =
                of_api_server.iter().map(|word| word.to_string_lossy().into_owned()).collect();
            let error = Command::new(&program)
                .args(flags_for(Path::new(kubeconfig), &of_api_server))
                .arg(flag("controllers", controllers))
                .exec();
            Err(trouble(format!("cannot start {}: {error}; get it again", program.display())))
        }
        _ => Err(Failure::usage("only kvorum's package for Go can use this command")),
    }
}

fn flags_for(kubeconfig: &Path, of_api_server: &[String]) -> Vec<OsString> {
    let value = |name| values_of(of_api_server, name).pop();
    let mut all = flags::of_controller_manager(kubeconfig, of_api_server);
    if let Some(key) = value("service-account-signing-key-file") {
        all.push(flag("service-account-private-key-file", key));
    }
    // envtest does not write its CA. Go's clients accept the server's own certificate in its place.
    if let Some(directory) = value("cert-dir") {
        all.push(flag("root-ca-file", Path::new(directory).join("apiserver.crt")));
    }
    all
}
