//! A root directory as a container image has it, with kvorum as `etcd`, in namespaces of its own:
//! programs listen on their usual ports and write to their usual paths, and nothing of that is seen
//! outside.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use test_common::namespaces::{self, run};
use test_support::process::{Process, strings};

/// The address of the node.
const ADDRESS: &str = "10.0.0.1/24";
/// Where images of etcd have their programs.
const PROGRAMS: &str = "usr/local/bin";

/// [`namespaces::enter`], with the address of the node.
pub(crate) fn enter() -> Option<PathBuf> {
    let directory = namespaces::enter(&[])?;
    run("ip", &["address", "add", ADDRESS, "dev", "lo"]);
    Some(directory)
}

/// The file system of a container.
pub(crate) struct Container {
    root: PathBuf,
    pub(crate) process: Process,
}

impl Container {
    /// A container with these programs, by name, and the libraries that they may need. Its main
    /// process is not started yet.
    pub(crate) fn new(directory: &Path, name: &str, programs: &[(&str, &Path)]) -> Container {
        let root = directory.join(name);
        for shared in ["proc", "dev", "usr/lib", "usr/lib64"] {
            let source = Path::new("/").join(shared);
            if source.is_dir() {
                mount(&source, &root.join(shared), true);
            }
        }
        for shared in ["lib", "lib64"] {
            let source = Path::new("/").join(shared);
            match fs::read_link(&source) {
                Ok(target) => std::os::unix::fs::symlink(target, root.join(shared)).unwrap(),
                Err(_) if source.is_dir() => mount(&source, &root.join(shared), true),
                Err(_) => {}
            }
        }
        for (name, program) in programs {
            mount(program, &root.join(PROGRAMS).join(name), false);
        }
        let log = directory.join(format!("{name}.log"));
        let container = Container { root, process: Process::new(Path::new("chroot"), log) };
        // Container engines write it.
        container.write("/etc/hosts", "127.0.0.1 localhost\n");
        container
    }

    /// Writes a file of the container.
    pub(crate) fn write(&self, path: &str, content: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Where a path of the container is outside of it.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Starts the main process. A program that the product keeps elsewhere is put there first.
    pub(crate) fn start(&mut self, command: &[&str], environment: &[(&str, &str)]) {
        let program = self.path(command[0]);
        if command[0].starts_with('/') && !program.exists() {
            mount(&self.root.join(PROGRAMS).join("etcd"), &program, false);
        }
        self.process.run(&self.arguments(command), environment);
    }

    /// Runs another program in the container, as `docker exec` and exec probes do.
    pub(crate) fn exec(&self, command: &[&str]) -> Output {
        Command::new("chroot").args(self.arguments(command)).output().unwrap()
    }

    fn arguments(&self, command: &[&str]) -> Vec<String> {
        let program = if command[0].starts_with('/') {
            command[0].to_owned()
        } else {
            format!("/{PROGRAMS}/{}", command[0])
        };
        let mut arguments = vec![self.root.to_str().unwrap().to_owned(), program];
        arguments.extend(strings(&command[1..]));
        arguments
    }
}

/// Shows a file or directory at another place. The mount ends with the namespace.
fn mount(source: &Path, target: &Path, is_directory: bool) {
    if is_directory {
        fs::create_dir_all(target).unwrap();
    } else {
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        File::create(target).unwrap();
    }
    run("mount", &["--rbind", source.to_str().unwrap(), target.to_str().unwrap()]);
}
