//! Detects a session that ignores a fast shutdown, for example while `dblink` connects to a hung server. PostgreSQL would
//! wait for it without a limit, and meanwhile refuse all clients.

use std::time::Duration;

use baton_agent_host::system::processes::ProcessInfo;
use tokio::time::Instant;

use crate::{pg::server::init_forks::find_databases_with_init_fork, postmaster::LocalPgServer};

/// The remaining sessions count as stuck if none has ended for this long.
const SESSION_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SessionExitTracker {
    remaining: usize,
    last_exit: Instant,
}

impl SessionExitTracker {
    pub(super) fn new(now: Instant) -> Self {
        Self { remaining: usize::MAX, last_exit: now }
    }

    /// Describes a session that is stuck.
    pub(super) fn find_stuck(&mut self, processes: &[ProcessInfo], now: Instant) -> Option<String> {
        let titles = processes.iter().map(|process| (process.pid, process.arguments.join(" ")));
        let sessions = Vec::from_iter(titles.filter(|(_, title)| is_session(title)));
        // A client that is being refused has a process too, so the number can also rise.
        if sessions.len() < self.remaining {
            *self = Self { remaining: sessions.len(), last_exit: now };
        }

        let (pid, title) = sessions.first().filter(|_| self.remaining > 0)?;
        let is_stuck = now.duration_since(self.last_exit) >= SESSION_EXIT_TIMEOUT;
        is_stuck.then(|| format!("process {pid} ({}) did not end within {SESSION_EXIT_TIMEOUT:?}", title.trim()))
    }
}

/// A server that shuts down admits no login. If its files cannot be searched, assumes that it has such a table.
pub(super) async fn has_unlogged_tables(server: &LocalPgServer, io_timeout: Duration) -> bool {
    !find_databases_with_init_fork(server, io_timeout).await.is_ok_and(|databases| databases.is_empty())
}

/// A client's title has its address, as `[local]` or `HOST(PORT)`.
fn is_session(title: &str) -> bool {
    let has_port = |word: &str| {
        word.strip_suffix(')')
            .and_then(|word| word.rsplit_once('('))
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    let mut words = title.split_whitespace();
    !title.contains("walsender") && words.any(|word| word == "[local]" || has_port(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_client_backends_count_as_sessions() {
        for (title, expected) in [
            ("postgres: 15/main: app shop 10.0.0.5(40112) SELECT", true),
            ("postgres: app shop [local] idle", true),
            ("postgres: 15/main: walsender repl 10.0.0.2(40112) streaming 0/3000000", false),
            ("postgres: 15/main: checkpointer", false),
            ("/usr/lib/postgresql/15/bin/postgres -D /srv/data", false),
        ] {
            assert_eq!(is_session(title), expected, "{title}");
        }
    }
}
