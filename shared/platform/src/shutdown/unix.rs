//! Receives Unix signals.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::ProcessSignal;

/// The name of the reload signal, for log messages.
pub const RELOAD: &str = "SIGHUP";

/// Receives shutdown and reload signals.
pub struct SignalReceiver {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl SignalReceiver {
    pub fn listen() -> io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        let hangup = signal(SignalKind::hangup())?;
        Ok(Self { terminate, interrupt, hangup })
    }

    pub async fn next(&mut self) -> ProcessSignal {
        tokio::select! {
            _ = self.terminate.recv() => ProcessSignal::Terminate { signal: SignalKind::terminate().as_raw_value() },
            _ = self.interrupt.recv() => ProcessSignal::Terminate { signal: SignalKind::interrupt().as_raw_value() },
            _ = self.hangup.recv() => ProcessSignal::Reload,
        }
    }
}
