//! Simulated database mirroring cmdlets. They manage the SQL Server mirror of a chat pool's databases. The mirror is at
//! the same site as those databases.

use serde_json::{Value, json};

use super::{CmdletError, check_confirmation, current_sql_instance, find_pool, pipeline_output, pool};
use crate::{
    parameter::{BoundCmdletParameters, CmdletParameterType},
    script::CmdletCall,
    world::{ChatPool, DatabaseMirror, LyncTopologyState},
};

/// The databases of a Persistent Chat pool, as pairs of database type and database name.
const DATABASES: [(&str, &str); 2] = [("PersistentChat", "mgc"), ("PersistentChatCompliance", "mgccomp")];

pub fn install(
    call: &CmdletCall,
    state: &mut LyncTopologyState,
    known: &[(&'static str, CmdletParameterType)],
) -> Result<Value, CmdletError> {
    let bound = BoundCmdletParameters::bind(call, known)?;
    check_confirmation(&bound, call)?;
    bound.required("FileShare", call)?;
    let principal = reachable(state, &instance(&bound, call)?, call)?;
    let database_type =
        if bound.switch("ConfiguredDatabases") { "PersistentChat" } else { bound.required("DatabaseType", call)? };
    let of_pool = |pool: &ChatPool| match () {
        () if pool.primary_sql == principal => pool.primary_mirror.clone(),
        () if pool.backup_sql == principal => pool.backup_mirror.clone(),
        () => None,
    };
    let Some(mirror) = state.pools.iter().find_map(of_pool) else {
        let message = format!("No mirror is defined in the topology for the SQL Server instance \"{principal}\".");
        return Err((message, format!("MirrorNotDefined,{}", call.cmdlet)));
    };
    let mirror = reachable(state, &mirror, call)?;
    if state.mirrors.iter().any(|known| known.principal == principal && known.database_type == database_type)
        && !bound.switch("DropExistingDatabasesOnMirror")
    {
        let message = format!(
            "Database mirroring is already configured on \"{principal}\", and the databases exist on \"{mirror}\"."
        );
        return Err((message, format!("MirrorExists,{}", call.cmdlet)));
    }
    if !bound.switch("WhatIf") {
        state.mirrors.retain(|known| !(known.principal == principal && known.database_type == database_type));
        state.mirrors.push(DatabaseMirror {
            database_type: database_type.to_owned(),
            principal,
            mirror,
            swapped: false,
        });
    }
    Ok(Value::Null)
}

pub fn uninstall(
    call: &CmdletCall,
    state: &mut LyncTopologyState,
    known: &[(&'static str, CmdletParameterType)],
) -> Result<Value, CmdletError> {
    let bound = BoundCmdletParameters::bind(call, known)?;
    check_confirmation(&bound, call)?;
    let principal = reachable(state, &instance(&bound, call)?, call)?;
    let database_type = bound.required("DatabaseType", call)?;
    let is_match = |known: &DatabaseMirror| known.principal == principal && known.database_type == database_type;
    if !state.mirrors.iter().any(is_match) {
        let message = format!("Database mirroring is not configured for {database_type} on \"{principal}\".");
        return Err((message, format!("MirrorNotFound,{}", call.cmdlet)));
    }
    if !bound.switch("WhatIf") {
        state.mirrors.retain(|known| !is_match(known));
    }
    Ok(Value::Null)
}

pub fn fail_over(
    call: &CmdletCall,
    state: &mut LyncTopologyState,
    known: &[(&'static str, CmdletParameterType)],
) -> Result<Value, CmdletError> {
    let bound = BoundCmdletParameters::bind(call, known)?;
    check_confirmation(&bound, call)?;
    let fqdn = find_pool(state, bound.required("PoolFqdn", call)?, call)?.fqdn.clone();
    let database_type = bound.required("DatabaseType", call)?;
    let to_mirror = bound.required("NewPrincipal", call)?.eq_ignore_ascii_case("Mirror");
    let sql = current_sql_instance(pool(state, &fqdn));
    let found = state.mirrors.iter_mut().find(|known| known.principal == sql && known.database_type == database_type);
    let Some(mirror) = found else {
        let message = format!("Database mirroring is not configured for {database_type} on \"{sql}\".");
        return Err((message, format!("MirrorNotFound,{}", call.cmdlet)));
    };
    if !bound.switch("WhatIf") {
        mirror.swapped = to_mirror;
    }
    Ok(Value::Null)
}

/// Returns the mirror state of the pool's current databases. If `wanted` is set, only databases of that type are
/// included.
pub fn states(state: &LyncTopologyState, fqdn: &str, wanted: Option<&str>) -> Value {
    let principal = state.pools.iter().find(|pool| pool.fqdn == fqdn).map(current_sql_instance);
    let of_type = |(database_type, name): &(&str, &str)| {
        let is_match = |known: &&DatabaseMirror| {
            Some(&known.principal) == principal.as_ref() && known.database_type == *database_type
        };
        describe_mirror(state.mirrors.iter().find(is_match), name)
    };
    let is_wanted =
        |(database_type, _): &&(&str, &str)| wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(database_type));
    pipeline_output(DATABASES.iter().filter(is_wanted).map(of_type))
}

fn describe_mirror(mirror: Option<&DatabaseMirror>, database: &str) -> Value {
    let none = "DatabaseInaccessibleOrMirroringNotEnabled";
    let (primary, other) = match mirror {
        Some(mirror) if mirror.swapped => ("Mirror", "Principal"),
        Some(_) => ("Principal", "Mirror"),
        None => (none, none),
    };
    let status = mirror.map(|_| "synchronized");
    json!({
        "DatabaseName": database, "StateOnPrimary": primary, "StateOnMirror": other,
        "MirroringStatusOnPrimary": status, "MirroringStatusOnMirror": status,
    })
}

/// Returns the SQL Server instance that the parameters name. Without an instance name, the default instance is used
/// even if named instances exist.
fn instance(bound: &BoundCmdletParameters<'_>, call: &CmdletCall) -> Result<String, CmdletError> {
    let server = bound.required("SqlServerFqdn", call)?;
    Ok(match bound.text("SqlInstanceName") {
        Some(name) => format!("{server}\\{name}"),
        None => server.to_owned(),
    })
}

fn reachable(state: &LyncTopologyState, instance: &str, call: &CmdletCall) -> Result<String, CmdletError> {
    state.sql_servers.iter().find(|known| known.eq_ignore_ascii_case(instance)).cloned().ok_or_else(|| {
        let message = format!(
            "Cannot connect to the SQL Server instance \"{instance}\". Verify that the instance is running and that you have permission."
        );
        (message, format!("SqlConnection,{}", call.cmdlet))
    })
}
