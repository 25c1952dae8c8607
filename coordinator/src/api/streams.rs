//! Streaming responses to operators: live status updates of a run, and downloads of task files.
//!
//! A stream outlives its request handler, and ends when the client disconnects.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use baton_model::{
    ids::{HostName, RunId},
    outcome::Fault,
    passwords::PasswordMask,
};
use baton_proto::v1::{FileChunk, ReadTaskFileRequest, TaskId, WatchReply};
use baton_status::view::{CatchUpProgress, RunView};
use baton_wire::fault::{not_leader, to_status};
use bytes::Bytes;
use tokio::{sync::mpsc, time::Instant};
use tonic::Status;

use super::{
    errors::error_status,
    gate::Caller,
    masking::{MaskScope, ResponseMasker, mask_document},
    operator::OperatorApi,
    views::json,
};
use crate::{agents::sessions::FilePart, authorization::OperatorApiCall, blocking};

/// Minimum interval between two status updates sent to a client that watches a run.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The pause after each status update of a run, as a multiple of the time it took to build that update. Large runs are
/// therefore updated less often.
const PAUSE_FACTOR: u32 = 9;

/// Sends the items of a stream, or the error that ends it.
pub type StreamSender<T> = mpsc::Sender<Result<T, Status>>;

impl OperatorApi {
    /// Sends the run's view now and after each change, until the run finishes. Redirects to the new leader when this
    /// node loses leadership, because a follower's view is stale.
    pub(super) async fn stream_run(
        &self,
        caller: &Caller,
        id: &RunId,
        masker: &ResponseMasker,
        sender: StreamSender<WatchReply>,
    ) {
        let actor = &caller.actor;
        let mut applied = self.log.applied();
        let mut changes = self.sessions.changes();
        let mut leadership = self.log.leadership();
        let mut sent_version = None;
        let mut last = None;
        loop {
            applied.mark_unchanged();
            let session_version = *changes.borrow_and_update();
            let leading = leadership.borrow_and_update().clone();
            if !leading.is_self {
                let address = leading.leader.as_ref().map(|node| node.address.as_str());
                let _ = sender.send(Err(not_leader(address))).await;
                return;
            }
            if let Err(status) = self.authorize_run(actor, OperatorApiCall::View, id) {
                let _ = sender.send(Err(status)).await;
                return;
            }
            let started = Instant::now();
            // Detect changes by the index of the last Raft log entry that affected this run's group. Entries for other
            // groups cannot change the run's status.
            let now = (self.log.with(|replica| replica.last_change_index(&id.group)), session_version);
            if sent_version != Some(now) {
                // The access file may have lowered the caller's role since the last update.
                let mask = masker.mask_for(self, caller, &MaskScope::of_group(&id.group)).await;
                let update = blocking::run_queued(|| {
                    self.truncated_run_view(actor, id, None).map(|view| build_update(view, &mask, &mut last))
                })
                .await;
                let update = match update {
                    Ok(update) => update,
                    Err(status) => {
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
                // Always rebuild a view that shows a lease countdown, because the remaining time changes even without a
                // new Raft log entry.
                sent_version = (!update.has_lease_countdown).then_some(now);
                if let Some(document) = update.document
                    && sender.send(Ok(WatchReply { document })).await.is_err()
                {
                    return;
                }
                if update.is_finished {
                    return;
                }
            }
            let took = started.elapsed();
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                changed = changes.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                () = sender.closed() => return,
            }
            // Throttles updates of a busy run. Intermediate changes appear in the next view.
            tokio::time::sleep(WATCH_INTERVAL_MIN.max(took * PAUSE_FACTOR)).await;
        }
    }

    /// Streams the chunks of a task's file from its host.
    pub(super) fn task_file(
        &self,
        host: &HostName,
        request: ReadTaskFileRequest,
    ) -> Result<mpsc::Receiver<FilePart>, Fault> {
        let ReadTaskFileRequest { run, step, host: on, attempt, name } = request;
        self.sessions.read_file(host, TaskId { run, step, host: on, attempt }, &name)
    }
}

/// The next update for a run's watcher.
struct RunWatchUpdate {
    /// The run's view as JSON, or `None` if it has not changed since it was last sent.
    document: Option<Bytes>,
    is_finished: bool,
    has_lease_countdown: bool,
}

/// Builds the next update for a client that watches a run. `last` is a digest of the last view that was sent.
fn build_update(mut view: RunView, mask: &PasswordMask, last: &mut Option<u64>) -> RunWatchUpdate {
    let is_finished = view.summary.over && view.catch_up != Some(CatchUpProgress::Running);
    let counts_down = view.steps.iter().any(|step| !step.holders.is_empty());
    // Exclude the view's current timestamp from the comparison, because it changes on every update.
    let now = std::mem::take(&mut view.now);
    let mut hasher = DefaultHasher::new();
    json(&view).hash(&mut hasher);
    let is_new = last.replace(hasher.finish()) != Some(hasher.finish());
    view.now = now;
    RunWatchUpdate {
        document: is_new.then(|| mask_document(mask, json(&view))),
        is_finished,
        has_lease_countdown: counts_down,
    }
}

/// Forwards a file to the client chunk by chunk. Ends with an error before a password, because a masked file would not
/// match its checksum.
pub(super) async fn forward_file(
    mut parts: mpsc::Receiver<FilePart>,
    mask: PasswordMask,
    sender: StreamSender<FileChunk>,
) {
    // The end of the previous chunk, where a password may begin.
    let mut held = Bytes::new();
    loop {
        let chunk = match parts.recv().await {
            Some(Ok((content, last))) => {
                let mut content = if held.is_empty() { content } else { [held, content].concat().into() };
                if mask.matches(&content) {
                    let (message, remedy) = ("the file contains a password.", "Ask an admin to fetch it.");
                    let _ = sender.send(Err(error_status(btn::FILE_HAS_PASSWORD, message, remedy))).await;
                    return;
                }
                held = content.split_off(content.len().saturating_sub(if last { 0 } else { mask.longest() }));
                if sender.send(Ok(FileChunk { content })).await.is_err() || last {
                    return;
                }
                continue;
            }
            Some(Err(fault)) => Err(to_status(&fault)),
            None => Err(Status::unavailable("the host disconnected during the file transfer")),
        };
        let _ = sender.send(chunk).await;
        return;
    }
}
