//! Tracks a program and its descendant processes across Unix sessions.
//!
//! `su -c` and `setsid` start a new session. A process that has left the original session can be traced only while its
//! parents are alive, so all descendants are recorded before the first signal is sent.

use std::{collections::BTreeMap, io};

use rustix::process::{Pid, Signal, kill_process_group};

use super::{
    signal_if,
    table::{self, ProcessStat, stat},
};

/// A session leader and its descendants. The leader must not be reaped while this is in use.
pub struct ProcessTree {
    /// The leader of the session.
    leader: Pid,
    /// Descendants by pid, with their start times, which guard against pid reuse.
    descendants: BTreeMap<i32, u64>,
}

impl ProcessTree {
    pub fn new(leader: Pid) -> Self {
        Self { leader, descendants: BTreeMap::new() }
    }

    /// Records any new descendants of the session leader. Returns the pids of all live descendants and session members.
    /// If the process table cannot be read, returns only the leader's pid.
    pub fn live_pids(&mut self) -> Vec<i32> {
        let Ok(all) = table::all() else { return vec![self.session()] };
        let is_known = |(pid, stat): &&(i32, ProcessStat)| self.descendants.get(pid) == Some(&stat.started_ticks);
        let mut parents: Vec<i32> = all.iter().filter(is_known).map(|(pid, _)| *pid).collect();
        parents.push(self.session());
        while let Some(parent) = parents.pop() {
            for (pid, stat) in all.iter().filter(|(_, stat)| stat.parent == parent) {
                if self.descendants.insert(*pid, stat.started_ticks) != Some(stat.started_ticks) {
                    parents.push(*pid);
                }
            }
        }
        let is_ours = |pid: &i32, stat: &ProcessStat| {
            stat.session == self.session() || self.descendants.get(pid) == Some(&stat.started_ticks)
        };
        let living = all.iter().filter(|(pid, stat)| !stat.has_exited() && is_ours(pid, stat));
        living.map(|(pid, _)| *pid).collect()
    }

    /// Signals the session and every descendant that has left it.
    pub fn signal(&self, signal: Signal) {
        signal_session(self.leader, signal);
        let has_left = |stat: ProcessStat, started_ticks: u64| {
            stat.started_ticks == started_ticks && stat.session != self.session()
        };
        for (pid, started_ticks) in &self.descendants {
            // Ignore errors: the caller scans again, and finds any process that could not be signalled.
            let _ = signal_if(*pid, signal, || stat(*pid).is_some_and(|stat| has_left(stat, *started_ticks)));
        }
    }

    fn session(&self) -> i32 {
        self.leader.as_raw_nonzero().get()
    }
}

/// Signals every process in a Unix session, including those that a shell, `timeout` or a wrapper has moved to another
/// process group.
///
/// The caller must know that the session id cannot have been reused: either the leader has not been reaped, or another
/// process in the session is alive.
pub fn signal_session(leader: Pid, signal: Signal) {
    // Ignore errors. ESRCH only means that the whole process group has already exited.
    let _ = kill_process_group(leader, signal);
    let session = leader.as_raw_nonzero().get();
    let is_other = |pid: &i32| stat(*pid).is_some_and(|stat| stat.session == session && stat.group != session);
    for pid in table::session_pids(session).unwrap_or_default().into_iter().filter(is_other) {
        // Ignore errors: the caller scans again, and finds any process that could not be signalled.
        let _ = signal_if(pid, signal, || is_other(&pid));
    }
}

/// Returns the live processes of a session. See [`signal_session`].
pub fn session(leader: Pid) -> io::Result<Vec<i32>> {
    table::session_pids(leader.as_raw_nonzero().get())
}
