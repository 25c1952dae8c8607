//! Signal handling for shutdown and configuration reload.
//!
//! A termination signal cancels a token that every loop of the process watches. `main` returns when all loops have
//! finished.

use std::io;

use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

#[cfg_attr(unix, path = "shutdown/unix.rs")]
#[cfg_attr(windows, path = "shutdown/windows.rs")]
mod os;

#[cfg(windows)]
pub use os::forward_signal;
use os::{RELOAD, SignalReceiver};

/// A shutdown or reload request from the operating system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessSignal {
    /// Shut down. `signal` is the signal number, or its Unix equivalent on Windows.
    Terminate { signal: i32 },
    /// Reload the configuration files.
    Reload,
}

/// Handles signals until it is dropped.
#[derive(Debug)]
pub struct SignalHandler {
    _listening: AbortOnDropHandle<()>,
}

impl SignalHandler {
    /// Starts handling signals. SIGTERM or SIGINT cancels `stop` and its child tokens. A second SIGTERM or SIGINT exits
    /// immediately, with code 128 + the signal number. SIGHUP calls `reload`, which must return quickly.
    pub fn listen(stop: CancellationToken, mut reload: impl FnMut() + Send + 'static) -> io::Result<Self> {
        let mut receiver = SignalReceiver::listen()?;
        let listening = tokio::spawn(async move {
            let mut is_shutting_down = false;
            loop {
                let signal = match receiver.next().await {
                    ProcessSignal::Terminate { signal } => signal,
                    ProcessSignal::Reload => {
                        tracing::info!("{RELOAD}: reloading configuration files");
                        reload();
                        continue;
                    }
                };
                if is_shutting_down {
                    tracing::warn!(signal, "second shutdown signal received: exiting immediately");
                    std::process::exit(128 + signal);
                }
                is_shutting_down = true;
                tracing::info!(signal, "shutdown signal received");
                stop.cancel();
            }
        });
        Ok(Self { _listening: AbortOnDropHandle::new(listening) })
    }
}
