//! A client that continuously submits jobs to both the primary and the secondary Data Mover REST service. It records
//! which one accepts each job, so that a split brain can be detected.

use std::{
    fs::{File, OpenOptions},
    io::Write as _,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinHandle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    checker::{AcknowledgedJob, monotonic_ns},
    rest::{JOBS, VERSION},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcomes of the jobs that the client has submitted.
#[derive(Debug, Clone, Default)]
pub struct DataMoverJobHistory {
    pub acknowledged: Vec<AcknowledgedJob>,
    /// Jobs with an unknown outcome: they were sent, but the client saw no acceptance or refusal.
    pub unknown: Vec<i64>,
    /// The number of jobs that were refused, or not sent because the connection failed.
    pub refused: usize,
}

/// A running job client. Dropping it cancels its tasks.
#[derive(Debug)]
pub struct DataMoverJobClient {
    stop: CancellationToken,
    record: Arc<Mutex<DataMoverJobHistory>>,
    tasks: Vec<JoinHandle<Result<()>>>,
}

struct SharedJobSubmissionState {
    record: Arc<Mutex<DataMoverJobHistory>>,
    file: File,
    last_job_number: AtomicI64,
}

impl DataMoverJobClient {
    /// Starts submitting jobs to each REST service. Accepted jobs are also appended to `file` as JSON lines.
    pub fn start(services: &[SocketAddr], pause: Duration, file: &Path) -> Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(file)?;
        let (stop, record) = (CancellationToken::new(), Arc::new(Mutex::new(DataMoverJobHistory::default())));
        let state = Arc::new(SharedJobSubmissionState {
            record: Arc::clone(&record),
            file,
            last_job_number: AtomicI64::new(0),
        });
        let write = |service: &SocketAddr| tokio::spawn(submit_jobs(*service, pause, stop.clone(), Arc::clone(&state)));
        let tasks = services.iter().map(write).collect();
        Ok(Self { stop, record, tasks })
    }

    /// Returns a snapshot of the job history.
    pub fn record(&self) -> DataMoverJobHistory {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, DataMoverJobHistory> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `host` has accepted `more` additional jobs, and returns the first of those jobs.
    pub async fn wait_for_accepted_jobs(&self, host: &str, more: usize, timeout: Duration) -> Result<AcknowledgedJob> {
        let (started, before) = (Instant::now(), self.lock().acknowledged.len());
        loop {
            // Read the history under the lock instead of cloning it: a long scenario has thousands of jobs.
            {
                let record = self.lock();
                let fresh: Vec<&AcknowledgedJob> =
                    record.acknowledged[before..].iter().filter(|job| job.host == host).collect();
                if fresh.len() >= more.max(1) {
                    return Ok(fresh[0].clone());
                }
                ensure!(
                    started.elapsed() < timeout,
                    "{host} acknowledged {} of {more} jobs within {timeout:?}; {} were refused, {} are unknown",
                    fresh.len(),
                    record.refused,
                    record.unknown.len()
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the number of refused jobs has grown by `more`. A refusal is immediate, so the wait lasts about one
    /// pause between submissions per job.
    pub async fn wait_for_refusals(&self, more: usize, timeout: Duration) -> Result<()> {
        let (started, before) = (Instant::now(), self.lock().refused);
        while self.lock().refused < before + more {
            ensure!(started.elapsed() < timeout, "the client was not refused {more} times within {timeout:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Waits for the pending job submissions to finish, stops the client, and returns the job history.
    pub async fn stop(mut self) -> Result<DataMoverJobHistory> {
        self.stop.cancel();
        for task in self.tasks.drain(..) {
            task.await.context("the client task panicked")??;
        }
        Ok(self.record())
    }
}

impl Drop for DataMoverJobClient {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn submit_jobs(
    service: SocketAddr,
    pause: Duration,
    stop: CancellationToken,
    state: Arc<SharedJobSubmissionState>,
) -> Result<()> {
    while !stop.is_cancelled() {
        let number = state.last_job_number.fetch_add(1, Ordering::Relaxed) + 1;
        let outcome = submit_job(service, number).await;
        // Write the job to the history file before counting it, so that a test that waits for the count finds it in the
        // file.
        if let JobSubmissionOutcome::Accepted(acknowledged) = &outcome {
            let line = serde_json::to_string(acknowledged)? + "\n";
            (&state.file).write_all(line.as_bytes())?;
        }
        {
            let mut record = state.record.lock().unwrap_or_else(PoisonError::into_inner);
            match outcome {
                JobSubmissionOutcome::Accepted(acknowledged) => record.acknowledged.push(acknowledged),
                JobSubmissionOutcome::Refused => record.refused += 1,
                JobSubmissionOutcome::Unknown => record.unknown.push(number),
            }
        }
        drop(timeout(pause, stop.cancelled()).await);
    }
    Ok(())
}

enum JobSubmissionOutcome {
    Accepted(AcknowledgedJob),
    Refused,
    Unknown,
}

async fn submit_job(service: SocketAddr, number: i64) -> JobSubmissionOutcome {
    let Ok(Ok(mut stream)) = timeout(RESPONSE_TIMEOUT, TcpStream::connect(service)).await else {
        return JobSubmissionOutcome::Refused;
    };
    let job = format!("{number} payload {:08x}", rand::random::<u32>());
    let sent_ns = monotonic_ns();
    let exchange = async {
        let head = format!(
            "POST {JOBS} HTTP/1.1\r\nHost: {service}\r\nAccept: {VERSION}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            job.len()
        );
        stream.write_all((head + &job).as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        std::io::Result::Ok(text)
    };
    let Ok(Ok(text)) = timeout(RESPONSE_TIMEOUT, exchange).await else { return JobSubmissionOutcome::Unknown };
    let received_ns = monotonic_ns();
    let response_body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let mut fields = response_body.split_whitespace();
    match fields.next() {
        Some("accepted") => parse_acknowledgement(fields, number, sent_ns, received_ns)
            .map_or(JobSubmissionOutcome::Unknown, JobSubmissionOutcome::Accepted),
        Some("refused") => JobSubmissionOutcome::Refused,
        _ => JobSubmissionOutcome::Unknown,
    }
}

fn parse_acknowledgement<'a>(
    mut fields: impl Iterator<Item = &'a str>,
    number: i64,
    sent_ns: i64,
    received_ns: i64,
) -> Option<AcknowledgedJob> {
    let host = fields.next()?.to_owned();
    let (epoch, at_ns) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(AcknowledgedJob { number, host, epoch, at_ns, sent_ns, received_ns })
}
