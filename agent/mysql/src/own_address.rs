//! Keeps the agent of a cloned machine from fencing the original's server, which it would reach at the same address.
//!
//! An address that is not local proves nothing, because the host may be behind NAT. So a marker file records that the
//! address was local. A clone inherits the file, but not the address.

use std::{fs::File, io, path::PathBuf, time::Duration};

use baton_agent_host::{
    action::ActionContext,
    system::{addresses::resolves_to_this_host, blocking::run_blocking_io},
};
use baton_model::{action::mysql::MySqlServer, digest::Digest, outcome::Fault};
use baton_platform::private_files;

use super::client::DEFAULT_PORT;

/// Shorter than any stop timeout, so that a hung disk cannot prevent fencing.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// `None` in a dry run, and in a task: the coordinators mean the server at this address, whichever agent they reach.
fn marker_path(server: &MySqlServer, context: &ActionContext) -> Option<PathBuf> {
    let directory = context.group_directory().filter(|_| context.task().is_none())?;
    Some(directory.join(format!("mysql-address-{}", Digest::of_text(&server.host).short())))
}

async fn marker_exists(marker: PathBuf) -> bool {
    let exists = run_blocking_io(DISK_TIMEOUT, move |call| call.enter(&marker).and_then(|()| marker.try_exists()));
    exists.await.unwrap_or(false)
}

async fn write_marker_if_local(marker: PathBuf, host: String) -> io::Result<()> {
    if marker_exists(marker.clone()).await || resolves_to_this_host(&host, DEFAULT_PORT).await != Some(true) {
        return Ok(());
    }
    let write = run_blocking_io(DISK_TIMEOUT, move |call| {
        call.enter(&marker)?;
        marker.parent().map_or(Ok(()), private_files::create_dir_all)?;
        File::create(&marker).map(drop)
    });
    write.await
}

/// Records in the background that the server's address is local, if it is. After an error, the next call tries again.
pub(super) fn record(server: &MySqlServer, context: &ActionContext) {
    let Some(marker) = marker_path(server, context) else { return };
    let host = server.host.clone();
    tokio::spawn(async move {
        if let Err(error) = write_marker_if_local(marker, host).await {
            tracing::debug!(%error, "cannot record that the server's address is local");
        }
    });
}

/// Fails if the server's address was local, and is not now.
pub(super) async fn check(server: &MySqlServer, context: &ActionContext) -> Result<(), Fault> {
    let Some(marker) = marker_path(server, context) else { return Ok(()) };
    let host = &server.host;
    if resolves_to_this_host(host, DEFAULT_PORT).await != Some(false) || !marker_exists(marker.clone()).await {
        return Ok(());
    }

    let message = format!("cannot fence the server at {host}: this machine no longer has that address");
    let remedy = format!(
        "If it is a clone, stop its agent. If the address leads here through NAT, delete {}.",
        marker.display()
    );
    Err(Fault::new(btn::MYSQL_NOT_FENCED, message, remedy))
}
