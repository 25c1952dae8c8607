//! A test service that logs continuously while it runs. It must run on only one host at a time, which Baton calls an
//! exclusive component.
//!
//! The service is a hidden subcommand of `baton-lab`. Each line of its activity log has a timestamp from the machine's
//! monotonic clock, so the logs of two hosts can be compared exactly. The service never checks whether it is allowed to
//! run, because the tests verify that Baton enforces this.

use std::{
    fs::{File, OpenOptions},
    io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::ExitCode,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use rustix::time::{ClockId, clock_gettime};

use super::checker::TestServiceActivePeriod;

/// The hidden subcommand that runs the primary-only test service: `baton-lab exclusive-component DIRECTORY HOST EPOCH`.
pub const SUBCOMMAND: &str = "exclusive-component";
pub const PORT: u16 = 7500;
/// The interval between lines of the activity log.
const LOG_INTERVAL: Duration = Duration::from_millis(2);

/// Nanoseconds of the machine's monotonic clock.
pub fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

fn record_file(directory: &Path) -> PathBuf {
    directory.join("record")
}

/// Runs until a signal terminates the process.
pub fn main(arguments: &[String]) -> ExitCode {
    let [directory, host, epoch] = arguments else {
        eprintln!("usage: {SUBCOMMAND} DIRECTORY HOST EPOCH");
        return ExitCode::from(2);
    };
    match run(Path::new(directory), host, epoch) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(directory: &Path, host: &str, epoch: &str) -> Result<()> {
    let lock = File::create(directory.join("lock")).context("open the lock")?;
    lock.try_lock().context("the component is already running on this host")?;
    let mut record = OpenOptions::new().create(true).append(true).open(record_file(directory)).context("open")?;
    // One write per line keeps every line complete if the process is killed.
    record.write_all(format!("start {epoch} {}\n", now_ns()).as_bytes())?;
    thread::spawn(move || {
        while record.write_all(format!("{}\n", now_ns()).as_bytes()).is_ok() {
            thread::sleep(LOG_INTERVAL);
        }
        // Writing the activity log failed. Exit, because the split-brain check would not notice a service that runs
        // without logging.
        std::process::exit(1);
    });
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("listen")?;
    let host_and_epoch = format!("{host} {epoch}");
    for stream in listener.incoming().flatten() {
        let host_and_epoch = host_and_epoch.clone();
        thread::spawn(move || drop(serve(&stream, &host_and_epoch)));
    }
    Ok(())
}

/// Treats every line as a write, and replies with the host, the epoch and the time.
fn serve(stream: &TcpStream, host_and_epoch: &str) -> std::io::Result<()> {
    let (mut lines, mut responses) = (BufReader::new(stream), stream);
    let mut line = String::new();
    while lines.read_line(&mut line)? > 0 {
        responses.write_all(format!("{host_and_epoch} {}\n", now_ns()).as_bytes())?;
        line.clear();
    }
    Ok(())
}

/// An incremental reader of the test service's activity log. Each read continues where the last one ended, because the
/// log grows by 500 lines a second and is read 50 times a second.
pub struct ActivityLogReader {
    directory: PathBuf,
    host: String,
    /// The number of bytes consumed, counting only complete lines.
    offset: u64,
    periods: Vec<TestServiceActivePeriod>,
}

impl ActivityLogReader {
    /// Creates a reader for the activity log in `directory`.
    pub fn new(directory: PathBuf, host: &str) -> Self {
        Self { directory, host: host.to_owned(), offset: 0, periods: Vec::new() }
    }

    /// Returns the periods in which the test service ran on the host.
    pub fn run_periods(&mut self) -> Vec<TestServiceActivePeriod> {
        // A missing log means that the test service has not run yet.
        let text = self.read_new_text().unwrap_or_default();
        for line in text.split_inclusive('\n') {
            let Some(content) = line.strip_suffix('\n') else { break };
            self.offset += line.len() as u64;
            self.parse_line(content);
        }
        self.periods.clone()
    }

    fn read_new_text(&self) -> std::io::Result<String> {
        let mut file = File::open(record_file(&self.directory))?;
        file.seek(SeekFrom::Start(self.offset))?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        Ok(text)
    }

    fn parse_line(&mut self, line: &str) {
        if let Some((epoch, at)) = line.strip_prefix("start ").and_then(|rest| rest.split_once(' ')) {
            let (Ok(epoch), Ok(at)) = (epoch.parse(), at.parse()) else { return };
            self.periods.push(TestServiceActivePeriod {
                host: self.host.clone(),
                epoch,
                first_ns: at,
                last_ns: at,
                event_count: 1,
            });
        } else if let (Some(running), Ok(at)) = (self.periods.last_mut(), line.parse::<u64>()) {
            running.last_ns = running.last_ns.max(at);
            running.event_count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_log_reader_resumes_after_last_complete_line() {
        let directory = tempfile::tempdir().expect("create a directory");
        let mut record = ActivityLogReader::new(directory.path().to_owned(), "h1");
        assert_eq!(record.run_periods(), []);
        let mut file =
            OpenOptions::new().create(true).append(true).open(record_file(directory.path())).expect("a file");
        let mut after = |text: &str| {
            file.write_all(text.as_bytes()).expect("written");
            let periods = record.run_periods();
            assert_eq!(
                periods,
                ActivityLogReader::new(directory.path().to_owned(), "h1").run_periods(),
                "an incremental read must match a fresh read"
            );
            periods
                .iter()
                .map(|period| (period.epoch, period.first_ns, period.last_ns, period.event_count))
                .collect::<Vec<_>>()
        };
        assert_eq!(after("start 1 10\n12\n1"), [(1, 10, 12, 2)]);
        assert_eq!(after("4\nstart 2 2"), [(1, 10, 14, 3)]);
        assert_eq!(after("0\n"), [(1, 10, 14, 3), (2, 20, 20, 1)]);
    }
}
