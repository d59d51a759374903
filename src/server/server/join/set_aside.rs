//! Clears the data directory for another join, without deleting anything.

use std::time::SystemTime;

use kvorum_member::log::Log;
use kvorum_member::os::files;
use kvorum_member::startup::error::OpenError;

use crate::config::Config;
use crate::server::StartError;
use crate::server::blocking::blocking;

/// Moves the files of an interrupted join aside, because the next one has another member ID.
pub(in crate::server) async fn set_aside(config: &Config) -> Result<(), StartError> {
    let member = config.member_dir();
    if config.in_memory {
        return Ok(());
    }
    if let Some(wal_dir) = &config.wal_dir
        && Log::exists(wal_dir).map_err(OpenError::from)?
    {
        let (wal_dir, data_dir) = (wal_dir.display(), config.data_dir.display());
        return Err(OpenError::CorrectFlags(format!(
            "cannot join the cluster: {wal_dir} has the log of an interrupted start; empty it and {data_dir}"
        ))
        .into());
    }
    if !member.join("wal").exists() {
        return Ok(());
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let path = config.data_dir.join(format!("member.interrupted-{now}"));
    tracing::warn!(path = %path.display(), "moving the files of an interrupted join aside; they are no longer used");
    let rename = move || {
        let renamed = std::fs::rename(&member, &path).and_then(|()| files::sync_parent(&path));
        renamed.map_err(|error| OpenError::Directory { path, flag: "data-dir", error })
    };
    Ok(blocking(rename).await??)
}
