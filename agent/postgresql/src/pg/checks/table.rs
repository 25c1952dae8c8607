//! Every check of a running PostgreSQL server, with its effects. The manual's list is generated from this table.

use super::{
    Check,
    CheckMethod::{Find, Read},
    Effect::{ArchiveFails, CommitsFail, ForbidStop, PartialOutage, RankLower, RefusePromotion, Warn},
    facts,
};
use crate::pg::replica::durable_log::describe_failed_note;
use crate::pg::server::{
    archive::describe_archive_failure,
    missing_socket::MissingSocket,
    obstacles::{
        describe_frozen_disk, describe_full_disk, describe_full_slots, describe_missing_wal_senders,
        describe_read_only_primary, describe_read_only_standby, describe_short_disk, describe_wraparound,
    },
    settings::{describe_agent_lockout, read_start_error},
    tablespaces::{describe_full_tablespace, find_lost_tablespaces},
};

/// Of several findings with the same effect, status shows the first. The last checks are left out if time runs short.
pub(in crate::pg) const CHECKS: &[Check] = &[
    Check {
        subject: "subscriptions that do not wait for the standbys",
        on_primary: Some(RefusePromotion),
        on_standby: None,
        in_steps: false,
        method: Read(|on, vitals| Box::pin(facts::read_subscriptions(on, vitals))),
    },
    Check {
        subject: "missing tablespaces",
        on_primary: Some(PartialOutage),
        on_standby: Some(RefusePromotion),
        in_steps: false,
        method: Find(|on| {
            Box::pin(async move { Ok(find_lost_tablespaces(on.server, true, None, on.context).await?.permanent) })
        }),
    },
    Check {
        subject: "errors that prevent a reload",
        on_primary: Some(Warn),
        on_standby: Some(RefusePromotion),
        in_steps: true,
        method: Read(|on, _| Box::pin(facts::read_reload_error(on))),
    },
    Check {
        subject: "default_transaction_read_only of the databases",
        on_primary: Some(CommitsFail),
        on_standby: None,
        in_steps: false,
        method: Find(|on| Box::pin(describe_read_only_primary(on.session))),
    },
    Check {
        subject: "default_transaction_read_only of the server",
        on_primary: None,
        on_standby: Some(RefusePromotion),
        in_steps: false,
        method: Find(|on| Box::pin(describe_read_only_standby(on.session))),
    },
    Check {
        subject: "transaction ID wraparound",
        on_primary: Some(CommitsFail),
        on_standby: None,
        in_steps: false,
        method: Find(|on| Box::pin(describe_wraparound(on.session))),
    },
    Check {
        subject: "full data and WAL disks",
        on_primary: Some(CommitsFail),
        on_standby: None,
        in_steps: false,
        method: Find(|on| Box::pin(describe_full_disk(on.server, on.context))),
    },
    Check {
        subject: "disk space for a promotion",
        on_primary: None,
        on_standby: Some(RefusePromotion),
        in_steps: false,
        method: Find(|on| Box::pin(describe_short_disk(on.server, on.context))),
    },
    Check {
        subject: "frozen disks",
        on_primary: None,
        on_standby: Some(RefusePromotion),
        in_steps: false,
        method: Find(|on| Box::pin(describe_frozen_disk(on.server))),
    },
    Check {
        subject: "free connection slots",
        on_primary: Some(CommitsFail),
        on_standby: Some(RankLower),
        in_steps: false,
        method: Find(|on| Box::pin(describe_full_slots(on.session))),
    },
    Check {
        subject: "wal_level and max_wal_senders",
        on_primary: None,
        on_standby: Some(RankLower),
        in_steps: false,
        method: Find(|on| Box::pin(describe_missing_wal_senders(on.session))),
    },
    Check {
        subject: "the agent's rule in pg_hba.conf",
        on_primary: Some(Warn),
        on_standby: Some(RefusePromotion),
        in_steps: false,
        method: Find(|on| Box::pin(describe_agent_lockout(on.session))),
    },
    Check {
        subject: "the agent's note of the received WAL",
        on_primary: None,
        on_standby: Some(Warn),
        in_steps: false,
        method: Find(|on| Box::pin(async move { Ok(describe_failed_note(on.server)) })),
    },
    Check {
        subject: "errors that prevent a start",
        on_primary: Some(ForbidStop),
        on_standby: Some(ForbidStop),
        in_steps: false,
        method: Find(|on| Box::pin(read_start_error(on.server, on.status, on.session, on.context))),
    },
    Check {
        subject: "queries that block WAL replay",
        on_primary: None,
        on_standby: Some(RankLower),
        in_steps: true,
        method: Read(|on, _| Box::pin(facts::read_replay_conflict(on))),
    },
    Check {
        subject: "settings that are too low for WAL replay",
        on_primary: None,
        on_standby: Some(RefusePromotion),
        in_steps: false,
        method: Read(|on, vitals| Box::pin(facts::read_low_setting(on, vitals))),
    },
    Check {
        subject: "crash recoveries",
        on_primary: Some(Warn),
        on_standby: None,
        in_steps: false,
        method: Read(|on, _| Box::pin(facts::read_crash_history(on))),
    },
    Check {
        subject: "synchronous_commit of roles and databases",
        on_primary: Some(Warn),
        on_standby: None,
        in_steps: false,
        method: Read(|on, _| Box::pin(facts::read_asynchronous_override(on))),
    },
    Check {
        subject: "WAL archiving",
        on_primary: Some(ArchiveFails),
        on_standby: None,
        in_steps: true,
        method: Find(|on| Box::pin(describe_archive_failure(on.session))),
    },
    Check {
        subject: "full tablespaces",
        on_primary: Some(PartialOutage),
        on_standby: None,
        in_steps: false,
        method: Find(|on| Box::pin(async move { Ok(describe_full_tablespace(on.server, on.context).await) })),
    },
    Check {
        subject: "the Unix socket",
        on_primary: Some(PartialOutage),
        on_standby: None,
        in_steps: false,
        method: Find(|on| {
            Box::pin(async move {
                Ok(MissingSocket::find(on.server, on.status, on.context).await.map(|missing| missing.to_string()))
            })
        }),
    },
    Check {
        subject: "settings that differ or await a restart, and replaced binaries",
        on_primary: Some(Warn),
        on_standby: Some(Warn),
        in_steps: true,
        method: Read(|on, _| Box::pin(facts::read_compared_settings(on))),
    },
    Check {
        subject: "the clients' rules in pg_hba.conf",
        on_primary: Some(Warn),
        on_standby: Some(Warn),
        in_steps: true,
        method: Read(|on, _| Box::pin(facts::read_compared_rules(on))),
    },
    Check {
        subject: "listen_addresses",
        on_primary: Some(Warn),
        on_standby: Some(RankLower),
        in_steps: false,
        method: Read(|on, _| Box::pin(facts::read_listeners(on))),
    },
    Check {
        subject: "each database's locale, collations, libraries and temporary tablespaces",
        on_primary: Some(Warn),
        on_standby: Some(RankLower),
        in_steps: false,
        method: Read(|on, _| Box::pin(facts::read_database_problems(on))),
    },
];
