//! Receives Windows console events and service manager requests.

use std::io;

use parking_lot::Mutex;
use tokio::{
    signal::windows::{CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown},
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
};

use super::ProcessSignal;

/// The name of the Windows service control request that reloads the configuration, for log messages.
pub const RELOAD: &str = "paramchange";

/// The numbers of SIGINT and SIGTERM, for the log and the exit code.
const INTERRUPT: i32 = 2;
const TERMINATE: i32 = 15;

/// The channel that forwards service manager requests to the [`SignalReceiver`]. `None` until the receiver starts
/// listening.
static LISTENER: Mutex<Option<UnboundedSender<ProcessSignal>>> = Mutex::new(None);

/// Forwards a service manager request. Returns whether the process is listening.
pub fn forward_signal(signal: ProcessSignal) -> bool {
    let listener = LISTENER.lock();
    listener.as_ref().is_some_and(|listener| listener.send(signal).is_ok())
}

/// Receives shutdown and reload requests.
pub struct SignalReceiver {
    interrupt: CtrlC,
    terminate: CtrlBreak,
    close: CtrlClose,
    shutdown: CtrlShutdown,
    manager: UnboundedReceiver<ProcessSignal>,
}

impl SignalReceiver {
    pub fn listen() -> io::Result<Self> {
        let (sender, manager) = unbounded_channel();
        *LISTENER.lock() = Some(sender);
        let (interrupt, terminate) = (ctrl_c()?, ctrl_break()?);
        Ok(Self { interrupt, terminate, close: ctrl_close()?, shutdown: ctrl_shutdown()?, manager })
    }

    pub async fn next(&mut self) -> ProcessSignal {
        tokio::select! {
            _ = self.interrupt.recv() => ProcessSignal::Terminate { signal: INTERRUPT },
            _ = self.terminate.recv() => ProcessSignal::Terminate { signal: TERMINATE },
            _ = self.close.recv() => ProcessSignal::Terminate { signal: TERMINATE },
            _ = self.shutdown.recv() => ProcessSignal::Terminate { signal: TERMINATE },
            // This channel never closes, because its sender is stored in a static.
            Some(signal) = self.manager.recv() => signal,
        }
    }
}
