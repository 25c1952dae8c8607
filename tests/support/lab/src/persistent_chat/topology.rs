//! Reads the Lync chat pool's topology, which the fake PowerShell stores in a file, and the log of cmdlets that were
//! called.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{POOL, PersistentChatSite};
use crate::cluster::windows;

/// A handle to the directory that holds the fake PowerShell, the chat pool's topology file and the log of cmdlet calls.
#[derive(Debug, Clone)]
pub struct ChatPoolTopology(PathBuf);

impl ChatPoolTopology {
    pub(super) fn of(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    /// Creates a chat pool in its normal state, in which the Atlanta site is active and mirrored.
    pub(super) fn create(directory: &Path, shell: &Path) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let topology = Self::of(directory);
        let shell_path = topology.shell();
        // Remove any fake PowerShell binary left by an earlier test.
        drop(fs::remove_file(&shell_path));
        // If the fake shell is a Windows binary, copy it instead of creating a symlink. Wine would run a symlink under
        // its target's path, and the agent's policy allows only `shell_path`.
        let installed = if windows::is_windows_binary(shell) {
            fs::copy(shell, &shell_path).map(drop)
        } else {
            symlink(shell, &shell_path)
        };
        installed.context("install the fake shell")?;
        let servers: Vec<String> =
            PersistentChatSite::BOTH.iter().flat_map(|site| [site.database(), site.mirror()]).collect();
        let computers: Vec<String> = PersistentChatSite::BOTH.iter().flat_map(|site| site.chat()).collect();
        let state = json!({
            "modules": ["SkypeForBusiness"],
            "sql_servers": servers,
            "mirrors": [{
                "database_type": "PersistentChat", "principal": PersistentChatSite::Atlanta.database(), "mirror": PersistentChatSite::Atlanta.mirror(),
            }],
            "pools": [{
                "fqdn": POOL, "computers": computers, "active": PersistentChatSite::Atlanta.chat(), "state": "Normal",
                "primary_sql": PersistentChatSite::Atlanta.database(), "primary_mirror": PersistentChatSite::Atlanta.mirror(),
                "backup_sql": PersistentChatSite::Dallas.database(), "backup_mirror": PersistentChatSite::Dallas.mirror(),
            }],
        });
        fs::write(directory.join("lync.json"), state.to_string()).context("write the topology")?;
        Ok(topology)
    }

    /// Returns the path of the fake PowerShell that the runbooks call. The file is named `powershell.exe` even on
    /// Linux.
    pub fn shell(&self) -> PathBuf {
        self.0.join("powershell.exe")
    }

    fn state(&self) -> Result<Value> {
        let path = self.0.join("lync.json");
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        serde_json::from_str(&text).with_context(|| format!("parse {}", path.display()))
    }

    /// Returns the chat pool's state: `Normal` or `FailedOver`.
    pub fn pool_state(&self) -> Result<String> {
        Ok(self.state()?["pools"][0]["state"].as_str().unwrap_or_default().to_owned())
    }

    /// Returns the sorted names of the chat pool's active servers.
    pub fn active(&self) -> Result<Vec<String>> {
        let state = self.state()?;
        let active = state["pools"][0]["active"].as_array().into_iter().flatten();
        let mut active: Vec<String> = active.filter_map(Value::as_str).map(str::to_owned).collect();
        active.sort();
        Ok(active)
    }

    /// Returns the principal (active) server of each mirrored pair that hosts the chat database (`mgc`).
    pub fn principals(&self) -> Result<Vec<String>> {
        let state = self.state()?;
        let mirrors = state["mirrors"].as_array().into_iter().flatten();
        let mut principals: Vec<String> =
            mirrors.filter_map(|mirror| mirror["principal"].as_str()).map(str::to_owned).collect();
        principals.sort();
        Ok(principals)
    }

    /// Returns, for each cmdlet, the number of calls that changed the chat pool's topology.
    pub fn change_counts(&self) -> Result<BTreeMap<String, u64>> {
        let state = self.state()?;
        let counts = state["performed"].as_object().into_iter().flatten();
        Ok(counts.map(|(cmdlet, times)| (cmdlet.clone(), times.as_u64().unwrap_or_default())).collect())
    }

    /// Returns the names of all cmdlets called so far, in call order, except for the read-only `Get-` cmdlets.
    pub fn changes(&self) -> Vec<String> {
        let text = fs::read_to_string(self.0.join("lync-calls.jsonl")).unwrap_or_default();
        let calls = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        calls
            .filter_map(|call| call["cmdlet"].as_str().map(str::to_owned))
            .filter(|cmdlet| !cmdlet.starts_with("Get-"))
            .collect()
    }
}
