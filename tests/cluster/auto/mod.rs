//! `--initial-cluster-state=auto`, with the command lines of the Compose file and the StatefulSet in `config/`.
//!
//! Each container becomes a process. Its addresses become free ports, and its volume becomes a directory.

mod guide;
mod moves;
mod nodes;
mod starts;
