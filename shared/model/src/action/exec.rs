//! Actions that run commands. A command is an argument vector, never a shell string.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::text::TextWithSecrets;

/// Exit codes that do not show the state of a server. Client programs also return them when authentication fails, and
/// shells when the command is not found.
pub const AMBIGUOUS_EXIT_CODES: [i32; 5] = [1, 2, 126, 127, 255];

/// A program and its arguments.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Command")]
pub struct CommandSpec {
    /// The program's absolute path, then its arguments.
    pub argv: Vec<String>,
    #[serde(default)]
    pub environment: BTreeMap<String, TextWithSecrets>,
    #[serde(default)]
    pub user: Option<String>,
    #[serde(default)]
    pub directory: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecRunParams {
    /// The program's absolute path, then its arguments.
    pub argv: Vec<String>,
    #[serde(default)]
    pub environment: BTreeMap<String, TextWithSecrets>,
    #[serde(default)]
    pub user: Option<String>,
    #[serde(default)]
    pub directory: Option<String>,
    /// Text to write to standard input.
    #[serde(default)]
    pub stdin: Option<TextWithSecrets>,
    /// Exit codes that mean success. Default: 0, or any code if `expect` uses `exit_code`.
    #[serde(default)]
    pub exit_codes: Vec<i32>,
    /// An extra condition for success: a CEL expression over `output` (text), `lines` (a list), `stderr` (text) and
    /// `exit_code`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    /// Skip the command if this path exists.
    #[serde(default)]
    pub creates: Option<String>,
    /// Skip the command if this check exits with 0.
    #[serde(default)]
    pub unless: Option<CommandSpec>,
    /// Set to true if the command is safe to run twice.
    #[serde(default)]
    pub repeatable: bool,
}

impl ExecRunParams {
    pub fn command(&self) -> CommandSpec {
        CommandSpec {
            argv: self.argv.clone(),
            environment: self.environment.clone(),
            user: self.user.clone(),
            directory: self.directory.clone(),
        }
    }
}

/// A read-only command and its expected result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecCheckParams {
    /// The program's absolute path, then its arguments. It must be read-only, because dry runs execute it too.
    pub argv: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, TextWithSecrets>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Text to write to standard input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stdin: Option<TextWithSecrets>,
    /// A CEL expression over `output` (text), `lines` (a list), `stderr` (text) and `exit_code` that must be true.
    /// Unless it uses `exit_code`, the command must also exit with 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
}

impl ExecCheckParams {
    pub fn command(&self) -> CommandSpec {
        CommandSpec {
            argv: self.argv.clone(),
            environment: self.environment.clone(),
            user: self.user.clone(),
            directory: self.directory.clone(),
        }
    }
}

/// A PowerShell cmdlet. Its parameters are passed as data and never interpolated into a script.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Cmdlet")]
pub struct PowershellCmdlet {
    /// The cmdlet name, e.g. `Set-CsPersistentChatState`.
    pub cmdlet: String,
    /// Text, numbers, booleans (switches), null, lists and maps (hashtables).
    #[serde(default)]
    pub parameters: BTreeMap<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecPowershellParams {
    /// The absolute path of `powershell.exe` or `pwsh`.
    pub shell: String,
    /// Modules to import first.
    #[serde(default)]
    pub modules: Vec<String>,
    pub run: PowershellCmdlet,
    /// A cmdlet that reads the current state of whatever the `run` cmdlet changes. If omitted, Baton cannot check
    /// whether the task took effect.
    #[serde(default)]
    pub get: Option<PowershellCmdlet>,
    /// A CEL expression over `result` (the output of `get`: an object, a list or null) that is true in the desired
    /// state.
    #[serde(default)]
    pub expect: Option<String>,
    /// Set to true if the cmdlet is safe to run twice.
    #[serde(default)]
    pub repeatable: bool,
}
