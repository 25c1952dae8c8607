//! Shows how far a copy of the data has come.

use std::{path::Path, time::Duration};

use baton_agent_host::{action::ActionContext, system::files::directory_size};
use baton_model::{data_loss::format_duration, size::ByteSize, time::TimeSpan};
use tokio::time::{Instant, sleep};

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Runs a program that fills `directory`.
pub async fn with_progress<T>(context: &ActionContext, directory: &Path, copy: impl Future<Output = T>) -> T {
    let (output, started) = (context.output(), Instant::now());
    let (since, mut copy) = (output.length(), std::pin::pin!(copy));
    let report = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            if let Some((done, total)) = output.last_line(since).and_then(|line| parse_progress(&line)) {
                let percent = u8::try_from((done * 100 / total).min(100)).ok();
                context.progress(format_progress(done, total, started.elapsed()), percent);
                continue;
            }
            // Another program does not say how much there is to copy.
            let directory = directory.to_owned();
            if let Ok(size) = tokio::task::spawn_blocking(move || directory_size(&directory)).await {
                context.progress(format!("copied {}", ByteSize(size).format_rounded()), None);
            }
        }
    };
    tokio::select! {
        result = &mut copy => result,
        never = report => never,
    }
}

/// Parses `1024/4096 kB (25%), 0/1 tablespace` of `pg_basebackup --progress` into bytes, neither of them 0.
fn parse_progress(line: &str) -> Option<(u64, u64)> {
    let (done, total) = line.trim().split_once(" kB (")?.0.split_once('/')?;
    let bytes = |kilobytes: &str| kilobytes.parse::<u64>().ok().map(|number| number.max(1) * 1024);
    bytes(done).zip(bytes(total))
}

fn format_progress(done: u64, total: u64, elapsed: Duration) -> String {
    let left = elapsed.mul_f64(total.saturating_sub(done) as f64 / done as f64);
    let [done, total] = [done, total].map(|bytes| ByteSize(bytes).format_rounded());
    format!("copied {done} of {total}, about {} left", format_duration(TimeSpan::from_secs(left.as_secs())))
}

/// Leaves the messages that explain a failure of `pg_basebackup`.
pub fn without_progress(stderr: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(stderr);
    text.split_inclusive(['\n', '\r']).filter(|line| parse_progress(line).is_none()).collect::<String>().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_backup_progress_shows_bytes_and_time_left() {
        let (done, total) = parse_progress(" 1048576/4194304 kB (25%), 0/1 tablespace").expect("a progress line");
        let text = format_progress(done, total, Duration::from_secs(10));
        assert!(text.starts_with("copied 1") && text.contains(" of 4") && text.contains("about 30"), "{text}");
        assert_eq!(without_progress(b"0/9 kB (0%), 0/1 tablespace\nerror: full\n"), b"error: full\n");
    }
}
