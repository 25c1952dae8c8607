//! Sends the files of a task to a coordinator. Only plain names in the task's own directory are read, and no links are
//! followed.

use std::{io, path::Path, time::Duration};

use baton_model::outcome::Fault;
use baton_platform::private_files;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;
use tokio::{io::AsyncReadExt, sync::mpsc, task::JoinSet};

use crate::executor::{OUTBOUND_CAPACITY, directories::task_file_path, task_directory};

/// The size of a file transfer chunk. It is small so that heartbeats on the same session are not delayed.
const CHUNK_BYTES: usize = 128 * 1024;
/// Maximum number of chunks queued in the session's channel.
const MAX_QUEUED_CHUNKS: usize = 8;
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of concurrent file transfers per session. Further requests are rejected.
const STREAMS_MAX: usize = 4;

#[derive(Default)]
pub struct TaskFileTransfers {
    streaming: JoinSet<()>,
}

impl TaskFileTransfers {
    /// Starts sending the file, or responds with an error. The bounded channel provides backpressure.
    pub fn stream(&mut self, state_directory: &Path, message: pb::ReadFile, up: mpsc::Sender<pb::FromAgent>) {
        let request = message.request;
        let path = wire::parse_task_id("ReadFile", message.task)
            .map_err(|error| Fault::new(btn::NO_TASK_NAMED, error.to_string(), ""))
            .and_then(|task| {
                let wrong = || {
                    Fault::new(btn::INVALID_TASK_FILE_NAME, format!("invalid task file name {:?}", message.name), "")
                };
                task_file_path(&task_directory(state_directory, &task), &message.name).ok_or_else(wrong)
            });
        let busy = self.streaming.len() >= STREAMS_MAX;
        self.streaming.spawn(async move {
            let result = match path {
                _ if busy => Err(Fault::new(
                    btn::TOO_MANY_TRANSFERS,
                    "too many concurrent file transfers on this agent",
                    "Try again.",
                )),
                Err(fault) => Err(fault),
                Ok(path) => send(&path, request, &up).await,
            };
            if let Err(fault) = result {
                let _ = up.send(pb::FromAgent { message: Some(Up::FilePart(wire::file_fault(request, &fault))) }).await;
            }
        });
    }

    /// Reaps one finished transfer. Never completes while there are none.
    pub async fn reap_finished(&mut self) {
        if self.streaming.join_next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

async fn send(path: &Path, request: u64, up: &mpsc::Sender<pb::FromAgent>) -> Result<(), Fault> {
    let name = path.file_name().unwrap_or_default().display();
    let unreadable =
        |error: io::Error| Fault::new(btn::TASK_FILE_UNREADABLE, format!("cannot read {name}: {error}"), "");
    let own = path.to_owned();
    let opened = tokio::task::spawn_blocking(move || private_files::open(&own)).await;
    let opened = opened.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(unreadable)?;
    let mut file = tokio::fs::File::from_std(opened);
    if !file.metadata().await.map_err(unreadable)?.is_file() {
        return Err(unreadable(io::Error::other("not a regular file")));
    }
    loop {
        let mut content = Vec::with_capacity(CHUNK_BYTES);
        let read = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut content).await.map_err(unreadable)?;
        let last = read < CHUNK_BYTES;
        // Leave capacity for task outcomes: the executor closes a session whose channel is full.
        while up.capacity() < OUTBOUND_CAPACITY - MAX_QUEUED_CHUNKS && !up.is_closed() {
            tokio::time::sleep(CAPACITY_POLL_INTERVAL).await;
        }
        let part = pb::FilePart { request, content: content.into(), last, fault: Default::default() };
        if up.send(pb::FromAgent { message: Some(Up::FilePart(part)) }).await.is_err() || last {
            return Ok(());
        }
    }
}
