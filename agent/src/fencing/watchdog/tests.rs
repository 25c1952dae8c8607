use std::{
    io::Read,
    os::unix::fs::OpenOptionsExt,
    sync::{Arc, Mutex, MutexGuard},
};

use super::*;

const STOP_TIMEOUT: TimeSpan = TimeSpan(2_000);

/// A mock watchdog device that can imitate the quirks of real drivers.
#[derive(Clone, Default)]
struct MockWatchdog(Arc<Mutex<MockWatchdogState>>);

#[derive(Default)]
struct MockWatchdogState {
    /// Whether another program has the device open.
    busy: bool,
    /// The only timeout that the device supports, if it is fixed.
    fixed_timeout: Option<TimeSpan>,
    nowayout: bool,
    /// Whether the timeout may have to expire twice.
    expires_twice: bool,
    /// Whether setting the timeout fails.
    rejects_timeout: bool,
    flaw: Option<&'static str>,
    /// A log of writes to the device: `.` for each keepalive and `V` for the magic close.
    writes: String,
    timeout: TimeSpan,
}

impl MockWatchdog {
    fn hardware(&self) -> MutexGuard<'_, MockWatchdogState> {
        self.0.lock().expect("the lock is not poisoned")
    }

    fn take_writes(&self) -> String {
        std::mem::take(&mut self.hardware().writes)
    }

    fn watchdog(&self, mode: WatchdogMode) -> Watchdog {
        let mock = self.clone();
        let open = move || -> io::Result<Box<dyn WatchdogDevice>> {
            if mock.hardware().busy {
                return Err(io::Error::other("another program holds it"));
            }
            Ok(Box::new(mock.clone()))
        };
        Watchdog::with_opener(WatchdogOptions { mode, ..WatchdogOptions::default() }, Box::new(open))
    }

    /// Creates a watchdog in required mode and runs its preflight check. Returns the watchdog and the reported problem,
    /// which is empty if there is none.
    fn after_preflight(&self) -> (Watchdog, String) {
        let mut watchdog = self.watchdog(WatchdogMode::Required);
        watchdog.preflight(Some(STOP_TIMEOUT), 0);
        let problem = watchdog.status().unavailable_reason.unwrap_or_default();
        (watchdog, problem)
    }
}

impl WatchdogDevice for MockWatchdog {
    fn set_timeout(&mut self, requested: TimeSpan) -> io::Result<TimeSpan> {
        let mut hardware = self.hardware();
        if hardware.rejects_timeout {
            return Err(io::Error::other("its driver knows no time"));
        }
        hardware.timeout = hardware.fixed_timeout.unwrap_or(requested);
        Ok(hardware.timeout)
    }
    fn feed(&mut self) -> io::Result<()> {
        self.hardware().writes.push('.');
        Ok(())
    }
    fn disarm(&mut self) -> io::Result<()> {
        self.hardware().writes.push('V');
        Ok(())
    }
    fn is_nowayout(&self) -> bool {
        self.hardware().nowayout
    }
    fn may_expire_twice(&self) -> bool {
        self.hardware().expires_twice
    }
    fn limitation(&self) -> Option<&'static str> {
        self.hardware().flaw
    }
}

#[test]
fn watchdog_is_fed_on_primary_and_disarmed_when_not_needed() {
    let mock = MockWatchdog::default();
    let (mut watchdog, problem) = mock.after_preflight();
    assert_eq!(
        (problem.as_str(), mock.take_writes().as_str()),
        ("", ".V"),
        "armed and disarmed by the preflight check"
    );
    watchdog.update(DesiredWatchdogState::Off, 0);
    watchdog.preflight(Some(STOP_TIMEOUT), PREFLIGHT_RETRY_MS);
    assert_eq!(mock.take_writes(), "", "it is known to work, and not started before it is needed");
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 100);
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 200);
    assert_eq!(mock.take_writes(), "..");
    assert!(mock.hardware().timeout > STOP_TIMEOUT, "the timeout leaves time for a kill");
    watchdog.update(DesiredWatchdogState::Fencing, 300);
    assert_eq!(mock.take_writes(), "", "the watchdog is not fed while fencing");
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 400);
    watchdog.update(DesiredWatchdogState::Off, 500);
    assert_eq!(mock.take_writes(), ".V");
}

#[test]
fn missing_watchdog_is_reported_only_in_required_mode() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("watchdog");
    std::fs::write(&file, "").expect("written");
    for device in [directory.path().join("none"), file.clone()] {
        let options = |mode| WatchdogOptions { device: device.clone(), mode };
        let mut watchdog = Watchdog::new(options(WatchdogMode::Auto));
        watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
        watchdog.update(DesiredWatchdogState::Off, 0);
        assert_eq!(watchdog.status(), WatchdogStatus::default());
        let mut watchdog = Watchdog::new(options(WatchdogMode::Required));
        watchdog.preflight(Some(STOP_TIMEOUT), 0);
        let problem = watchdog.status().unavailable_reason.expect("the missing watchdog is reported");
        assert!(problem.contains("BTN-0449"), "{problem}");
    }
    assert_eq!(std::fs::read(&file).expect("read"), b"", "an ordinary file is left as it is");
    // With the mode `off`, not even a working device is opened.
    let mock = MockWatchdog::default();
    mock.watchdog(WatchdogMode::Off).update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
    assert_eq!(mock.take_writes(), "");
}

/// The watchdog must not be armed needlessly. A `nowayout` device cannot be disarmed, so it would reset the host once
/// the agent is stopped.
#[test]
fn watchdog_is_not_opened_without_lease() {
    let mock = MockWatchdog::default();
    mock.hardware().nowayout = true;
    let mut watchdog = mock.watchdog(WatchdogMode::Required);
    watchdog.update(DesiredWatchdogState::Off, 0);
    watchdog.preflight(None, 0);
    watchdog.shut_down(DesiredWatchdogState::Off);
    assert_eq!((mock.take_writes().as_str(), watchdog.status()), ("", WatchdogStatus::default()));
}

/// The agent must start even if the watchdog is busy, because without an agent nothing would fence this host.
#[test]
fn required_watchdog_held_by_another_program_is_reported() {
    let mock = MockWatchdog::default();
    mock.hardware().busy = true;
    let (mut watchdog, problem) = mock.after_preflight();
    assert!(problem.contains("BTN-0449") && problem.contains("another program holds it"), "{problem}");
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 100);
    assert!(watchdog.status().unavailable_reason.is_some());
    mock.hardware().busy = false;
    watchdog.preflight(Some(STOP_TIMEOUT), 200);
    assert!(watchdog.status().unavailable_reason.is_some(), "it is not retried on every tick");
    watchdog.preflight(Some(STOP_TIMEOUT), 100 + PREFLIGHT_RETRY_MS);
    assert_eq!(watchdog.status(), WatchdogStatus::default());
    mock.hardware().busy = true;
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
    assert!(watchdog.status().unavailable_reason.is_some());
    mock.hardware().busy = false;
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), OPEN_RETRY_MS);
    assert_eq!(watchdog.status(), WatchdogStatus::default());
}

/// Intel's `mei_wdt` is often a machine's first watchdog device. It accepts keepalives like any other, but only raises
/// an alarm and never resets the host.
#[test]
fn watchdog_that_cannot_reset_host_is_reported_as_unusable() {
    // The three values are the option flags reported by `softdog`, by `mei_wdt`, and by a driver that does not support
    // "magic close".
    let limitations = [0x8180, 0x8480, 0x8080].map(|flags| device::driver_limitation(flags, false));
    assert!(
        limitations[0].is_none()
            && limitations[1].is_some_and(|flaw| flaw.contains("alarm"))
            && limitations[2].is_some()
    );
    assert_eq!(device::driver_limitation(0x8080, true), None, "it stays armed without the agent");
    let mock = MockWatchdog::default();
    mock.hardware().flaw = limitations[1];
    let (_, problem) = mock.after_preflight();
    assert!(problem.contains("BTN-0449") && problem.contains("only raises an alarm"), "{problem}");
}

#[test]
fn watchdog_with_timeout_too_long_for_lease_is_reported() {
    let mock = MockWatchdog::default();
    mock.hardware().fixed_timeout = Some(TimeSpan::from_secs(60));
    let (mut watchdog, problem) = mock.after_preflight();
    assert!(problem.contains("BTN-0450") && problem.contains("a longer stop_within"), "{problem}");
    assert_eq!(mock.take_writes(), ".V");
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
    assert!(watchdog.status().unavailable_reason.is_some_and(|problem| problem.contains("BTN-0450")));
    watchdog.update(DesiredWatchdogState::Alive(TimeSpan::from_secs(60)), 100);
    assert_eq!(watchdog.status().unavailable_reason, None);
}

#[test]
fn short_stop_timeout_still_requests_three_seconds() {
    let mock = MockWatchdog::default();
    let mut watchdog = mock.watchdog(WatchdogMode::Required);
    watchdog.update(DesiredWatchdogState::Alive(TimeSpan(200)), 0);
    assert_eq!(mock.hardware().timeout, TimeSpan::from_secs(3));
    assert_eq!(watchdog.status().unavailable_reason, None);
}

#[test]
fn timeout_is_halved_for_two_stage_watchdog_in_required_mode() {
    let mock = MockWatchdog::default();
    mock.hardware().expires_twice = true;
    let (_, problem) = mock.after_preflight();
    assert_eq!((problem.as_str(), mock.hardware().timeout), ("", TimeSpan((STOP_TIMEOUT.0 + TIMEOUT_MARGIN.0) / 2)));
    let mut watchdog = mock.watchdog(WatchdogMode::Auto);
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
    assert_eq!(
        mock.hardware().timeout,
        TimeSpan(STOP_TIMEOUT.0 + TIMEOUT_MARGIN.0),
        "the timeout is not halved in auto mode"
    );
}

#[test]
fn watchdog_that_cannot_be_disarmed_is_fed_while_agent_runs() {
    let mock = MockWatchdog::default();
    mock.hardware().nowayout = true;
    let (mut watchdog, _) = mock.after_preflight();
    assert!(!mock.take_writes().contains('V'), "closing the device would reset the host");
    for now_ms in 0..3 {
        watchdog.update(DesiredWatchdogState::Off, now_ms);
    }
    assert_eq!(mock.take_writes(), "...");
    watchdog.update(DesiredWatchdogState::Fencing, 4);
    assert_eq!(mock.take_writes(), "");
    watchdog.shut_down(DesiredWatchdogState::Off);
    assert_eq!(mock.take_writes(), ".V", "the agent still tries to disarm the device on exit");
}

#[test]
fn nowayout_watchdog_is_fed_even_if_it_rejects_the_timeout() {
    let mock = MockWatchdog::default();
    mock.hardware().nowayout = true;
    mock.hardware().rejects_timeout = true;
    let mut watchdog = mock.watchdog(WatchdogMode::Auto);
    for now_ms in 0..3 {
        watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), now_ms);
    }
    assert_eq!(mock.take_writes(), "...");
}

#[test]
fn watchdog_without_sysfs_entry_is_assumed_impossible_to_disarm() {
    let sys = tempfile::tempdir().expect("a directory");
    let is_nowayout = |name: &str| device::has_nowayout(&sys.path().join(name), sys.path());
    let write_file = |path: &str, value: &str| {
        let path = sys.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        std::fs::write(path, value).expect("written");
    };
    assert!(is_nowayout("watchdog") && is_nowayout("watchdog1"));
    write_file("module/ipmi_watchdog/parameters/nowayout", "Y\n");
    assert!(is_nowayout("watchdog"));
    write_file("module/ipmi_watchdog/parameters/nowayout", "N\n");
    assert!(!is_nowayout("watchdog") && is_nowayout("watchdog1"));
    write_file("class/watchdog/watchdog0/nowayout", "1\n");
    write_file("class/watchdog/watchdog1/nowayout", "0\n");
    assert!(is_nowayout("watchdog") && !is_nowayout("watchdog1"));
}

#[test]
fn agent_exit_leaves_watchdog_armed_only_while_fencing() {
    let mock = MockWatchdog::default();
    let mut watchdog = mock.watchdog(WatchdogMode::Auto);
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
    watchdog.update(DesiredWatchdogState::Stopping(STOP_TIMEOUT), 100);
    watchdog.shut_down(DesiredWatchdogState::Fencing);
    watchdog.shut_down(DesiredWatchdogState::Stopping(STOP_TIMEOUT));
    assert_eq!(mock.take_writes(), "..");
    watchdog.shut_down(DesiredWatchdogState::Alive(STOP_TIMEOUT));
    assert_eq!(mock.take_writes(), "V", "left running on purpose");
}

#[test]
fn watchdog_writes_keepalive_and_magic_close_to_fifo() {
    let directory = tempfile::tempdir().expect("a directory");
    let device = directory.path().join("watchdog");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &device, rustix::fs::FileType::Fifo, mode, 0).expect("a pipe");
    let mut options = std::fs::OpenOptions::new();
    let mut reader = options.read(true).custom_flags(libc::O_NONBLOCK).open(&device).expect("the reader's end");
    let mut watchdog = Watchdog::new(WatchdogOptions { device, mode: WatchdogMode::Auto });
    watchdog.update(DesiredWatchdogState::Alive(STOP_TIMEOUT), 0);
    watchdog.update(DesiredWatchdogState::Off, 0);
    let mut bytes = [0; 8];
    let length = reader.read(&mut bytes).expect("written");
    assert_eq!(&bytes[..length], b"\0V");
}
