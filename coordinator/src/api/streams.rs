//! Streams for operators: the views of a run as it goes on, and the files of tasks.
//!
//! A stream lives on after its request, and ends when its reader has gone.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use baton_model::{
    author::Actor,
    ids::{HostName, RunId},
    outcome::Fault,
    view::RunView,
};
use baton_proto::v1::{FileChunk, ReadTaskFileRequest, TaskId, WatchReply};
use baton_wire::fault::{not_leader, to_status};
use bytes::Bytes;
use tokio::{sync::mpsc, time::Instant};
use tonic::Status;

use super::{documents::json, operator::OperatorApi, rights::Call};
use crate::{aside, sessions::FilePart};

/// A watcher gets at most one view in this time.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// The pause after a view, as a multiple of the time that it took to make. A run over thousands of
/// hosts is therefore shown less often.
const REST: u32 = 9;

/// Takes the parts of a stream, or the error that ends it.
pub type Sender<T> = mpsc::Sender<Result<T, Status>>;

impl OperatorApi {
    /// Sends the run's view now and after each change, until it is over. Ends with the leader's address when this node
    /// no longer leads: what a follower shows is old.
    pub(super) async fn follow(&self, who: &Actor, id: &RunId, sender: Sender<WatchReply>) {
        let mut applied = self.log.applied();
        let mut changes = self.sessions.changes();
        let mut leadership = self.log.leadership();
        let mut shown = None;
        let mut last = None;
        loop {
            applied.mark_unchanged();
            let heard = *changes.borrow_and_update();
            let leading = leadership.borrow_and_update().clone();
            if !leading.is_self {
                let address = leading.leader.as_ref().map(|node| node.address.as_str());
                let _ = sender.send(Err(not_leader(address))).await;
                return;
            }
            if let Err(status) = self.allow_run(who, Call::See, id) {
                let _ = sender.send(Err(status)).await;
                return;
            }
            let begun = Instant::now();
            // Entries of other groups do not change this view.
            let now = (self.log.with(|replica| replica.changed(&id.group)), heard);
            if shown != Some(now) {
                let made = aside::in_turn(|| self.run_that_fits(who, id, None).map(|view| news(view, &mut last))).await;
                let made = match made {
                    Ok(made) => made,
                    Err(status) => {
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
                // The time that is left of a lease changes without an entry.
                shown = (!made.counts_down).then_some(now);
                if let Some(document) = made.document
                    && sender.send(Ok(WatchReply { document })).await.is_err()
                {
                    return;
                }
                if made.over {
                    return;
                }
            }
            let took = begun.elapsed();
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                changed = changes.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                () = sender.closed() => return,
            }
            // This limits how often a busy run is shown. Changes in between are in the next view.
            tokio::time::sleep(WATCH_EVERY.max(took * REST)).await;
        }
    }

    /// The parts of a task's file, from its host.
    pub(super) fn task_file(
        &self,
        host: &HostName,
        request: ReadTaskFileRequest,
    ) -> Result<mpsc::Receiver<FilePart>, Fault> {
        let ReadTaskFileRequest { run, step, host: on, attempt, name } = request;
        self.sessions.read_file(host, TaskId { run, step, host: on, attempt }, &name)
    }
}

/// What a watcher has not seen yet.
struct News {
    /// `None` if it would be the same as the last document.
    document: Option<Bytes>,
    over: bool,
    counts_down: bool,
}

/// `last` is a digest of the last document that was sent.
fn news(mut view: RunView, last: &mut Option<u64>) -> News {
    let over = view.summary.over;
    let counts_down = view.steps.iter().any(|step| !step.holders.is_empty());
    // `now` changes all the time, and is no reason to send a document.
    let now = std::mem::take(&mut view.now);
    let mut hasher = DefaultHasher::new();
    json(&view).hash(&mut hasher);
    let is_new = last.replace(hasher.finish()) != Some(hasher.finish());
    view.now = now;
    News { document: is_new.then(|| json(&view)), over, counts_down }
}

/// Hands a file on, part by part.
pub(super) async fn forward(mut parts: mpsc::Receiver<FilePart>, sender: Sender<FileChunk>) {
    loop {
        let chunk = match parts.recv().await {
            Some(Ok((content, last))) => {
                if sender.send(Ok(FileChunk { content })).await.is_err() || last {
                    return;
                }
                continue;
            }
            Some(Err(fault)) => Err(to_status(&fault)),
            None => Err(Status::unavailable("the host went off the line in the middle of the file")),
        };
        let _ = sender.send(chunk).await;
        return;
    }
}
