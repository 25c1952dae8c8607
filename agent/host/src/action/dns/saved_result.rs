//! Saves the result of a `dns.record` step before its update is sent.
//!
//! After a crash or a retry, the server already has the new records. Only this file then has the old ones for `undo`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_model::{action::dns::DnsRecordParams, digest::Digest, outcome::Fault};
use baton_platform::atomic_file::{self, AtomicWriteOptions};
use serde_json::Value;

use crate::{action::ActionContext, system::blocking};

/// Returns the file's path, or `None` outside a run.
fn path(context: &ActionContext, params: &DnsRecordParams) -> Option<PathBuf> {
    let digest = Digest::of(&(&context.task()?.step, params));
    Some(context.run_directory()?.join("dns").join(format!("{}.json", digest.short())))
}

fn file_fault(verb: &str, path: &Path, error: impl std::fmt::Display) -> Fault {
    let message = format!("cannot {verb} the previous DNS records in {}: {error}", path.display());
    Fault::new(btn::DNS_BACKUP_FAILED, message, "Check the disk of the agent's state directory, then retry the step.")
}

pub async fn save(context: &ActionContext, params: &DnsRecordParams, result: &Value) -> Result<(), Fault> {
    let Some(path) = path(context, params) else { return Ok(()) };
    let (file, text) = (path.clone(), result.to_string());
    let written = blocking::run_blocking_io(context.lookup_timeout(), move |call| {
        call.enter(&file)?;
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        atomic_file::write(&file, text.as_bytes(), &AtomicWriteOptions::default()).map_err(|error| error.source)
    });
    written.await.map_err(|error| file_fault("save", &path, error))
}

/// Returns the saved result, or `None` if this step has sent no update.
pub async fn load(context: &ActionContext, params: &DnsRecordParams) -> Result<Option<Value>, Fault> {
    let Some(path) = path(context, params) else { return Ok(None) };
    match blocking::read(&path).await {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| file_fault("read", &path, error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_fault("read", &path, error)),
    }
}
