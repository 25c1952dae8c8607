//! Tracks and terminates a program and all its descendants. They must have exited before a task reports its outcome.
//! Daemons are the exception: a process that has detached from both the program's Unix session and its parent is left
//! running.
//!
//! Signalling the process group is not enough. The `timeout` program, shells with `set -m` and many wrappers start
//! children in a new process group, and `su -c` even starts a new session.

use std::{collections::BTreeSet, io, sync::mpsc, time::Duration};

use rustix::process::{Pid, Signal};
use tokio::{process::Child, time::Instant};

use super::{KILL_GRACE_PERIOD, orphans};
use crate::{
    action::ActionContext,
    system::processes::{ProcessExitWaiter, ProcessTree},
};

/// How long killed processes may take to disappear. Any longer means that a process is hung in the kernel or that the
/// agent may not kill it.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for surviving processes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A program and its descendant processes. They are all killed on drop, unless [`ProgramProcessSession::mark_reaped`] was
/// called.
pub struct ProgramProcessSession {
    leader: Pid,
    tree: ProcessTree,
    /// Set once the program has been reaped. Its pid may then belong to another session, so it is no longer signalled.
    reaped: bool,
    /// Keeps alive the thread that started the program, because the kernel kills the program when that thread exits.
    _thread: Option<mpsc::Sender<()>>,
}

impl ProgramProcessSession {
    /// Starts tracking a program that was just spawned in its own session.
    pub fn of(program: &Child, thread: Option<mpsc::Sender<()>>) -> io::Result<Self> {
        let leader = program.id().and_then(|id| Pid::from_raw(id as i32)).expect("the child has not been reaped yet");
        Ok(Self { leader, tree: ProcessTree::new(leader), reaped: false, _thread: thread })
    }

    /// Starts tracking a program, and records its session on disk so that a restarted agent can kill it.
    pub fn recorded(program: &Child, context: &ActionContext) -> io::Result<Self> {
        let session = Self::of(program, None)?;
        orphans::record_session(context, session.leader);
        Ok(session)
    }

    /// Marks the program as reaped. Any remaining processes are daemons and keep running.
    pub fn mark_reaped(&mut self) {
        self.reaped = true;
    }

    /// Sends TERM to all processes, then KILL to those left after [`KILL_GRACE_PERIOD`]. Returns the pids that survive. The program
    /// must not have been reaped.
    pub async fn terminate(&mut self) -> Vec<i32> {
        // Record the descendants before sending the first signal. A process cannot be traced back to the program once
        // its parent has exited.
        self.tree.live_pids();
        self.tree.signal(Signal::TERM);
        let grace = Instant::now() + KILL_GRACE_PERIOD;
        // Wait for the session leader first, because the other processes usually exit with it.
        let _ = tokio::time::timeout_at(grace, ProcessExitWaiter::of(self.leader).wait()).await;
        while !self.tree.live_pids().is_empty() && Instant::now() < grace {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let killed = Instant::now() + KILL_TIMEOUT;
        loop {
            let left = self.tree.live_pids();
            if left.is_empty() || Instant::now() >= killed {
                return left;
            }
            self.tree.signal(Signal::KILL);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for ProgramProcessSession {
    fn drop(&mut self) {
        if self.reaped {
            return;
        }
        // Kill and rescan until a scan finds no new process. A killed process cannot fork, so none can be missed after
        // that.
        let mut killed = BTreeSet::new();
        loop {
            let before = killed.len();
            killed.extend(self.tree.live_pids());
            if killed.len() == before {
                return;
            }
            self.tree.signal(Signal::KILL);
        }
    }
}
