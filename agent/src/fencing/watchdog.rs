//! The host's watchdog. It resets the host if fencing fails, or if the agent hangs while a component that it may have
//! to fence is running.
//!
//! Only the fencing supervisor's loop feeds the watchdog, so the host is reset if that loop hangs.
//!
//! If a required watchdog is missing, the agent reports that but keeps running, because without an agent the host could
//! not fence anything. If such a host becomes unreachable, the coordinators do not assume that it has fenced itself.

use std::{io, path::PathBuf};

use baton_model::time::TimeSpan;
use serde::Deserialize;

use crate::host_state::{DesiredWatchdogState, WatchdogStatus};

#[cfg_attr(windows, path = "watchdog/windows.rs")]
mod device;

pub use device::validate_options;

/// The watchdog timeout is the lease's stop timeout (`stop_within`) plus this margin. The margin leaves time to kill a
/// component that does not stop.
const TIMEOUT_MARGIN: TimeSpan = TimeSpan::from_secs(2);
/// The watchdog timeout may exceed the group's stop timeout (`stop_within`) by at most this much. The coordinators may
/// fail over as soon as four seconds after the stop timeout expires, so a later reset risks split brain.
const MAX_TIMEOUT_MARGIN: TimeSpan = TimeSpan::from_secs(3);
/// `iTCO_wdt` refuses a shorter timeout, and a crashed agent needs the time to restart.
const TIMEOUT_MIN: TimeSpan = MAX_TIMEOUT_MARGIN;
/// Retry interval after the device could not be opened.
const OPEN_RETRY_MS: u64 = 10_000;
/// How long to wait before repeating a failed preflight test of the watchdog. These tests run before this host needs
/// the watchdog.
const PREFLIGHT_RETRY_MS: u64 = 60_000;

/// The section `[watchdog]` of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WatchdogOptions {
    pub device: PathBuf,
    pub mode: WatchdogMode,
}

impl Default for WatchdogOptions {
    fn default() -> Self {
        Self { device: PathBuf::from("/dev/watchdog"), mode: WatchdogMode::Auto }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WatchdogMode {
    Off,
    /// Use a watchdog if there is one.
    #[default]
    Auto,
    /// Without a working watchdog, this host is not trusted to fence itself.
    Required,
}

/// An open watchdog. It resets the host if it is not fed in time.
pub trait WatchdogDevice: Send {
    /// Requests a timeout and returns the one that the device actually uses.
    fn set_timeout(&mut self, requested: TimeSpan) -> io::Result<TimeSpan>;
    fn feed(&mut self) -> io::Result<()>;
    /// Disarms the device (magic close). A `nowayout` device may ignore this.
    fn disarm(&mut self) -> io::Result<()>;
    /// Whether the device cannot be disarmed once opened (`nowayout`).
    fn is_nowayout(&self) -> bool;
    /// Whether the device may reset the host only after two timeout periods instead of one. Which of the two it will do
    /// cannot be determined in advance.
    fn may_expire_twice(&self) -> bool;
    /// If this device accepts keepalives but would not reset the host after the agent dies, returns the reason.
    fn limitation(&self) -> Option<&'static str>;
}

/// Opens the device, which arms it.
pub type OpenWatchdogFn = Box<dyn Fn() -> io::Result<Box<dyn WatchdogDevice>> + Send>;

/// Why the watchdog cannot be relied on.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error(
        "BTN-0449 cannot use watchdog {}: {error}. Load a driver (modprobe softdog) and configure its \
         device, such as /dev/watchdog1, or set [watchdog] mode = \"auto\"",
        .device.display()
    )]
    Unusable { device: PathBuf, error: io::Error },
    #[error(
        "BTN-0450 watchdog {} has a timeout of {timeout}, but the lease allows at most {max_timeout}. Use \
         another driver (modprobe softdog), set a longer stop_within in the group's lease settings, or set \
         [watchdog] mode = \"auto\"",
        .device.display()
    )]
    TimeoutTooLong { device: PathBuf, timeout: TimeSpan, max_timeout: TimeSpan },
}

/// The watchdog timer of a simulated host. It resets that host in place of a real device.
pub trait SimulatedWatchdog: Send {
    /// Postpones the reset until at least this long from now.
    fn feed(&mut self, within: TimeSpan);
    /// Disarms the timer.
    fn close(&mut self);
}

/// Controls the host's watchdog. Owned by the supervisor loop.
pub struct Watchdog {
    options: WatchdogOptions,
    open: OpenWatchdogFn,
    opened: Option<ArmedWatchdog>,
    /// The last reported reason why the watchdog is unreliable.
    problem: Option<String>,
    failed_ms: Option<u64>,
    /// The stop timeout (`stop_within`) used in the last attempt to arm the watchdog, and the time of that attempt.
    last_attempt: Option<(TimeSpan, u64)>,
    /// Whether the `nowayout` warning has been logged.
    nowayout_logged: bool,
    timer: Option<Box<dyn SimulatedWatchdog>>,
}

struct ArmedWatchdog {
    device: Box<dyn WatchdogDevice>,
    /// The stop timeout (`stop_within`) from which the device's current timeout was computed.
    stop_within: Option<TimeSpan>,
    /// Time from the last feed until the host resets.
    timeout: TimeSpan,
    /// Whether the failure to feed a device that cannot be disarmed has already been logged.
    failure_logged: bool,
}

impl Watchdog {
    /// Creates the watchdog controller without opening the device. Opening arms the device, and a `nowayout` device
    /// would then reset the host after the agent exits.
    pub fn new(options: WatchdogOptions) -> Self {
        let path = options.device.clone();
        let open = move || device::open(&path);
        Self::with_opener(options, Box::new(open))
    }

    fn with_opener(options: WatchdogOptions, open: OpenWatchdogFn) -> Self {
        let (opened, problem, failed_ms, tried) = (None, None, None, None);
        Self { options, open, opened, problem, failed_ms, last_attempt: tried, nowayout_logged: false, timer: None }
    }

    /// Creates a watchdog backed by a simulated timer instead of a device.
    pub fn simulated(timer: Box<dyn SimulatedWatchdog>) -> Self {
        let options = WatchdogOptions { mode: WatchdogMode::Off, ..WatchdogOptions::default() };
        let open: OpenWatchdogFn = Box::new(|| Err(io::Error::other("there is no device")));
        Self { timer: Some(timer), ..Self::with_opener(options, open) }
    }

    /// Feeds or disarms the watchdog; the fencing supervisor calls this on every tick. While a component is being
    /// fenced the watchdog is not fed, so the host resets if the stop takes too long.
    pub fn update(&mut self, demand: DesiredWatchdogState, now_ms: u64) {
        if let Some(timer) = &mut self.timer {
            return match demand {
                DesiredWatchdogState::Off => timer.close(),
                DesiredWatchdogState::Fencing => {}
                DesiredWatchdogState::Alive(stop_within) | DesiredWatchdogState::Stopping(stop_within) => {
                    timer.feed(stop_within)
                }
            };
        }
        match demand {
            DesiredWatchdogState::Off => {
                self.failed_ms = None;
                self.disarm_or_feed();
            }
            DesiredWatchdogState::Fencing => {}
            DesiredWatchdogState::Alive(stop_within) | DesiredWatchdogState::Stopping(stop_within) => {
                self.keep_alive(stop_within, now_ms)
            }
        }
    }

    /// Tests a required watchdog device before this host becomes primary: opens it, sets the timeout, and disarms it if
    /// possible. `stop_within` is the shortest stop timeout of this host's leases; if it is `None`, nothing is done.
    pub fn preflight(&mut self, stop_within: Option<TimeSpan>, now_ms: u64) {
        let is_required = self.options.mode == WatchdogMode::Required && self.timer.is_none();
        let Some(stop_within) = stop_within.filter(|_| is_required) else { return };
        let is_already_tested = self.last_attempt.is_some_and(|(of, at_ms)| {
            of == stop_within && (self.problem.is_none() || now_ms.saturating_sub(at_ms) < PREFLIGHT_RETRY_MS)
        });
        if !is_already_tested {
            self.arm_and_check(stop_within, now_ms);
            self.disarm_or_feed();
        }
    }

    /// Called on agent exit. The device stays armed if fencing is incomplete, and is disarmed if components are
    /// deliberately left running.
    pub fn shut_down(&mut self, demand: DesiredWatchdogState) {
        if matches!(demand, DesiredWatchdogState::Fencing | DesiredWatchdogState::Stopping(_)) {
            return;
        }
        self.update(DesiredWatchdogState::Off, 0);
        if let Some(timeout) = self.opened.as_ref().map(|opened| opened.timeout) {
            // Try to disarm the device, although it is assumed to be `nowayout` (impossible to disarm). The assumption
            // may be wrong, because some drivers do not report that setting.
            self.disarm();
            tracing::warn!(
                "the watchdog may still be armed; if so, it resets the host in {timeout} unless the agent restarts"
            );
        }
    }

    /// Whether the supervisor can rely on the watchdog.
    pub fn status(&self) -> WatchdogStatus {
        let problem = self.problem.clone().filter(|_| self.options.mode == WatchdogMode::Required);
        WatchdogStatus {
            unavailable_reason: problem,
            is_nowayout: self.opened.as_ref().is_some_and(|opened| opened.device.is_nowayout()),
        }
    }

    fn keep_alive(&mut self, stop_within: TimeSpan, now_ms: u64) {
        if self.options.mode == WatchdogMode::Off {
            return;
        }
        let in_backoff = self.failed_ms.is_some_and(|failed_ms| now_ms.saturating_sub(failed_ms) < OPEN_RETRY_MS);
        // Even if the watchdog cannot be used for fencing, it may already be armed. Disarm it or keep feeding it, or it
        // would reset a healthy host.
        if in_backoff || !self.arm_and_check(stop_within, now_ms) {
            self.disarm_or_feed();
        }
    }

    /// Opens the device if necessary, feeds it, and records any reason why it cannot be relied on. Returns false if it
    /// could not be opened or fed.
    fn arm_and_check(&mut self, stop_within: TimeSpan, now_ms: u64) -> bool {
        self.last_attempt = Some((stop_within, now_ms));
        let fed = self.feed(stop_within);
        let is_fed = fed.is_ok();
        self.failed_ms = (!is_fed).then_some(now_ms);
        let problem = fed.err().or_else(|| self.check_limitation()).or_else(|| self.check_timeout(stop_within));
        self.report_problem(problem);
        is_fed
    }

    /// Logs a watchdog problem only when it changes, because most hosts have no watchdog and need none.
    fn report_problem(&mut self, problem: Option<WatchdogError>) {
        let message = problem.as_ref().map(ToString::to_string);
        if message == self.problem {
            return;
        }
        match &problem {
            Some(problem) if self.options.mode == WatchdogMode::Required => tracing::error!("{problem}"),
            Some(WatchdogError::Unusable { device, error }) => {
                tracing::info!(device = %device.display(), %error, "no watchdog on this host");
            }
            Some(WatchdogError::TimeoutTooLong { timeout, max_timeout, .. }) => {
                tracing::warn!("the watchdog timeout is {timeout}, but the lease allows at most {max_timeout}");
            }
            None => tracing::info!("the watchdog is working again"),
        }
        self.problem = message;
    }

    /// Opens the device if necessary, updates its timeout if that has changed, and feeds it.
    fn feed(&mut self, stop_within: TimeSpan) -> Result<(), WatchdogError> {
        let unusable = |error: io::Error| WatchdogError::Unusable { device: self.options.device.clone(), error };
        if self.opened.is_none() {
            let path = &self.options.device;
            if device::is_nowayout_device(path) && !std::mem::replace(&mut self.nowayout_logged, true) {
                tracing::warn!(
                    "arming watchdog {} because a group with a lease has an exclusive component on this \
                     host. The driver cannot be disarmed (nowayout): from now on the host resets if no \
                     agent is running",
                    path.display()
                );
            }
            let device = (self.open)().map_err(unusable)?;
            self.opened =
                Some(ArmedWatchdog { device, stop_within: None, timeout: TimeSpan(0), failure_logged: false });
        }
        let opened = self.opened.as_mut().expect("it was opened above");
        if opened.stop_within != Some(stop_within) {
            // Some watchdogs reset the host only when the timeout expires a second time. If the watchdog mode is
            // `required`, request half the timeout for such a device. The reset may then come early, but never late.
            let halve_timeout = self.options.mode == WatchdogMode::Required && opened.device.may_expire_twice();
            let expirations = if halve_timeout { 2 } else { 1 };
            let each = opened
                .device
                .set_timeout(TimeSpan((stop_within.0 + TIMEOUT_MARGIN.0).max(TIMEOUT_MIN.0) / expirations))
                .map_err(unusable)?;
            opened.timeout = TimeSpan(each.0 * expirations);
            opened.stop_within = Some(stop_within);
            tracing::info!(after = %opened.timeout, "watchdog armed");
        }
        opened.device.feed().map_err(unusable)
    }

    fn check_limitation(&self) -> Option<WatchdogError> {
        let limitation = self.opened.as_ref()?.device.limitation()?;
        Some(WatchdogError::Unusable { device: self.options.device.clone(), error: io::Error::other(limitation) })
    }

    fn check_timeout(&self, stop_within: TimeSpan) -> Option<WatchdogError> {
        let (timeout, max_timeout) = (self.opened.as_ref()?.timeout, TimeSpan(stop_within.0 + MAX_TIMEOUT_MARGIN.0));
        (timeout > max_timeout).then(|| WatchdogError::TimeoutTooLong {
            device: self.options.device.clone(),
            timeout,
            max_timeout,
        })
    }

    /// Disarms a device that is unneeded or unusable. A `nowayout` device is fed for the life of the process instead.
    fn disarm_or_feed(&mut self) {
        let Some(opened) = self.opened.as_mut().filter(|opened| opened.device.is_nowayout()) else {
            return self.disarm();
        };
        let fed = opened.device.feed();
        let was_failing = std::mem::replace(&mut opened.failure_logged, fed.is_err());
        if let Err(error) = fed
            && !was_failing
        {
            tracing::error!(%error, "cannot disarm or feed the watchdog, so it may reset this host: switch over to another member and check the driver");
        }
    }

    fn disarm(&mut self) {
        let Some(mut opened) = self.opened.take() else { return };
        if let Err(error) = opened.device.disarm() {
            tracing::warn!(%error, "cannot disarm the watchdog, so it may reset this host: check the driver");
        }
        tracing::info!("the watchdog is no longer needed");
    }
}

#[cfg(test)]
mod tests;
