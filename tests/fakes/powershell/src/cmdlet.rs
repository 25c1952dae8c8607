//! Simulates the Persistent Chat cmdlets of Lync Server and Skype for Business Server.
//!
//! The cmdlet names, parameters and values follow Microsoft's documentation (office-docs-powershell).
//!
//! These behaviors are documented too. The active chat servers form a single collection with its own `Identity`. Lync
//! Server 2013 shows the database mirror only for some databases. Omitting the SQL Server instance name selects the
//! default instance. All cmdlets query the Central Management store. There is no `Get-CsPersistentChatActiveServer`
//! cmdlet.
//!
//! Three behaviors are undocumented assumptions. First, `Get-CsService` shows the active servers, unless
//! `hides_active_servers` is set. Second, a pool's mirror is the mirror of its current database. Third, the wording of
//! most errors is a guess.

use serde_json::{Value, json};

use crate::{
    parameter::{BoundCmdletParameters, CmdletParameterType},
    script::CmdletCall,
    world::{ChatPool, LyncTopologyState},
};

mod mirror;

/// A cmdlet failure, as a pair of the error message and the PowerShell FullyQualifiedErrorId.
pub type CmdletError = (String, String);

const STATES: CmdletParameterType = CmdletParameterType::OneOf(&["Normal", "FailedOver"]);
const TYPES: CmdletParameterType = CmdletParameterType::OneOf(&[
    "ActiveMonitoring",
    "Application",
    "Archiving",
    "CentralMgmt",
    "Edge",
    "Lyss",
    "Monitoring",
    "PersistentChat",
    "PersistentChatCompliance",
    "Provision",
    "Registrar",
    "SigninTelemetry",
    "User",
]);
/// Database types that `Get-CsDatabaseMirrorState` accepts on Lync Server 2013, per its documentation.
const TYPES_OF_LYNC: CmdletParameterType =
    CmdletParameterType::OneOf(&["App", "Archiving", "CMS", "Monitoring", "Provision", "User"]);
/// The `Identity` values that name the list of active chat servers, as documented for Lync Server 2013 and Skype for
/// Business Server.
const COLLECTION: &[&str] = &["global", "PChatServerCollection"];
const SHOULD_PROCESS_PARAMETERS: &[(&str, CmdletParameterType)] =
    &[("Confirm", CmdletParameterType::Switch), ("WhatIf", CmdletParameterType::Switch)];

pub fn invoke(call: &CmdletCall, state: &mut LyncTopologyState) -> Result<Value, CmdletError> {
    let accepted = |own: &[(&'static str, CmdletParameterType)], mutates: bool| {
        own.iter().copied().chain(SHOULD_PROCESS_PARAMETERS.iter().copied().filter(|_| mutates)).collect::<Vec<_>>()
    };
    if call.modules.is_empty() {
        return Err(command_not_found(&call.cmdlet));
    }
    if state.store_is_down {
        let message =
            "Cannot open database \"xds\" requested by the login. The Central Management store is not available.";
        return Err((message.to_owned(), format!("SqlConnectionError,{}", call.cmdlet)));
    }
    // Cmdlet names are case-insensitive.
    match call.cmdlet.to_ascii_lowercase().as_str() {
        "get-cspersistentchatstate" => {
            let own = [
                ("Identity", CmdletParameterType::Text),
                ("Filter", CmdletParameterType::Text),
                ("LocalStore", CmdletParameterType::Switch),
            ];
            let bound = BoundCmdletParameters::bind(call, &accepted(&own, false))?;
            let pools = select_pools(state, bound.text("Identity"), call)?;
            Ok(pipeline_output(pools.iter().map(|pool| {
                json!({
                    "Identity": format!("PersistentChatServer:{}", pool.fqdn), "PoolState": pool.state,
                })
            })))
        }
        "set-cspersistentchatstate" => {
            let own = [
                ("Identity", CmdletParameterType::Text),
                ("PoolState", STATES),
                ("Force", CmdletParameterType::Switch),
            ];
            let bound = BoundCmdletParameters::bind(call, &accepted(&own, true))?;
            check_confirmation(&bound, call)?;
            let fqdn = find_pool(state, bound.required("Identity", call)?, call)?.fqdn.clone();
            let requested = canonical(bound.text("PoolState").unwrap_or("Normal"), &["Normal", "FailedOver"]);
            if !bound.switch("WhatIf") {
                pool(state, &fqdn).state = requested;
            }
            Ok(Value::Null)
        }
        "set-cspersistentchatactiveserver" => set_active(
            call,
            state,
            &accepted(
                &[
                    ("Identity", CmdletParameterType::Text),
                    ("ActiveServers", CmdletParameterType::ListModifier),
                    ("Swap", CmdletParameterType::Switch),
                    ("Force", CmdletParameterType::Switch),
                ],
                true,
            ),
        ),
        "get-csservice" => {
            let own = [
                ("Identity", CmdletParameterType::Text),
                ("PersistentChatServer", CmdletParameterType::Switch),
                ("PoolFqdn", CmdletParameterType::Text),
            ];
            let bound = BoundCmdletParameters::bind(call, &accepted(&own, false))?;
            if !bound.switch("PersistentChatServer") {
                return Ok(Value::Null);
            }
            let wanted = bound.text("PoolFqdn");
            let pools =
                state.pools.iter().filter(|pool| wanted.is_none_or(|fqdn| fqdn.eq_ignore_ascii_case(&pool.fqdn)));
            Ok(pipeline_output(pools.map(|pool| describe_service(pool, state.hides_active_servers))))
        }
        "install-csmirrordatabase" => mirror::install(
            call,
            state,
            &accepted(
                &[
                    ("ConfiguredDatabases", CmdletParameterType::Switch),
                    ("DatabaseType", TYPES),
                    ("FileShare", CmdletParameterType::Text),
                    ("SqlServerFqdn", CmdletParameterType::Text),
                    ("SqlInstanceName", CmdletParameterType::Text),
                    ("ForDefaultInstance", CmdletParameterType::Switch),
                    ("ForInstance", CmdletParameterType::Text),
                    ("ExcludeDatabaseList", CmdletParameterType::ListModifier),
                    ("DatabasePathMap", CmdletParameterType::Hashtable),
                    ("DropExistingDatabasesOnMirror", CmdletParameterType::Switch),
                    ("Report", CmdletParameterType::Text),
                ],
                true,
            ),
        ),
        "uninstall-csmirrordatabase" => mirror::uninstall(
            call,
            state,
            &accepted(
                &[
                    ("DatabaseType", TYPES),
                    ("SqlServerFqdn", CmdletParameterType::Text),
                    ("SqlInstanceName", CmdletParameterType::Text),
                    ("DropExistingDatabasesOnMirror", CmdletParameterType::Switch),
                    ("Report", CmdletParameterType::Text),
                ],
                true,
            ),
        ),
        "get-csdatabasemirrorstate" => {
            // In Skype for Business Server, this cmdlet accepts the same database types as Install-CsMirrorDatabase.
            // Lync Server accepts a different list.
            let is_lync = call.modules.iter().any(|module| module.eq_ignore_ascii_case("Lync"));
            let types = if is_lync { TYPES_OF_LYNC } else { TYPES };
            let own = [
                ("PoolFqdn", CmdletParameterType::Text),
                ("DatabaseType", types),
                ("LocalStore", CmdletParameterType::Switch),
            ];
            let bound = BoundCmdletParameters::bind(call, &accepted(&own, false))?;
            let fqdn = find_pool(state, bound.required("PoolFqdn", call)?, call)?.fqdn.clone();
            Ok(mirror::states(state, &fqdn, bound.text("DatabaseType")))
        }
        "invoke-csdatabasefailover" => mirror::fail_over(
            call,
            state,
            &accepted(
                &[
                    ("PoolFqdn", CmdletParameterType::Text),
                    ("DatabaseType", TYPES),
                    ("NewPrincipal", CmdletParameterType::OneOf(&["Primary", "Mirror"])),
                    ("ExcludeDatabaseList", CmdletParameterType::ListModifier),
                    ("Force", CmdletParameterType::Switch),
                    ("LocalStore", CmdletParameterType::Switch),
                    ("Report", CmdletParameterType::Text),
                ],
                true,
            ),
        ),
        _ => Err(command_not_found(&call.cmdlet)),
    }
}

fn set_active(
    call: &CmdletCall,
    state: &mut LyncTopologyState,
    known: &[(&'static str, CmdletParameterType)],
) -> Result<Value, CmdletError> {
    let bound = BoundCmdletParameters::bind(call, known)?;
    check_confirmation(&bound, call)?;
    let pool = collection(state, bound.text("Identity"), call)?;
    let texts = |value: &Value| -> Vec<String> {
        match value {
            Value::String(text) => vec![text.clone()],
            Value::Array(items) => items.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            _ => Vec::new(),
        }
    };
    let mut active = pool.active.clone();
    match bound.given("ActiveServers") {
        Some(Value::Object(map)) => {
            for (key, value) in map {
                let named = texts(value);
                match key.to_ascii_lowercase().as_str() {
                    "add" => active.extend(named),
                    "remove" => active.retain(|server| !named.iter().any(|name| name.eq_ignore_ascii_case(server))),
                    _ => active = named,
                }
            }
        }
        Some(value) => active = texts(value),
        None if bound.switch("Swap") => {
            active = pool.computers.iter().filter(|server| !pool.active.contains(server)).cloned().collect();
        }
        None => {
            return Err((
                "Parameter set cannot be resolved using the specified named parameters.".to_owned(),
                format!("AmbiguousParameterSet,{}", call.cmdlet),
            ));
        }
    }
    if let Some(unknown_server) =
        active.iter().find(|name| !pool.computers.iter().any(|own| own.eq_ignore_ascii_case(name)))
    {
        let message =
            format!("Cannot find computer \"{unknown_server}\" in the Persistent Chat pool \"{}\".", pool.fqdn);
        return Err((message, format!("InvalidComputer,{}", call.cmdlet)));
    }
    active.sort();
    active.dedup();
    if !bound.switch("WhatIf") {
        pool.active = active;
    }
    Ok(Value::Null)
}

fn describe_service(pool: &ChatPool, hides_active_servers: bool) -> Value {
    let mut shown = json!({
        "Identity": format!("PersistentChatServer:{}", pool.fqdn), "PoolFqdn": pool.fqdn, "Role": "PersistentChatServer",
        "PersistentChatDatabase": format!("PersistentChatDatabase:{}", pool.primary_sql),
        "BackupPersistentChatDatabase": format!("PersistentChatDatabase:{}", pool.backup_sql),
    });
    if !hides_active_servers {
        shown["ActiveServers"] = json!(pool.active);
    }
    shown
}

/// Returns the SQL Server instance that currently hosts the pool's database.
fn current_sql_instance(pool: &ChatPool) -> String {
    if pool.state == "FailedOver" { pool.backup_sql.clone() } else { pool.primary_sql.clone() }
}

/// Fails unless the call suppresses the confirmation prompt. Cmdlets that change state prompt by default, and a prompt
/// is an error under -NonInteractive.
fn check_confirmation(bound: &BoundCmdletParameters<'_>, call: &CmdletCall) -> Result<(), CmdletError> {
    if bound.given("Confirm") == Some(&Value::Bool(false)) || bound.switch("Force") || bound.switch("WhatIf") {
        return Ok(());
    }
    let message =
        "Windows PowerShell is in NonInteractive mode. Read and Prompt functionality is not available.".to_owned();
    Err((message, format!("InvalidOperation,{}", call.cmdlet)))
}

fn find_pool<'a>(state: &'a LyncTopologyState, identity: &str, call: &CmdletCall) -> Result<&'a ChatPool, CmdletError> {
    let fqdn = identity.split_once(':').map_or(identity, |(kind, fqdn)| match kind.to_ascii_lowercase().as_str() {
        "service" | "persistentchatserver" => fqdn,
        _ => identity,
    });
    state.pools.iter().find(|pool| pool.fqdn.eq_ignore_ascii_case(fqdn)).ok_or_else(|| {
        (format!("Cannot find item \"{identity}\" in the topology."), format!("ItemNotFound,{}", call.cmdlet))
    })
}

/// Returns the chat pool in which the simulator stores the deployment's only list of active chat servers. Fails if the
/// `Identity` parameter is given and does not name that list, for example if it names a pool.
fn collection<'a>(
    state: &'a mut LyncTopologyState,
    identity: Option<&str>,
    call: &CmdletCall,
) -> Result<&'a mut ChatPool, CmdletError> {
    let is_match = |identity: &str| COLLECTION.iter().any(|known| known.eq_ignore_ascii_case(identity));
    if let Some(identity) = identity.filter(|identity| !is_match(identity)) {
        let message = format!(
            "Cannot bind parameter 'Identity'. Cannot convert value \"{identity}\" to type \"XdsGlobalRelativeIdentity\"."
        );
        return Err((message, format!("CannotConvertArgumentNoMessage,{}", call.cmdlet)));
    }
    state.pools.first_mut().ok_or_else(|| {
        let message = "There is no Persistent Chat pool in the topology.".to_owned();
        (message, format!("ItemNotFound,{}", call.cmdlet))
    })
}

fn select_pools(
    state: &LyncTopologyState,
    identity: Option<&str>,
    call: &CmdletCall,
) -> Result<Vec<ChatPool>, CmdletError> {
    match identity {
        Some(identity) => Ok(vec![find_pool(state, identity, call)?.clone()]),
        None => Ok(state.pools.clone()),
    }
}

fn pool<'a>(state: &'a mut LyncTopologyState, fqdn: &str) -> &'a mut ChatPool {
    state.pools.iter_mut().find(|pool| pool.fqdn == fqdn).expect("the pool was just looked up")
}

fn canonical(text: &str, names: &[&str]) -> String {
    names.iter().find(|name| name.eq_ignore_ascii_case(text)).copied().unwrap_or(text).to_owned()
}

fn command_not_found(cmdlet: &str) -> CmdletError {
    let message = format!(
        "The term '{cmdlet}' is not recognized as the name of a cmdlet, function, script file, or operable program. Check the spelling of \
         the name, or if a path was included, verify that the path is correct and try again."
    );
    (message, "CommandNotFoundException,Microsoft.PowerShell.Commands.GetCommandCommand".to_owned())
}

/// Converts items to a PowerShell pipeline result: null for no items, the item itself for one, and an array for
/// several.
fn pipeline_output(items: impl Iterator<Item = Value>) -> Value {
    let mut items: Vec<Value> = items.collect();
    match items.len() {
        0 => Value::Null,
        1 => items.remove(0),
        _ => Value::Array(items),
    }
}
