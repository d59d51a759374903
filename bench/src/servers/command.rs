//! Runs a program to its end, while the tasks of this thread go on.

use std::process::Command;

use crate::error::Failure;

/// Returns the standard output of `command`. If it fails, the error quotes its standard error.
pub async fn output(mut command: Command) -> Result<String, Failure> {
    let shown = format!("{command:?}");
    let output = tokio::task::spawn_blocking(move || command.output()).await?;
    let output = output.map_err(|error| format!("cannot run {shown}: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{} from {shown}", errors.trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
