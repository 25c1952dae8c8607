//! A simulated hardware watchdog that resets its host unless the agent sends keepalives in time.
//!
//! A named pipe stands in for the device in the agent's `[watchdog]` configuration. The first byte written arms the
//! watchdog. The Linux "magic close" byte disarms it.

use std::{
    fs::{File, OpenOptions},
    io::Read as _,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::network::NamespaceProcesses;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The magic close byte, which disarms the watchdog.
const MAGIC: u8 = b'V';

/// A simulated watchdog device. Dropping it stops the watchdog.
#[derive(Debug)]
pub struct SimulatedWatchdog {
    resets: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SimulatedWatchdog {
    /// Starts a watchdog at `device` with the given timeout, for the processes of one host.
    pub fn start(device: &Path, timeout: Duration, host: NamespaceProcesses) -> Result<Self> {
        mknodat(CWD, device, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).context("make the watchdog's pipe")?;
        let pipe = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(device)
            .context("open the watchdog's pipe")?;
        let (resets, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (counted, stopped) = (Arc::clone(&resets), Arc::clone(&stop));
        let thread = thread::spawn(move || watch(pipe, timeout, &host, &counted, &stopped));
        Ok(Self { resets, stop, thread: Some(thread) })
    }

    /// The number of times that the watchdog has reset its host.
    pub fn resets(&self) -> usize {
        self.resets.load(Ordering::Relaxed)
    }
}

impl Drop for SimulatedWatchdog {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn watch(mut pipe: File, timeout: Duration, host: &NamespaceProcesses, resets: &AtomicUsize, stop: &AtomicBool) {
    let mut since_last_feed: Option<Duration> = None;
    let mut last_poll = Instant::now();
    let mut bytes = [0; 256];
    while !stop.load(Ordering::Relaxed) {
        // A read of zero bytes or an error means that the agent has not fed the watchdog.
        let read = pipe.read(&mut bytes).unwrap_or(0);
        // Limit how much time one poll can count. Otherwise a pause of the whole test machine would look like missed
        // keepalives, and the watchdog would reset the host.
        let elapsed = last_poll.elapsed().min(10 * POLL_INTERVAL);
        last_poll = Instant::now();
        since_last_feed = since_last_feed.map(|since_last_feed| since_last_feed + elapsed);
        match bytes[..read].last() {
            Some(&MAGIC) => since_last_feed = None,
            Some(_) => since_last_feed = Some(Duration::ZERO),
            None if since_last_feed.is_some_and(|since_last_feed| since_last_feed >= timeout) => {
                since_last_feed = None;
                resets.fetch_add(1, Ordering::Relaxed);
                host.kill().expect("killed processes exit");
            }
            None => {}
        }
        thread::sleep(POLL_INTERVAL);
    }
}
