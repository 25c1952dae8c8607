//! Runs a simulated SQL Server instance inside the current process, as the standalone simulator binary does.

use std::{future::Future, path::Path, sync::Arc};

use anyhow::{Context as _, Result};
use baton_sqlserver::{
    instance::{SimulatedSqlServerProcess, system_clock},
    listening,
    tds::{ServerCertificate, ServerEncryptionMode, TdsServerOptions},
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Starts listening. The returned future serves until shutdown, and closes all sessions before it completes.
pub async fn start_instance(
    world: &Path,
    name: &str,
    shutdown: CancellationToken,
) -> Result<impl Future<Output = Result<()>> + use<>> {
    let instance = SimulatedSqlServerProcess::start(world, name, system_clock(), shutdown.clone())
        .with_context(|| format!("start instance {name}"))?;
    let encryption = match instance.forces_encryption()? {
        true => ServerEncryptionMode::Forced,
        false => ServerEncryptionMode::Available,
    };
    let certificate = ServerCertificate::self_signed(name)?;
    let options = TdsServerOptions { encryption, certificate: Some(certificate), ..TdsServerOptions::default() };
    let address = instance.address()?;
    let listener = TcpListener::bind(&address).await.with_context(|| format!("listen on {address}"))?;
    let ticking = tokio::spawn(Arc::clone(&instance).tick());
    eprintln!("{name} listening on {address}");
    Ok(async move {
        listening::serve(instance, listener, options, shutdown).await?;
        ticking.await.context("simulator clock task failed")
    })
}
