//! Timeouts of the crash matrix. Test results do not depend on their values: they only limit waits that would otherwise
//! never end.

use std::time::Duration;

/// Timeout for a run with all its injected faults, on a loaded machine.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for a fault-free run that prepares the environment for the run under test.
pub const SETUP_RUN_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for the environment to stabilize after a run: replicas caught up and services healthy.
pub const STABILIZE_TIMEOUT: Duration = Duration::from_secs(90);
/// If the test environment stays in the same unexpected state for this long, the test stops waiting for it to recover.
/// This is longer than a Slony daemon needs to reconnect to its server.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for short waits: a response, a leader election, agents connecting.
pub const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a killed database server stays down if the run neither halts nor progresses. This is part of the injected
/// fault, not a timeout. It is long enough for every query to find the server down.
pub const DATABASE_DOWNTIME: Duration = Duration::from_millis(1200);
/// Coordinator settings that elect a new leader in about half a second instead of nearly one.
pub const FAST_ELECTION_CONFIG: &str = "[raft]\nheartbeat_ms = 50\nelection_min_ms = 200\nelection_max_ms = 300\n\n\
                        [delivery]\nunreachable_after_ms = 5000\n";
