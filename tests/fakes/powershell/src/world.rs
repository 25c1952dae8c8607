//! The simulated topology and its state, stored in `lync.json` next to the program.
//!
//! Concurrent shells are serialized by a lock on `lync.lock`.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{cmdlet, script::CmdletCall};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LyncTopologyState {
    /// Modules that can be imported.
    pub modules: Vec<String>,
    pub pools: Vec<ChatPool>,
    /// The database mirrors that are currently installed.
    #[serde(default)]
    pub mirrors: Vec<DatabaseMirror>,
    /// Reachable SQL Server instances, by FQDN plus the instance name if any: `sql-a\RTC`.
    pub sql_servers: Vec<String>,
    /// If true, the Central Management store is unavailable, as if its site were down, and every cmdlet fails.
    #[serde(default)]
    pub store_is_down: bool,
    /// If true, the output of `Get-CsService` does not list the active chat servers. A real server may not list them
    /// either, because Microsoft does not document that property.
    #[serde(default)]
    pub hides_active_servers: bool,
    /// How many times each state-changing cmdlet took effect. The count is saved atomically with the change, so it is
    /// exact even after a crash. In contrast, `lync-calls.jsonl` also lists calls that never took effect.
    #[serde(default)]
    pub performed: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChatPool {
    pub fqdn: String,
    /// The pool's servers across all sites.
    pub computers: Vec<String>,
    #[serde(default)]
    pub active: Vec<String>,
    /// `Normal` or `FailedOver`.
    pub state: String,
    /// The SQL Server instance that hosts the chat database `mgc` while the pool's state is Normal. In state
    /// FailedOver, `backup_sql` hosts it.
    pub primary_sql: String,
    pub backup_sql: String,
    /// The mirror instances of `primary_sql` and `backup_sql`.
    #[serde(default)]
    pub primary_mirror: Option<String>,
    #[serde(default)]
    pub backup_mirror: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatabaseMirror {
    pub database_type: String,
    pub principal: String,
    pub mirror: String,
    /// Whether a failover has moved writes from `principal` to `mirror`.
    #[serde(default)]
    pub swapped: bool,
}

pub struct LyncTopologyStore {
    directory: PathBuf,
    pub state: LyncTopologyState,
    _lock: File,
}

impl LyncTopologyStore {
    pub fn open(directory: &Path) -> Result<Self, String> {
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(directory.join("lync.lock"));
        let lock = lock.map_err(|error| format!("lync.lock: {error}"))?;
        lock.lock().map_err(|error| format!("lync.lock: {error}"))?;
        let path = directory.join("lync.json");
        let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let state = serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self { directory: directory.to_owned(), state, _lock: lock })
    }

    pub fn log_call(&self, call: &CmdletCall) -> Result<(), String> {
        let line = json!({ "modules": call.modules, "cmdlet": call.cmdlet, "parameters": call.parameters });
        let file = OpenOptions::new().create(true).append(true).open(self.directory.join("lync-calls.jsonl"));
        file.and_then(|mut file| writeln!(file, "{line}")).map_err(|error| format!("lync-calls.jsonl: {error}"))
    }

    /// Fails if a requested module is not installed. Lync cmdlets need their module imported.
    pub fn check_modules(&self, modules: &[String]) -> Result<(), cmdlet::CmdletError> {
        for module in modules {
            if !self.state.modules.iter().any(|known| known.eq_ignore_ascii_case(module)) {
                let message = format!(
                    "The specified module '{module}' was not loaded because no valid module file was found in any module directory."
                );
                return Err((
                    message,
                    "Modules_ModuleNotFound,Microsoft.PowerShell.Commands.ImportModuleCommand".to_owned(),
                ));
            }
        }
        Ok(())
    }

    pub fn save(&self) -> Result<(), String> {
        replace(&self.directory.join("lync.json"), &serde_json::to_string_pretty(&self.state).expect("JSON"))
    }
}

/// Replaces the file atomically, because the program may be killed at any time.
pub fn replace(path: &Path, text: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(Path::new("."))).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    file.persist(path).map_err(|error| failed(error.error))?;
    Ok(())
}
