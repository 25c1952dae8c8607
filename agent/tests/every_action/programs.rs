//! Test cases for actions that run commands and PowerShell cmdlets. Each effect is recorded in a file, so that it can
//! be counted. A mock replaces PowerShell.

use std::{
    fs,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use baton_model::outcome::DryRunObservation;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
    snapshot::files_below,
};

rows! {
    command_with_verifiable_effect_is_idempotent("exec.run");
    command_with_unverifiable_effect_is_not_retried_after_crash("exec.run");
    powershell_cmdlet_is_idempotent("exec.powershell");
}

const POOL: &str = "service:atl-cs-001.litwareinc.com";

/// A directory for commands to change, and a file that gets one line per effect.
struct CommandFixture(tempfile::TempDir);

impl CommandFixture {
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().expect("a directory"));
        fs::create_dir(fixture.path("world")).expect("made");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().expect("real").join(name)
    }

    fn shell(&self, script: &str) -> Value {
        let (world, effects) = (self.path("world"), self.path("effects"));
        let text = format!("set -e; world='{}'; effects='{}'; {script}", world.display(), effects.display());
        json!(["/bin/sh", "-c", text])
    }
}

#[async_trait]
impl SystemUnderTest for CommandFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        files_below(&self.path("world"))
    }

    fn effects(&self) -> Option<usize> {
        Some(fs::read_to_string(self.path("effects")).unwrap_or_default().lines().count())
    }
}

async fn command_with_verifiable_effect_is_idempotent(action: &'static str) {
    let fixture = CommandFixture::new();
    let made = fixture.path("world/made");
    let params =
        json!({ "argv": fixture.shell("echo x >> \"$effects\"; echo made > \"$world/made\""), "creates": made });
    let gone = json!({ "argv": ["/bin/sh", "-c", format!("! test -e '{}'", made.display())] });
    let undo = ActionUndoMethod::Action("exec.run", json!({ "argv": ["/bin/rm", made], "unless": gone }));
    CrashableAgent::new().test_change(action, params, undo, &fixture).await;
}

async fn command_with_unverifiable_effect_is_not_retried_after_crash(action: &'static str) {
    let fixture = CommandFixture::new();
    let params = json!({ "argv": fixture.shell("echo x >> \"$effects\"") });
    CrashableAgent::new().test_unobservable(action, params, &fixture).await;
}

/// A simulated Lync Persistent Chat pool: the state that the mock PowerShell stores, and its log of mutating cmdlet
/// calls.
struct LyncChatPoolFixture(tempfile::TempDir);

#[async_trait]
impl SystemUnderTest for LyncChatPoolFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        let text = fs::read_to_string(self.0.path().join("lync.json")).expect("a state");
        let mut state: Value = serde_json::from_str(&text).expect("JSON");
        // Exclude the cmdlet call counts from the snapshot, because they are not part of the pool's state.
        state.as_object_mut().expect("a map").remove("performed");
        serde_json::to_string_pretty(&state).expect("JSON")
    }

    fn effects(&self) -> Option<usize> {
        let calls = fs::read_to_string(self.0.path().join("lync-calls.jsonl")).unwrap_or_default();
        Some(calls.lines().filter(|line| line.contains("\"Set-") && line.contains("FailedOver")).count())
    }
}

async fn powershell_cmdlet_is_idempotent(action: &'static str) {
    let pool = LyncChatPoolFixture(tempfile::tempdir().expect("a directory"));
    let shell = Path::new(env!("CARGO_BIN_EXE_baton-agent")).with_file_name("baton-pwsh");
    assert!(shell.is_file(), "{} is not there: run \"cargo build --workspace --bins\" first", shell.display());
    std::os::unix::fs::symlink(&shell, pool.0.path().join("pwsh")).expect("a link");
    let state = json!({
        "modules": ["Lync"], "sql_servers": ["sql-a", "sql-b"],
        "pools": [{ "fqdn": POOL.trim_start_matches("service:"), "computers": ["a1", "b1"], "active": ["a1"], "state": "Normal",
            "primary_sql": "sql-a", "backup_sql": "sql-b" }],
    });
    fs::write(pool.0.path().join("lync.json"), state.to_string()).expect("written");
    let set = |state: &str| {
        json!({
            "shell": pool.0.path().canonicalize().expect("real").join("pwsh"), "modules": ["Lync"],
            "run": { "cmdlet": "Set-CsPersistentChatState", "parameters": { "Identity": POOL, "PoolState": state, "Confirm": false } },
            "get": { "cmdlet": "Get-CsPersistentChatState", "parameters": { "Identity": POOL } },
            "expect": format!("result.PoolState == '{state}'"),
        })
    };
    let undo = ActionUndoMethod::Action("exec.powershell", set("Normal"));
    let agent = CrashableAgent::new();
    // Call the mock PowerShell once before the test cycle, because its first call writes default values into the stored
    // state.
    let observed = agent.observe(action, &set("FailedOver")).await;
    assert!(matches!(observed, Ok(DryRunObservation::Differs { .. })), "{observed:?}");
    agent.test_change(action, set("FailedOver"), undo, &pool).await;
}
