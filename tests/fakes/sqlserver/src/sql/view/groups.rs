//! Simulates the SQL Server system views that show the configuration of availability groups and their cluster. Every
//! instance that hosts a replica of an availability group lists all of that group's replicas.

use super::{GUID, SYSNAME, nvarchar};
use crate::interface::{SqlType, SqlValue};
use crate::sql::reader::SqlQueryContext;
use crate::sql::rows::{SqlResultSet, nullable, text};
use crate::world::SqlError;
use crate::world::group::{AvailabilityGroup, AvailabilityGroupClusterType, AvailabilityReplica};
use crate::world::server::ServerPermission;

/// Returns the availability groups that have a replica on this instance. The list is empty if the login lacks
/// permission to see them.
fn visible_groups<'a>(reader: &'a SqlQueryContext<'_>) -> Vec<(&'a AvailabilityGroup, &'a AvailabilityReplica)> {
    if !reader.has_permission(ServerPermission::ViewAnyDefinition)
        && !reader.has_permission(ServerPermission::AlterAnyAvailabilityGroup)
    {
        return Vec::new();
    }
    reader.world.groups.values().filter_map(|group| Some((group, group.replicas.get(reader.instance)?))).collect()
}

pub fn groups(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("group_id", GUID),
        ("name", SYSNAME),
        ("resource_id", nvarchar(40)),
        ("resource_group_id", nvarchar(40)),
        ("failure_condition_level", SqlType::Int),
        ("health_check_timeout", SqlType::Int),
        ("automated_backup_preference", SqlType::TinyInt),
        ("automated_backup_preference_desc", nvarchar(60)),
        ("version", SqlType::SmallInt),
        ("basic_features", SqlType::Bit),
        ("dtc_support", SqlType::Bit),
        ("db_failover", SqlType::Bit),
        ("is_distributed", SqlType::Bit),
        ("cluster_type", SqlType::TinyInt),
        ("cluster_type_desc", nvarchar(60)),
        ("required_synchronized_secondaries_to_commit", SqlType::Int),
        ("sequence_number", SqlType::BigInt),
        ("is_contained", SqlType::Bit),
    ]);
    for (group, replica) in visible_groups(reader) {
        let config = &replica.known;
        let preference = ["PRIMARY", "SECONDARY_ONLY", "SECONDARY", "NONE"];
        let resource = match group.cluster {
            AvailabilityGroupClusterType::Wsfc => text(crate::sql::value::format_guid(&group.id).to_lowercase()),
            AvailabilityGroupClusterType::External | AvailabilityGroupClusterType::None => SqlValue::Null,
        };
        rows.push(vec![
            SqlValue::Guid(group.id),
            text(&group.name),
            resource.clone(),
            resource,
            SqlValue::Int(config.failure_condition_level),
            SqlValue::Int(config.health_check_timeout_ms),
            SqlValue::TinyInt(config.backup_preference),
            text(preference[usize::from(config.backup_preference.min(3))]),
            SqlValue::SmallInt(1),
            SqlValue::Bit(false),
            SqlValue::Bit(false),
            SqlValue::Bit(config.database_failover),
            SqlValue::Bit(false),
            SqlValue::TinyInt(group.cluster.code()),
            text(group.cluster.sql_name()),
            SqlValue::Int(config.required_synchronized),
            SqlValue::BigInt(i64::try_from(config.sequence).unwrap_or(i64::MAX)),
            SqlValue::Bit(false),
        ]);
    }
    Ok(rows)
}

pub fn replicas(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("replica_id", GUID),
        ("group_id", GUID),
        ("replica_metadata_id", SqlType::Int),
        ("replica_server_name", nvarchar(256)),
        ("owner_sid", SqlType::VarBinary { length: 85 }),
        ("endpoint_url", nvarchar(128)),
        ("availability_mode", SqlType::TinyInt),
        ("availability_mode_desc", nvarchar(60)),
        ("failover_mode", SqlType::TinyInt),
        ("failover_mode_desc", nvarchar(60)),
        ("session_timeout", SqlType::Int),
        ("primary_role_allow_connections", SqlType::TinyInt),
        ("primary_role_allow_connections_desc", nvarchar(60)),
        ("secondary_role_allow_connections", SqlType::TinyInt),
        ("secondary_role_allow_connections_desc", nvarchar(60)),
        ("create_date", SqlType::DateTime),
        ("modify_date", SqlType::DateTime),
        ("backup_priority", SqlType::Int),
        ("read_only_routing_url", nvarchar(256)),
        ("seeding_mode", SqlType::TinyInt),
        ("seeding_mode_desc", nvarchar(60)),
        ("read_write_routing_url", nvarchar(256)),
    ]);
    for (group, replica) in visible_groups(reader) {
        for (name, member) in &replica.known.members {
            let allow = ["NO", "READ_ONLY", "ALL"];
            let seeding = u8::from(member.seeding_manual);
            rows.push(vec![
                SqlValue::Guid(member.id),
                SqlValue::Guid(group.id),
                SqlValue::Int(member.metadata_id),
                text(name),
                SqlValue::Binary(vec![1]),
                text(&member.endpoint),
                SqlValue::TinyInt(member.availability.code()),
                text(member.availability.sql_name()),
                SqlValue::TinyInt(member.failover.code()),
                text(member.failover.sql_name()),
                SqlValue::Int(member.session_timeout_seconds),
                SqlValue::TinyInt(member.primary_allow),
                text(if member.primary_allow == 3 { "READ_WRITE" } else { "ALL" }),
                SqlValue::TinyInt(member.secondary_allow),
                text(allow[usize::from(member.secondary_allow.min(2))]),
                SqlValue::DateTime(member.created),
                SqlValue::DateTime(member.modified),
                SqlValue::Int(member.backup_priority),
                nullable(member.routing_url.as_deref(), text),
                SqlValue::TinyInt(seeding),
                text(if seeding == 1 { "MANUAL" } else { "AUTOMATIC" }),
                SqlValue::Null,
            ]);
        }
    }
    Ok(rows)
}

pub fn databases(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[("group_id", GUID), ("group_database_id", GUID), ("database_name", SYSNAME)]);
    if !reader.can_view_databases() {
        return Ok(rows);
    }
    for (group, replica) in visible_groups(reader) {
        for (name, id) in &replica.known.databases {
            rows.push(vec![SqlValue::Guid(group.id), SqlValue::Guid(*id), text(name)]);
        }
    }
    Ok(rows)
}

pub fn listeners(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("group_id", GUID),
        ("listener_id", nvarchar(36)),
        ("dns_name", nvarchar(63)),
        ("port", SqlType::Int),
        ("is_conformant", SqlType::Bit),
        ("ip_configuration_string_from_cluster", SqlType::NVarChar { length: 0 }),
    ]);
    for (group, _) in visible_groups(reader) {
        let Some(listener) = &group.listener else { continue };
        let (host, port) = listener.address.rsplit_once(':').unwrap_or((listener.address.as_str(), "1433"));
        rows.push(vec![
            SqlValue::Guid(group.id),
            text(crate::sql::value::format_guid(&group.id)),
            text(&listener.name),
            SqlValue::Int(port.parse().unwrap_or(1433)),
            SqlValue::Bit(true),
            text(format!("('IP Address: {host}')")),
        ]);
    }
    Ok(rows)
}

/// Returns the Windows Server Failover Cluster (WSFC), if there is one and this instance's node has quorum.
fn quorate_cluster<'a>(reader: &'a SqlQueryContext<'_>) -> Option<&'a crate::world::cluster::WsfcCluster> {
    reader.world.cluster.as_ref().filter(|_| reader.world.has_quorum(reader.instance))
}

pub fn cluster(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    reader.require_view_server_state()?;
    let mut rows = SqlResultSet::of(&[
        ("cluster_name", SYSNAME),
        ("quorum_type", SqlType::TinyInt),
        ("quorum_type_desc", SqlType::VarChar { length: 50 }),
        ("quorum_state", SqlType::TinyInt),
        ("quorum_state_desc", SqlType::VarChar { length: 50 }),
    ]);
    if let Some(cluster) = quorate_cluster(reader) {
        let witness = cluster.members.iter().any(|member| member.witness);
        rows.push(vec![
            text(&cluster.name),
            SqlValue::TinyInt(if witness { 2 } else { 0 }),
            text(if witness { "NODE_AND_FILE_SHARE_MAJORITY" } else { "NODE_MAJORITY" }),
            SqlValue::TinyInt(if cluster.forced { 2 } else { 1 }),
            text(if cluster.forced { "FORCED_QUORUM" } else { "NORMAL_QUORUM" }),
        ]);
    }
    Ok(rows)
}

pub fn cluster_members(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    reader.require_view_server_state()?;
    let mut rows = SqlResultSet::of(&[
        ("member_name", SYSNAME),
        ("member_type", SqlType::TinyInt),
        ("member_type_desc", nvarchar(50)),
        ("member_state", SqlType::TinyInt),
        ("member_state_desc", nvarchar(60)),
        ("number_of_quorum_votes", SqlType::TinyInt),
    ]);
    for member in quorate_cluster(reader).into_iter().flat_map(|cluster| &cluster.members) {
        rows.push(vec![
            text(&member.name),
            SqlValue::TinyInt(if member.witness { 2 } else { 0 }),
            text(if member.witness { "FILE_SHARE_WITNESS" } else { "CLUSTER_NODE" }),
            SqlValue::TinyInt(u8::from(member.up)),
            text(if member.up { "UP" } else { "DOWN" }),
            SqlValue::TinyInt(member.votes),
        ]);
    }
    Ok(rows)
}
