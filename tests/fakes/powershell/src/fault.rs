//! Injected faults: `lync-faults.json`, a list of `{ "cmdlet": "Set-…", "fault": { … } }`. Each fires once.

use std::{fs, io::ErrorKind, path::Path};

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "is")]
pub enum CmdletFault {
    /// A terminating error, raised before the cmdlet has any effect.
    Terminating {
        message: String,
    },
    /// A non-terminating error: the cmdlet continues and takes effect.
    NonTerminating {
        message: String,
    },
    Slow {
        milliseconds: u64,
    },
    /// The process crashes before the cmdlet takes effect.
    DieBefore,
    /// The process crashes after the cmdlet takes effect, without any output.
    DieAfter,
    /// A warning is printed before the response.
    Chatty,
    /// Exit code 0, no output and no effect, like some powershell.exe stubs.
    Silent,
}

#[derive(Serialize, Deserialize)]
struct PendingCmdletFault {
    cmdlet: String,
    fault: CmdletFault,
}

/// Removes and returns the first fault for this cmdlet from the file.
pub fn take(directory: &Path, cmdlet: &str) -> Result<Option<CmdletFault>, String> {
    let path = directory.join("lync-faults.json");
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("{}: {error}", path.display())),
    };
    let mut all: Vec<PendingCmdletFault> =
        serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    let Some(at) = all.iter().position(|planned| planned.cmdlet.eq_ignore_ascii_case(cmdlet)) else { return Ok(None) };
    let taken = all.remove(at);
    crate::world::replace(&path, &serde_json::to_string_pretty(&all).expect("JSON"))?;
    Ok(Some(taken.fault))
}
