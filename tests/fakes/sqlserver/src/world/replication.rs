//! Simulates transaction log replication from a primary to its secondaries, including their connection state,
//! synchronization state and failover readiness.
//!
//! A secondary database is SYNCHRONIZED only if it has every acknowledged transaction. A primary knows only what each
//! secondary last reported.

use super::database::{DataMovementSuspendReason, DataMovementSuspension, DatabaseState, DatabaseSynchronizationState};
use super::group::{
    AvailabilityGroupClusterType, ReplicaAvailabilityMode, ReplicaOperationalState, ReplicaRole,
    ReplicaToReplicaConnection, SecondaryReplicationProgress,
};
use super::lsn::Lsn;
use super::{NetworkLinkState, ProcessStates, SimulationState};

impl SimulationState {
    /// Updates the sessions between primaries and secondaries. A session may connect, stall, time out or disconnect.
    pub(super) fn update_replica_sessions(&mut self, group: &str, now: i64, alive: &ProcessStates) {
        let Some(found) = self.groups.get(group) else { return };
        let instances: Vec<String> = found.replicas.keys().cloned().collect();
        for instance in &instances {
            let Some(replica) = self.replica(instance, group) else { continue };
            match replica.role {
                _ if !self.is_running(alive, instance) => {}
                ReplicaRole::Secondary => self.follow(group, instance, &instances, now, alive),
                // A primary that was taken offline still reports the role PRIMARY, but no secondary replicates from it.
                ReplicaRole::Primary if replica.taken_offline => {
                    if let Some(replica) = self.replica_mut(instance, group) {
                        replica.sessions.clear();
                        replica.reports.clear();
                    }
                }
                ReplicaRole::Primary => {
                    for other in &instances {
                        if other != instance {
                            self.maintain_session(group, instance, other, now, alive);
                        }
                    }
                }
                ReplicaRole::Resolving => {
                    if let Some(replica) = self.replica_mut(instance, group) {
                        replica.sessions.clear();
                    }
                    self.stop_group_movement(instance, group);
                }
            }
        }
    }

    /// Connects a secondary to the primary that it should follow.
    fn follow(&mut self, group: &str, instance: &str, instances: &[String], now: i64, alive: &ProcessStates) {
        let best = instances
            .iter()
            .filter(|other| *other != instance && self.link_state(alive, instance, other) == NetworkLinkState::Open)
            .filter_map(|other| self.replica(other, group).map(|replica| (other, replica)))
            .filter(|(_, replica)| {
                replica.is_primary() && !replica.taken_offline && replica.known.members.contains_key(instance)
            })
            .max_by_key(|(_, replica)| replica.known.sequence)
            .map(|(other, _)| other.clone());
        let Some(primary) = best else {
            let last = self.replica(instance, group).and_then(|replica| replica.primary.clone());
            if let Some(last) = last {
                let is_primary = self.replica(&last, group).is_some_and(super::group::AvailabilityReplica::is_primary);
                let path = if is_primary { self.link_state(alive, instance, &last) } else { NetworkLinkState::Closed };
                self.expire_session(group, instance, &last, path, now);
            }
            return;
        };
        let Some(replica) = self.replica_mut(instance, group) else { return };
        replica.primary = Some(primary.clone());
        replica.sessions.retain(|other, _| *other == primary);
        let connected_session = ReplicaToReplicaConnection { connected: true, silent_since: None, error: None };
        let is_new = replica.sessions.insert(primary.clone(), connected_session).is_none_or(|before| !before.connected);
        if is_new {
            self.stop_group_movement(instance, group);
        }
        self.apply_pending_suspend(group, &primary, instance);
    }

    /// Maintains a primary's session with one of its secondaries.
    fn maintain_session(&mut self, group: &str, primary: &str, other: &str, now: i64, alive: &ProcessStates) {
        let path = match self.replica(other, group).map(|replica| replica.role) {
            // Only a replica in the SECONDARY role can receive transaction log from the primary. If `other` has any
            // other role, treat the link to it as closed. An unresponsive link still counts as unresponsive.
            Some(ReplicaRole::Secondary) => self.link_state(alive, primary, other),
            _ if self.link_state(alive, primary, other) == NetworkLinkState::Unresponsive => {
                NetworkLinkState::Unresponsive
            }
            _ => NetworkLinkState::Closed,
        };
        let follows = self.replica(other, group).and_then(|replica| replica.primary.clone());
        if path == NetworkLinkState::Open && follows.as_deref().is_none_or(|name| name == primary) {
            if let Some(replica) = self.replica_mut(primary, group) {
                replica.sessions.insert(
                    other.to_owned(),
                    ReplicaToReplicaConnection { connected: true, silent_since: None, error: None },
                );
            }
        } else {
            self.expire_session(
                group,
                primary,
                other,
                if path == NetworkLinkState::Open { NetworkLinkState::Closed } else { path },
                now,
            );
        }
    }

    /// Disconnects the session between two replicas when `other` is unreachable. If `other` is merely unresponsive, the
    /// session stays connected until the session timeout has passed.
    fn expire_session(&mut self, group: &str, instance: &str, other: &str, path: NetworkLinkState, now: i64) {
        let Some(replica) = self.replica_mut(instance, group) else { return };
        let timeout_ms =
            replica.known.members.get(other).map_or(10_000, |entry| i64::from(entry.session_timeout_seconds) * 1000);
        let session = replica.sessions.entry(other.to_owned()).or_insert(ReplicaToReplicaConnection {
            connected: false,
            silent_since: None,
            error: None,
        });
        if session.connected {
            let since = *session.silent_since.get_or_insert(now);
            if path == NetworkLinkState::Unresponsive && now - since < timeout_ms {
                return;
            }
        }
        let (number, reason) = if path == NetworkLinkState::Unresponsive {
            (
                35201,
                "A connection timeout has occurred while attempting to establish a connection to availability replica",
            )
        } else {
            (35206, "A connection timeout has occurred on a previously established connection to availability replica")
        };
        session.connected = false;
        session.silent_since = None;
        session.error.get_or_insert((number, format!("{reason} '{other}'."), now));
        let is_primary = replica.is_primary();
        if is_primary {
            for ((instance, _), report) in &mut replica.reports {
                if instance == other {
                    report.movement = DatabaseSynchronizationState::NotSynchronizing;
                }
            }
            replica.known.ready.retain(|(instance, _)| instance != other);
        } else {
            self.stop_group_movement(instance, group);
        }
    }

    /// Suspends a secondary's databases when it learns of a forced failover.
    fn apply_pending_suspend(&mut self, group: &str, primary: &str, instance: &str) {
        let Some(primary_replica) = self.replica(primary, group) else { return };
        let to_suspend: Vec<String> = primary_replica
            .known
            .pending_suspend
            .iter()
            .filter(|(other, _)| other == instance)
            .map(|(_, database)| database.clone())
            .collect();
        for database in to_suspend {
            if let Some(copy) = self.copy_mut(instance, group, &database) {
                copy.suspend(DataMovementSuspension { reason: DataMovementSuspendReason::Partner, by_primary: false });
            }
            if let Some(primary_replica) = self.replica_mut(primary, group) {
                primary_replica.known.pending_suspend.remove(&(instance.to_owned(), database));
            }
        }
    }

    pub(super) fn stop_group_movement(&mut self, instance: &str, group: &str) {
        if let Some(server) = self.servers.get_mut(instance) {
            for hadr in server.databases.values_mut().filter_map(|database| database.hadr.as_mut()) {
                if hadr.group == group {
                    hadr.movement = DatabaseSynchronizationState::NotSynchronizing;
                }
            }
        }
    }

    pub(super) fn stop_movement(&mut self, instance: &str) {
        if let Some(server) = self.servers.get_mut(instance) {
            for hadr in server.databases.values_mut().filter_map(|database| database.hadr.as_mut()) {
                hadr.movement = DatabaseSynchronizationState::NotSynchronizing;
            }
        }
    }

    /// Whether the replicas `primary` and `other` both use synchronous-commit mode, according to the primary's
    /// configuration.
    pub fn synchronous_pair(&self, group: &str, primary: &str, other: &str) -> bool {
        self.replica(primary, group).is_some_and(|replica| {
            [primary, other].iter().all(|name| {
                replica
                    .known
                    .members
                    .get(*name)
                    .is_some_and(|member| member.availability == ReplicaAvailabilityMode::Synchronous)
            })
        })
    }

    pub(super) fn replicate(&mut self, group: &str, elapsed: i64, alive: &ProcessStates) {
        let Some(found) = self.groups.get(group) else { return };
        let primaries: Vec<String> = found
            .replicas
            .iter()
            .filter(|(name, replica)| replica.is_primary() && !replica.taken_offline && self.is_running(alive, name))
            .map(|(name, _)| name.clone())
            .collect();
        for primary in primaries {
            let Some(primary_replica) = self.replica(&primary, group) else { continue };
            let databases: Vec<String> = primary_replica.known.databases.keys().cloned().collect();
            let members: Vec<String> =
                primary_replica.known.members.keys().filter(|name| **name != primary).cloned().collect();
            for member in members {
                let outbound = self
                    .replica(&primary, group)
                    .and_then(|primary_replica| primary_replica.sessions.get(&member))
                    .cloned();
                let inbound = self.replica(&member, group).and_then(|replica| replica.sessions.get(&primary)).cloned();
                let open =
                    [outbound, inbound].iter().all(|session| session.as_ref().is_some_and(|entry| entry.connected))
                        && self.link_state(alive, &primary, &member) == NetworkLinkState::Open;
                for database in &databases {
                    if open {
                        self.send_log(group, &primary, &member, database, elapsed);
                        self.report(group, &primary, &member, database);
                    }
                    self.downgrade_async_secondary(group, &primary, &member, database);
                    self.update_failover_readiness(group, &primary, &member, database);
                }
            }
            self.update_primary_readiness(group, &primary, &databases);
        }
    }

    fn send_log(&mut self, group: &str, primary: &str, member: &str, name: &str, elapsed: i64) {
        let now = self.clock;
        let Some(source) = self.copy(primary, group, name) else { return };
        if !source.is_online() {
            return;
        }
        let (family, fork, source_end) = (source.family, source.fork, source.end);
        let synchronous = self.synchronous_pair(group, primary, member);
        let send_limit = self.send_limit.get(member).copied();
        let redo_limit = self.redo_limit.get(member).copied();
        let SimulationState { logs, servers, options, .. } = self;
        let Some(log) = logs.get(&family) else { return };
        let Some(copy) = servers.get_mut(member).and_then(|server| server.databases.get_mut(&name.to_lowercase()))
        else {
            return;
        };
        if copy.family != family || !copy.is_online() {
            return;
        }
        let (own_fork, end) = (copy.fork, copy.end);
        let Some(hadr) = copy.hadr.as_mut().filter(|hadr| hadr.group == group && hadr.suspended.is_none()) else {
            return;
        };
        // If the primary has moved to another recovery fork since this copy last replicated, the copy stops receiving
        // log and must reconnect.
        if hadr.movement.is_receiving_log() && own_fork != fork {
            hadr.movement = DatabaseSynchronizationState::NotSynchronizing;
        }
        match hadr.movement {
            DatabaseSynchronizationState::NotSynchronizing => {
                hadr.movement = DatabaseSynchronizationState::Connecting { until: now + options.connect_ms }
            }
            DatabaseSynchronizationState::Connecting { until }
            | DatabaseSynchronizationState::Initializing { until }
                if now >= until =>
            {
                let common = log.last_common_lsn(own_fork, end, fork);
                if common < end {
                    hadr.movement =
                        DatabaseSynchronizationState::Reverting { until: now + options.revert_ms, to: common };
                } else {
                    copy.fork = fork;
                    hadr.movement = DatabaseSynchronizationState::Synchronizing { since: now };
                }
            }
            DatabaseSynchronizationState::Reverting { until, to } if now >= until => {
                let to = to.min(log.last_common_lsn(own_fork, end, fork));
                copy.end = to;
                copy.redone = copy.redone.min(to);
                copy.fork = fork;
                hadr.recovery = to;
                hadr.movement = DatabaseSynchronizationState::Synchronizing { since: now };
            }
            _ => {}
        }
        if !hadr.movement.is_receiving_log() {
            return;
        }
        let target_lsn = if synchronous {
            source_end
        } else {
            log.committed_by(fork, source_end, now - options.asynchronous_lag_ms).max(copy.end)
        };
        let sent = advance_rate_limited(log, fork, copy.end, target_lsn, send_limit, &mut copy.owed, elapsed);
        if sent > copy.end {
            copy.end = sent;
            hadr.times.sent = now;
            hadr.times.received = now;
            hadr.times.hardened = now;
        }
        let redo = log.committed_by(fork, copy.end, now - options.redo_lag_ms).max(copy.redone).min(copy.end);
        let redone = advance_rate_limited(log, fork, copy.redone, redo, redo_limit, &mut copy.redo_owed, elapsed);
        if redone > copy.redone {
            copy.redone = redone;
            hadr.times.redone = now;
        }
        hadr.movement = match hadr.movement {
            DatabaseSynchronizationState::Synchronizing { since }
                if synchronous && copy.end == source_end && now - since >= options.synchronize_ms =>
            {
                DatabaseSynchronizationState::Synchronized
            }
            DatabaseSynchronizationState::Synchronized if !synchronous => {
                DatabaseSynchronizationState::Synchronizing { since: now }
            }
            other => other,
        };
    }

    fn report(&mut self, group: &str, primary: &str, member: &str, name: &str) {
        let source = self.copy(primary, group, name).map(|source| (source.fork, source.end));
        let key = (member.to_owned(), name.to_owned());
        let new_report = self.copy(member, group, name).and_then(|copy| {
            let hadr = copy.hadr.as_ref()?;
            let log = self.log_of(copy);
            let unsent_kb = source.map_or(0, |(_, end)| end.kilobytes_since(copy.end));
            Some(SecondaryReplicationProgress {
                movement: hadr.movement,
                suspended: hadr.suspended,
                state: copy.state,
                fork: copy.fork,
                end: copy.end,
                redone: copy.redone,
                recovery: hadr.recovery,
                times: hadr.times,
                last_commit: log.last_commit(copy.fork, copy.end),
                redo_commit: log.last_commit(copy.fork, copy.redone),
                unsent_kb,
                unredone_kb: copy.end.kilobytes_since(copy.redone),
            })
        });
        let Some(primary_replica) = self.replica_mut(primary, group) else { return };
        match new_report {
            Some(report) => {
                primary_replica.known.joined.insert(key.clone());
                primary_replica.reports.insert(key, report);
            }
            None => {
                primary_replica.known.joined.remove(&key);
                primary_replica.reports.remove(&key);
            }
        }
    }

    /// If a secondary replicates asynchronously, changes the primary's record of its database from SYNCHRONIZED to
    /// SYNCHRONIZING. Commits then stop waiting for that secondary, even if it is unresponsive.
    fn downgrade_async_secondary(&mut self, group: &str, primary: &str, member: &str, name: &str) {
        if self.synchronous_pair(group, primary, member) {
            return;
        }
        let since = self.clock;
        let Some(primary_replica) = self.replica_mut(primary, group) else { return };
        if let Some(report) = primary_replica.reports.get_mut(&(member.to_owned(), name.to_owned()))
            && report.movement == DatabaseSynchronizationState::Synchronized
        {
            report.movement = DatabaseSynchronizationState::Synchronizing { since };
        }
    }

    /// Updates the primary's `is_failover_ready` flag for one secondary database. In a Windows failover cluster, the
    /// flag cannot change while the primary has no quorum.
    fn update_failover_readiness(&mut self, group: &str, primary: &str, member: &str, name: &str) {
        if self.groups.get(group).is_some_and(|group| group.cluster == AvailabilityGroupClusterType::Wsfc)
            && !self.has_quorum(primary)
        {
            return;
        }
        let Some(primary_replica) = self.replica_mut(primary, group) else { return };
        let key = (member.to_owned(), name.to_owned());
        let connected = primary_replica.sessions.get(member).is_some_and(|session| session.connected);
        let synchronized = primary_replica
            .reports
            .get(&key)
            .is_some_and(|report| report.movement == DatabaseSynchronizationState::Synchronized);
        if connected && synchronized {
            primary_replica.known.ready.insert(key);
        } else {
            primary_replica.known.ready.remove(&key);
        }
    }

    fn update_primary_readiness(&mut self, group: &str, primary: &str, databases: &[String]) {
        for name in databases {
            let state = self.copy(primary, group, name).map(|copy| copy.state);
            let Some(primary_replica) = self.replica_mut(primary, group) else { return };
            let synchronous = primary_replica
                .known
                .members
                .get(primary)
                .is_some_and(|member| member.availability == ReplicaAvailabilityMode::Synchronous);
            let key = (primary.to_owned(), name.clone());
            if state.is_some() {
                primary_replica.known.joined.insert(key.clone());
            } else {
                primary_replica.known.joined.remove(&key);
            }
            primary_replica.known.pending_suspend.remove(&key);
            if state == Some(DatabaseState::Online) && synchronous {
                primary_replica.known.ready.insert(key);
            } else {
                primary_replica.known.ready.remove(&key);
            }
        }
    }

    /// Whether a commit would block, either on an unresponsive replica or because too few replicas are synchronized.
    pub fn commits_would_block(&self, instance: &str, group: &str, name: &str) -> bool {
        let Some(replica) = self.replica(instance, group) else { return false };
        let synchronized = self.synchronized_with(instance, group, name);
        synchronized
            .iter()
            .any(|member| replica.sessions.get(*member).is_some_and(|session| session.silent_since.is_some()))
            || synchronized.len() < usize::try_from(replica.known.required_synchronized).unwrap_or(0)
    }

    /// The secondaries that a commit on `instance` waits for.
    pub fn synchronized_with(&self, instance: &str, group: &str, name: &str) -> Vec<&str> {
        let Some(replica) = self.replica(instance, group) else { return Vec::new() };
        replica
            .reports
            .iter()
            .filter(|((_, database), report)| {
                database.eq_ignore_ascii_case(name) && report.movement == DatabaseSynchronizationState::Synchronized
            })
            .filter(|((member, _), _)| replica.sessions.get(member).is_some_and(|session| session.connected))
            .map(|((member, _), _)| member.as_str())
            .collect()
    }

    /// Whether the replica on `instance` has a settled role: it is PRIMARY or SECONDARY, and its operational state is
    /// ONLINE.
    pub fn is_role_stable(&self, instance: &str, group: &str) -> bool {
        self.replica(instance, group).is_some_and(|replica| {
            replica.role != ReplicaRole::Resolving && replica.operational == ReplicaOperationalState::Online
        })
    }
}

/// Moves from LSN `from` towards `target_lsn` for `elapsed` ms, at no more than `limit` KB per second, and returns the
/// LSN reached. Used both to send and to replay the log. `allowance` carries any unused part of the limit over to the
/// next call.
fn advance_rate_limited(
    log: &super::log::TransactionLog,
    fork: usize,
    from: Lsn,
    target_lsn: Lsn,
    limit: Option<u32>,
    allowance: &mut u64,
    elapsed: i64,
) -> Lsn {
    let Some(limit) = limit else {
        *allowance = 0;
        return target_lsn;
    };
    if target_lsn <= from {
        *allowance = 0;
        return from;
    }
    *allowance += u64::from(limit) * u64::try_from(elapsed).unwrap_or(0);
    let allowed = from.after(*allowance / 500);
    let to = log.last_transaction_boundary(fork, target_lsn.min(allowed)).max(from);
    *allowance -= (to.0 - from.0) * 500;
    to
}
