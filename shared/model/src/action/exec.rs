//! Actions that run commands and PowerShell cmdlets.
//!
//! A command is a list of arguments, and is never passed through a shell. The host's policy must allow:
//!
//! - the whole command under `commands`, or its program under `programs`;
//! - its `user`, under `users`;
//! - its `directory`, under `paths`, unless the directory is above the program;
//! - any variable that determines which other code runs, under `environment`.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use super::{
    ExpectVariables, InvalidActionParams, requirements::PolicyRequirement, spec::spec, validate::check_program,
};
use crate::{policy::CommandPurpose, text::TextWithSecrets};

/// The variables that expose a command's exit code and output to an expression.
pub(crate) const COMMAND_VARIABLES: ExpectVariables = ExpectVariables {
    names: &["output", "lines", "stderr", "exit_code"],
    examples: "output == 'ready', size(lines), exit_code == 0",
};
pub(super) const COMMAND_PARAMETERS: &[&str] = &["argv", "user", "directory", "environment"];
pub(super) const COMMAND_RESULT_FIELDS: [&str; 4] = ["output", "exit_code", "lines", "fields"];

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
    /// Environment variables for the command.
    #[serde(default)]
    pub environment: BTreeMap<String, TextWithSecrets>,
    /// The user that runs the command. Default: the agent's user.
    #[serde(default)]
    pub user: Option<String>,
    /// The working directory.
    #[serde(default)]
    pub directory: Option<String>,
}

impl CommandSpec {
    pub fn new(argv: impl Into<Vec<String>>) -> Self {
        Self { argv: argv.into(), environment: BTreeMap::new(), user: None, directory: None }
    }
}

/// Runs a command.
///
/// - Repeatable: only with `creates`, `unless` or `repeatable`.
/// - Observed by: `creates` and `unless`. Without them, the outcome is unknown after a crash.
/// - Policy: the command, the `unless` command, and the path of `creates`.
/// - Registers: `exit_code`. If the command is skipped, this is the value from the last run that executed it or, if
///   that is not known, the first of `exit_codes`.
///
/// When the step times out, the agent kills the command and every process that it started, except a daemon that has
/// left both its session and its parent.
///
/// If the `unless` command cannot be started, or is killed by a signal, the step runs nothing and fails with BTN-0466.
/// The command runs anyway if it is `repeatable`, or if it is the `stop` of an exclusive component.
///
/// Pass a password to a database client in `environment`, because every user of the host can read a process's
/// arguments. A longer script, which may contain secrets, can go in `stdin`. Clients exit with the same code whether
/// the server is down or rejects the login, so check their error message:
///
/// ```yaml
/// - on: old.database
///   exec.run:
///     argv: [/usr/bin/mariadb, -h, "${host.address}", -u, baton, -e, SET GLOBAL read_only = 1]
///     environment: { MYSQL_PWD: "${secret('mariadb')}" }
///     expect: exit_code == 0 || stderr.matches('connect to .*[(]11[15][)]')
///     repeatable: true
/// ```
///
/// | Client | Password variable | Message if the server is not listening |
/// | --- | --- | --- |
/// | `psql` | `PGPASSWORD` | `Connection refused` |
/// | `mariadb`, `mysql` | `MYSQL_PWD` | `Can't connect to …`, ending in `(111)` or `(115)` |
/// | `redis-cli -e` | `REDISCLI_AUTH` | `Connection refused` |
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecRunParams {
    /// The program's absolute path, then its arguments.
    pub argv: Vec<String>,
    /// Environment variables for the command.
    #[serde(default)]
    pub environment: BTreeMap<String, TextWithSecrets>,
    /// The user that runs the command. Default: the agent's user.
    #[serde(default)]
    pub user: Option<String>,
    /// The working directory.
    #[serde(default)]
    pub directory: Option<String>,
    /// Text to write to standard input.
    #[serde(default)]
    pub stdin: Option<TextWithSecrets>,
    /// The exit codes that mean success. Default: `[0]`, or any code if `expect` uses `exit_code`.
    #[serde(default)]
    pub exit_codes: Vec<i32>,
    /// An additional condition for success: a CEL expression over the same variables as in `exec.check`. Requires
    /// feature level 5.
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

spec! {
    ExecRunParams = "exec.run", Mutating, level: 1, timeout: 600, [RunsProgram, RunsOnce, StopsComponent],
        repeatable_with: Some(&["repeatable", "creates", "unless"]),
        executes: COMMAND_PARAMETERS,
        expect: Some(COMMAND_VARIABLES);
    policy: |p, needs| {
        needs.command_with_input(Some(CommandPurpose::Changes), &p.command(), p.stdin.as_ref());
        p.unless.iter().for_each(|command| needs.command(command));
        p.creates.iter().for_each(|path| needs.path(path));
    };
    check: |p, name| check_program(name, &p.argv)
        .or_else(|| check_program("\"unless\" of exec.run", &p.unless.as_ref()?.argv));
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

/// Runs a read-only command once, and checks its result.
///
/// - Registers: `exit_code`, `output` (the first 8 KiB) and `left_out` (the number of further bytes).
///
/// As a precheck with `refuse`, it prevents a run from starting unless it passes. To repeat a command until it passes,
/// use `wait.until`.
///
/// ```yaml
/// - on: new.database
///   exec.check:
///     argv: [/usr/bin/redis-cli, ROLE]
///     expect: "lines[0] == 'slave' && lines[3] == 'connected'"
/// ```
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecCheckParams {
    /// The program's absolute path, then its arguments. It must be read-only, because dry runs execute it too.
    pub argv: Vec<String>,
    /// Environment variables for the command.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, TextWithSecrets>,
    /// The user that runs the command. Default: the agent's user.
    pub user: Option<String>,
    /// The working directory.
    pub directory: Option<String>,
    /// Text to write to standard input.
    pub stdin: Option<TextWithSecrets>,
    /// A CEL expression that must be true. It can use `output` (text, without leading and trailing white space),
    /// `lines` (a list), `stderr` (text; requires feature level 5) and `exit_code`. Unless it uses `exit_code`, the
    /// command must also exit with 0.
    pub expect: Option<String>,
}

spec! {
    ExecCheckParams = "exec.check", ReadOnly, level: 4, timeout: 60, [],
        executes: COMMAND_PARAMETERS,
        expect: Some(COMMAND_VARIABLES),
        result_fields: &COMMAND_RESULT_FIELDS;
    policy: |p, needs| needs.check(p);
    check: |p, name| check_program(name, &p.argv);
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
    /// The cmdlet name, such as `Set-CsPersistentChatState`.
    pub cmdlet: String,
    /// The parameters by name. A value is text, a number, a boolean (for a switch), null, a list or a mapping (a
    /// hashtable).
    #[serde(default)]
    pub parameters: BTreeMap<String, Value>,
    /// Parameters of type `PSCredential`, by name. Requires feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, PowershellCredential>,
    /// Parameters of type `SecureString`, by name. Requires feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secure_strings: BTreeMap<String, TextWithSecrets>,
    /// The properties to read from each returned object, such as `[Name, State]`. Default: all. Requires feature
    /// level 7.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub properties: Vec<String>,
}

impl PowershellCmdlet {
    /// The names of all parameters, of any type.
    pub fn parameter_names(&self) -> impl Iterator<Item = &String> {
        self.parameters.keys().chain(self.credentials.keys()).chain(self.secure_strings.keys())
    }

    /// Finds a credential or secure string that has the name of another parameter. PowerShell ignores case.
    pub fn find_repeated_parameter(&self) -> Option<InvalidActionParams> {
        let mut seen: BTreeSet<String> = self.parameters.keys().map(|name| name.to_lowercase()).collect();
        let name = self.parameter_names().skip(self.parameters.len()).find(|name| !seen.insert(name.to_lowercase()))?;
        Some((format!("{}: parameter {name} is set twice", self.cmdlet), "remove one of them"))
    }
}

/// A user name and password, which the cmdlet receives as a `PSCredential`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Credential")]
pub struct PowershellCredential {
    /// The user name, such as `DOMAIN\baton`.
    pub user: String,
    /// The user's password.
    pub password: TextWithSecrets,
}

/// Calls a PowerShell cmdlet.
///
/// - Repeatable: only with `get` and `expect`, or with `repeatable`.
/// - Observed by: `get` and `expect`. Without them, the outcome is unknown after a crash.
/// - Policy: the shell under `commands`, and each cmdlet under `cmdlets`.
/// - Registers: the output of `run`.
///
/// The agent runs a fixed script, `baton-cmdlet.ps1`, and passes the call on standard input, so no text from a runbook
/// becomes code. The script is written for Windows PowerShell 5.1 and later, also in Constrained Language Mode.
///
/// The call stops and fails at the first error that PowerShell would show at a prompt, terminating or not. Errors that
/// the cmdlet handles itself do not count. After an error, `get` determines whether the change took effect.
///
/// Results are converted to plain data: properties to a depth of five, enumerations as their names, and objects without
/// properties as text. The limit is 16 KiB for `run` and 900 KiB for `get`. A larger result loses its most deeply nested
/// properties. If it still does not fit, `run` succeeds and registers null, and `get` fails with BTN-0549. Files,
/// services and cluster resources are large and slow to read, so name the `properties` that you need:
///
/// ```yaml
/// - on: new.database
///   exec.powershell:
///     shell: C:\Windows\System32\WindowsPowerShell\v1.0\powershell.exe
///     run:
///       cmdlet: New-Service
///       parameters: { Name: Orders, BinaryPathName: 'C:\Orders\orders.exe' }
///       credentials: { Credential: { user: 'CORP\orders', password: "${secret('orders')}" } }
///       properties: [Name, Status]
/// ```
///
/// If `run` and `get` are the same call, the step is a check. It calls the cmdlet once, and fails with BTN-0570 unless
/// `expect` is true.
///
/// If `expect` cannot be evaluated, for example because this version of the cmdlet lacks a property, the step fails
/// before it runs anything. With `repeatable`, the cmdlet runs anyway, and succeeds if it reports no error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExecPowershellParams {
    /// The absolute path of `powershell.exe` or `pwsh`. If `agent.toml` sets `powershell_script`, it is called with
    /// `-NoProfile -NonInteractive -File`. Otherwise the agent adds `-ExecutionPolicy Bypass`, and uses
    /// `-EncodedCommand` unless a signed copy of its own script is installed next to it.
    pub shell: String,
    /// The names of modules to import first, such as `[Lync]`.
    #[serde(default)]
    pub modules: Vec<String>,
    /// The cmdlet that makes the change. If it prompts for confirmation, add `Confirm: false` to its parameters.
    pub run: PowershellCmdlet,
    /// A read-only cmdlet that returns the current state. Its name must begin with `Get-` or `Test-`.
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

impl ExecPowershellParams {
    /// Whether the step only checks the state, because it runs the cmdlet that observes it.
    pub fn is_check_only(&self) -> bool {
        self.get.as_ref() == Some(&self.run)
    }
}

spec! {
    ExecPowershellParams = "exec.powershell", Mutating, level: 1, timeout: 600, [RunsOnce],
        executes: &["run"],
        repeatable_with: Some(&["repeatable", "get"]),
        expect: Some(ExpectVariables { names: &["result"], examples: "result.State == 'Online'" }),
        parser_checks_expect: false;
    policy: |p, needs| {
        needs.command_for(CommandPurpose::PowerShell, &CommandSpec::new([p.shell.clone()]));
        for cmdlet in std::iter::once(&p.run).chain(&p.get) {
            needs.declared.push(PolicyRequirement::Cmdlet(cmdlet.cmdlet.clone()));
            cmdlet.credentials.values().for_each(|credential| needs.text(&credential.password));
            cmdlet.secure_strings.values().for_each(|text| needs.text(text));
        }
    };
    check: |p, name| check_program(name, std::slice::from_ref(&p.shell)).or_else(|| {
        std::iter::once(&p.run).chain(&p.get).find_map(|one| one.find_repeated_parameter())
    });
}
