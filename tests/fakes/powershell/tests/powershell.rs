//! Tests `exec.powershell` against the simulated PowerShell: the calls it sends, and every cmdlet failure mode.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_agent_actions::bind;
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess, HostAction},
    policy::{Policy, policy_requirements},
    secrets::{Secret, SecretProvider},
    system::HostServiceEnvironment,
};
use baton_model::{
    action::Action,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

#[path = "powershell/real.rs"]
mod real;

const POOL: &str = "atl-cs-001.litwareinc.com";

/// A temporary directory with the simulated shell, its topology and its call log.
struct FakePowerShellFixture(tempfile::TempDir);

struct EmptySecretProvider;

#[async_trait]
impl SecretProvider for EmptySecretProvider {
    async fn secret(&self, name: &str) -> Result<Secret, Fault> {
        Err(Fault::new("BTN-0406", name, ""))
    }
}

impl FakePowerShellFixture {
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().expect("a directory"));
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_baton-pwsh"), fixture.path("pwsh")).expect("a link");
        let state = json!({
            "modules": ["Lync"],
            "sql_servers": ["sql-a", "sql-b", "sql-b-mirror"],
            "pools": [{
                "fqdn": POOL, "computers": ["a1", "a2", "b1", "b2"], "active": ["a1", "a2"], "state": "Normal",
                "primary_sql": "sql-a", "backup_sql": "sql-b", "backup_mirror": "sql-b-mirror",
            }],
        });
        fs::write(fixture.path("lync.json"), state.to_string()).expect("written");
        fixture
    }
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
    fn state(&self) -> Value {
        serde_json::from_str(&fs::read_to_string(self.path("lync.json")).expect("a state")).expect("JSON")
    }
    fn change(&self, change: impl FnOnce(&mut Value)) {
        let mut state = self.state();
        change(&mut state);
        fs::write(self.path("lync.json"), state.to_string()).expect("written");
    }
    fn faults(&self, faults: Value) {
        fs::write(self.path("lync-faults.json"), faults.to_string()).expect("written");
    }
    fn calls(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.path("lync-calls.jsonl")).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }
    fn context(&self, timeout: Duration) -> ActionContext {
        ActionContext::new(ActionContextOptions {
            task: Option::None,
            directory: Option::None,
            run_directory: Option::None,
            policy: Arc::new(Policy::default()),
            secrets: Arc::new(EmptySecretProvider),
            host: HostServiceEnvironment::default(),
            timeout,
            cancel: CancellationToken::new(),
            progress: Option::None,
        })
        .expect("a context")
    }
    fn action(&self, mut parameters: Value) -> Box<dyn HostAction> {
        parameters["shell"] = json!(self.path("pwsh"));
        parameters["modules"] = parameters.get("modules").cloned().unwrap_or(json!(["Lync"]));
        bind(&Action::parse("exec.powershell", &parameters).expect("parameters")).expect("valid parameters")
    }
    async fn observe(&self, action: &dyn HostAction) -> Result<DryRunObservation, Fault> {
        action.observe(&self.context(Duration::from_secs(30))).await
    }
    async fn act(&self, action: &dyn HostAction) -> Result<ActionSuccess, ActionFailure> {
        action.act(&self.context(Duration::from_secs(30))).await
    }
}

fn run(cmdlet: &str, parameters: Value) -> Value {
    json!({ "run": { "cmdlet": cmdlet, "parameters": parameters } })
}

/// Returns `exec.powershell` parameters that set the chat pool's state to `FailedOver`, and read the state back to
/// verify it.
fn fail_over() -> Value {
    json!({
        "run": {
            "cmdlet": "Set-CsPersistentChatState",
            "parameters": { "Identity": format!("service:{POOL}"), "PoolState": "FailedOver", "Confirm": false },
        },
        "get": { "cmdlet": "Get-CsPersistentChatState", "parameters": { "Identity": format!("service:{POOL}") } },
        "expect": "result.PoolState == 'FailedOver'",
    })
}

fn message(failure: &ActionFailure) -> String {
    failure.to_string()
}

#[tokio::test]
async fn dry_run_reports_no_change_after_cmdlet_has_run() {
    let fixture = FakePowerShellFixture::new();
    let action = fixture.action(fail_over());
    let DryRunObservation::Differs { change } = fixture.observe(&*action).await.expect("observed") else {
        panic!("the dry run must report that the pool is still Normal")
    };
    assert!(change.contains("\"PoolState\":\"Normal\""), "{change}");
    assert!(change.contains("-PoolState \"FailedOver\""), "{change}");
    fixture.act(&*action).await.expect("done");
    assert!(matches!(fixture.observe(&*action).await, Ok(DryRunObservation::InPlace { .. })));
    assert_eq!(fixture.state()["pools"][0]["state"], "FailedOver");
    let names: Vec<Value> = fixture.calls().iter().map(|call| call["cmdlet"].clone()).collect();
    assert_eq!(names, ["Get-CsPersistentChatState", "Set-CsPersistentChatState", "Get-CsPersistentChatState"]);
}

#[tokio::test]
async fn chat_failover_and_failback_cmdlets_update_topology() {
    let fixture = FakePowerShellFixture::new();
    let identity = format!("PersistentChatServer:{POOL}");
    let steps = [
        ("Set-CsPersistentChatState", json!({ "Identity": identity, "PoolState": "FailedOver", "Confirm": false })),
        (
            "Install-CsMirrorDatabase",
            json!({ "DatabaseType": "PersistentChat", "FileShare": "\\\\b\\share", "SqlServerFqdn": "sql-b", "Confirm": false }),
        ),
        ("Set-CsPersistentChatActiveServer", json!({ "ActiveServers": ["b1", "b2"], "Confirm": false })),
        ("Set-CsPersistentChatActiveServer", json!({ "Identity": "global", "ActiveServers": null, "Confirm": false })),
        (
            "Uninstall-CsMirrorDatabase",
            json!({ "DatabaseType": "PersistentChat", "SqlServerFqdn": "sql-b", "Confirm": false }),
        ),
        (
            "Set-CsPersistentChatActiveServer",
            json!({ "Identity": "PChatServerCollection", "ActiveServers": { "Add": ["a1"] }, "Confirm": false }),
        ),
        ("Set-CsPersistentChatState", json!({ "Identity": identity, "PoolState": "Normal", "Confirm": false })),
    ];
    let mut states = Vec::new();
    for (cmdlet, parameters) in steps {
        let action = fixture.action(run(cmdlet, parameters));
        fixture.act(&*action).await.unwrap_or_else(|failure| panic!("{cmdlet}: {failure}"));
        let state = fixture.state();
        states.push((state["pools"][0]["active"].clone(), state["mirrors"].as_array().map_or(0, Vec::len)));
    }
    let actives: Vec<Value> = states.iter().map(|(active, _)| active.clone()).collect();
    let expected = [
        json!(["a1", "a2"]),
        json!(["a1", "a2"]),
        json!(["b1", "b2"]),
        json!([]),
        json!([]),
        json!(["a1"]),
        json!(["a1"]),
    ];
    assert_eq!(actives, expected);
    assert_eq!(states.iter().map(|(_, mirrors)| *mirrors).collect::<Vec<_>>(), [0, 1, 1, 1, 0, 0, 0]);
}

#[tokio::test]
async fn invalid_cmdlet_calls_fail_with_powershell_error_text() {
    let fixture = FakePowerShellFixture::new();
    let identity = json!(format!("service:{POOL}"));
    let cases = [
        ("Get-CsPersistentChatActiveServer", json!({}), "is not recognized as the name of a cmdlet"),
        (
            "Install-CsMirrorDatabase",
            json!({ "DatabaseType": "PersistentChat", "FileShare": "s", "SqlServerFqdn": "sql-b", "Force": true }),
            "A parameter cannot be found that matches parameter name 'Force'",
        ),
        (
            "Set-CsPersistentChatState",
            json!({ "Identity": identity, "PoolState": "Failed", "Confirm": false }),
            "Normal, FailedOver",
        ),
        ("Set-CsPersistentChatState", json!({ "Identity": identity, "PoolState": "Normal" }), "NonInteractive mode"),
        (
            "Set-CsPersistentChatActiveServer",
            json!({ "ActiveServers": ["c9"], "Confirm": false }),
            "Cannot find computer \"c9\"",
        ),
        (
            "Set-CsPersistentChatActiveServer",
            json!({ "Identity": identity, "ActiveServers": ["a1"], "Confirm": false }),
            "Cannot bind parameter 'Identity'",
        ),
        ("Set-CsPersistentChatState", json!({ "Identity": "service:nobody", "Confirm": false }), "Cannot find item"),
        // The documented database types differ between Lync Server 2013 and Skype for Business Server.
        (
            "Get-CsDatabaseMirrorState",
            json!({ "PoolFqdn": POOL, "DatabaseType": "PersistentChat" }),
            "App, Archiving, CMS",
        ),
        (
            "Uninstall-CsMirrorDatabase",
            json!({ "DatabaseType": "PersistentChat", "SqlServerFqdn": "sql-b", "SqlInstanceName": "RTC", "Confirm": false }),
            "the SQL Server instance \"sql-b\\RTC\"",
        ),
        (
            "Uninstall-CsMirrorDatabase",
            json!({ "DatabaseType": "PersistentChat", "SqlServerFqdn": "sql-b", "Confirm": false }),
            "not configured",
        ),
    ];
    for (cmdlet, parameters, expected) in cases {
        let action = fixture.action(run(cmdlet, parameters));
        let failure = fixture.act(&*action).await.expect_err("the cmdlet call fails");
        assert!(matches!(&failure, ActionFailure::Failed(fault) if fault.code == "BTN-0552"), "{failure:?}");
        assert!(message(&failure).contains(expected), "{failure}");
    }
    let mirrors = run("Get-CsDatabaseMirrorState", json!({ "PoolFqdn": POOL }));
    let effect = fixture.act(&*fixture.action(mirrors)).await.expect("listing all mirrors works on every version");
    assert_eq!(effect.data[0]["DatabaseName"], "mgc");
    let mut absent = run("Get-CsService", json!({ "PersistentChatServer": true }));
    absent["modules"] = json!(["SkypeForBusiness"]);
    let failure = fixture.act(&*fixture.action(absent)).await.expect_err("no such module");
    assert!(message(&failure).contains("'SkypeForBusiness' was not loaded"), "{failure}");
    fixture.change(|state| state["store_is_down"] = json!(true));
    let failure =
        fixture.act(&*fixture.action(run("Get-CsPersistentChatState", json!({})))).await.expect_err("no store");
    assert!(message(&failure).contains("Central Management store"), "{failure}");
}

#[tokio::test]
async fn non_terminating_error_fails_task_if_result_cannot_be_verified() {
    let fixture = FakePowerShellFixture::new();
    fixture.faults(json!([{ "cmdlet": "Set-CsPersistentChatState", "fault": { "is": "non_terminating", "message": "a store is late" } }]));
    let mut parameters = fail_over();
    for key in ["get", "expect"] {
        parameters.as_object_mut().expect("a map").remove(key);
    }
    let failure = fixture.act(&*fixture.action(parameters)).await.expect_err("the cmdlet reported an error");
    assert!(matches!(&failure, ActionFailure::Failed(_)), "{failure:?}");
    assert!(message(&failure).contains("a store is late"), "{failure}");
}

#[tokio::test]
async fn cmdlet_error_makes_task_outcome_unknown_until_state_is_checked() {
    let fixture = FakePowerShellFixture::new();
    fixture.faults(json!([{ "cmdlet": "Set-CsPersistentChatState", "fault": { "is": "non_terminating", "message": "a store is late" } }]));
    let action = fixture.action(fail_over());
    assert!(matches!(fixture.act(&*action).await, Err(ActionFailure::UnknownOutcome(_))));
    assert!(matches!(fixture.observe(&*action).await, Ok(DryRunObservation::InPlace { .. })), "the effect is there");

    let fixture = FakePowerShellFixture::new();
    fixture.faults(json!([{ "cmdlet": "Set-CsPersistentChatState", "fault": { "is": "terminating", "message": "access denied" } }]));
    let action = fixture.action(fail_over());
    assert!(matches!(fixture.act(&*action).await, Err(ActionFailure::UnknownOutcome(_))));
    assert!(matches!(fixture.observe(&*action).await, Ok(DryRunObservation::Differs { .. })), "nothing was done");
}

#[tokio::test]
async fn task_outcome_is_unknown_when_shell_crashes_or_prints_nothing() {
    for (fault, happened) in [("die_before", false), ("die_after", true), ("silent", false)] {
        let fixture = FakePowerShellFixture::new();
        fixture.faults(json!([{ "cmdlet": "Set-CsPersistentChatState", "fault": { "is": fault } }]));
        let action = fixture.action(fail_over());
        let failure = fixture.act(&*action).await.expect_err("no reply");
        assert!(
            matches!(&failure, ActionFailure::UnknownOutcome(fault) if fault.code == "BTN-0553"),
            "{fault}: {failure:?}"
        );
        let observed = fixture.observe(&*action).await.expect("observed");
        assert_eq!(matches!(observed, DryRunObservation::InPlace { .. }), happened, "{fault}: {observed:?}");
    }
}

#[tokio::test]
async fn shell_warnings_do_not_corrupt_cmdlet_result() {
    let fixture = FakePowerShellFixture::new();
    fixture.faults(json!([{ "cmdlet": "Get-CsService", "fault": { "is": "chatty" } }]));
    let effect = fixture.act(&*fixture.action(run("Get-CsService", json!({ "PersistentChatServer": true })))).await;
    assert_eq!(effect.expect("answered").data["ActiveServers"], json!(["a1", "a2"]));
}

#[tokio::test]
async fn cmdlet_timeout_kills_shell_and_leaves_outcome_unknown() {
    let fixture = FakePowerShellFixture::new();
    fixture
        .faults(json!([{ "cmdlet": "Set-CsPersistentChatState", "fault": { "is": "slow", "milliseconds": 60_000 } }]));
    let action = fixture.action(fail_over());
    let started = std::time::Instant::now();
    let failure = action.act(&fixture.context(Duration::from_millis(500))).await.expect_err("the task times out");
    assert!(matches!(failure, ActionFailure::UnknownOutcome(_)), "{failure:?}");
    assert!(started.elapsed() < Duration::from_secs(20), "the shell was killed");
    assert_eq!(fixture.state()["pools"][0]["state"], "Normal");
}

#[tokio::test]
async fn special_characters_in_parameters_arrive_unchanged() {
    let fixture = FakePowerShellFixture::new();
    for value in
        ["'; Remove-Item C:\\ -Recurse; '", "$(calc)", "2024-01-01T00:00:00Z", "é\u{1F4A5}\n\"", "@DATA@", "$null"]
    {
        let action = fixture.action(run("Get-CsPersistentChatState", json!({ "Identity": value })));
        let failure = fixture.act(&*action).await.expect_err("no such pool");
        assert!(message(&failure).contains("Cannot find item"), "{failure}");
        assert_eq!(fixture.calls().last().expect("called")["parameters"]["Identity"], value);
    }
}

#[tokio::test]
async fn error_for_invalid_expect_expression_includes_cmdlet_result() {
    let fixture = FakePowerShellFixture::new();
    let mut parameters = fail_over();
    parameters["expect"] = json!("result.Pool == 'x'");
    let fault = fixture.observe(&*fixture.action(parameters)).await.expect_err("there is no Pool");
    assert_eq!(fault.code, "BTN-0554");
    assert!(fault.message.contains("\"PoolState\":\"Normal\""), "{fault}");
}

/// Simulates a version of `Get-CsService` that does not show which chat servers are active.
#[tokio::test]
async fn idempotent_cmdlet_runs_when_current_state_cannot_be_read() {
    let fixture = FakePowerShellFixture::new();
    fixture.change(|state| state["hides_active_servers"] = json!(true));
    let mut parameters =
        run("Set-CsPersistentChatActiveServer", json!({ "ActiveServers": ["b1", "b2"], "Confirm": false }));
    parameters["get"] = json!({ "cmdlet": "Get-CsService", "parameters": { "PersistentChatServer": true } });
    parameters["expect"] = json!("'b1' in result.ActiveServers");
    let fault = fixture.observe(&*fixture.action(parameters.clone())).await.expect_err("the active servers are hidden");
    assert_eq!(fault.code, "BTN-0554");
    parameters["repeatable"] = json!(true);
    let action = fixture.action(parameters);
    assert!(matches!(fixture.observe(&*action).await, Ok(DryRunObservation::CannotTell { .. })));
    fixture.act(&*action).await.expect("done");
    assert_eq!(fixture.state()["pools"][0]["active"], json!(["b1", "b2"]));
}

#[tokio::test]
async fn read_only_cmdlet_step_fails_when_result_is_unexpected() {
    let fixture = FakePowerShellFixture::new();
    let check = |state: &str| {
        let mut parameters = run("Get-CsPersistentChatState", json!({ "Identity": format!("service:{POOL}") }));
        parameters["get"] = parameters["run"].clone();
        parameters["expect"] = json!(format!("result.PoolState == '{state}'"));
        fixture.action(parameters)
    };
    let action = check("Normal");
    let effect = fixture.act(&*action).await.expect("as expected");
    assert_eq!((effect.changed, &effect.data["PoolState"]), (Some(false), &json!("Normal")));
    assert_eq!(fixture.calls().len(), 1, "the cmdlet is called once");
    let failure = fixture.act(&*check("FailedOver")).await.expect_err("the pool is not failed over");
    assert!(matches!(&failure, ActionFailure::Failed(fault) if fault.code == "BTN-0570"), "{failure:?}");
    assert!(message(&failure).contains("\"PoolState\":\"Normal\"}; expected "), "{failure}");
}

#[test]
fn invalid_powershell_parameters_are_rejected_before_execution() {
    let refused = |change: &dyn Fn(&mut Value)| {
        let mut parameters = fail_over();
        parameters["shell"] = json!("/opt/pwsh");
        change(&mut parameters);
        let action = Action::parse("exec.powershell", &parameters).expect("parameters");
        bind(&action).err().expect("refused").code
    };
    assert_eq!(refused(&|p| p["shell"] = json!("pwsh")), "BTN-0531");
    assert_eq!(refused(&|p| p["modules"] = json!(["../x"])), "BTN-0551");
    assert_eq!(refused(&|p| p["run"]["cmdlet"] = json!("calc; Get-X")), "BTN-0551");
    assert_eq!(refused(&|p| p["get"]["cmdlet"] = json!("Set-CsPersistentChatState")), "BTN-0551");
    assert_eq!(refused(&|p| p["expect"] = Value::Null), "BTN-0551");
    assert_eq!(refused(&|p| p["expect"] = json!("result ==")), "BTN-0551");
    assert_eq!(refused(&|p| p["run"]["parameters"]["ErrorAction"] = json!("SilentlyContinue")), "BTN-0551");
}

#[test]
fn agent_policy_must_allow_powershell_and_every_cmdlet_used() {
    let mut parameters = fail_over();
    parameters["shell"] = json!("/opt/pwsh");
    let action = Action::parse("exec.powershell", &parameters).expect("parameters");
    let check = |policy: &str| {
        let policy = Policy::parse(std::path::Path::new("/policy"), policy).expect("a policy");
        policy.check(&policy_requirements(&action)).map_err(|fault| fault.code)
    };
    assert_eq!(check("programs = ['/opt/pwsh']"), Err("BTN-0407".to_owned()));
    assert_eq!(check("programs = ['/opt/pwsh']\ncmdlets = ['Set-CsPersistentChatState']"), Err("BTN-0407".to_owned()));
    assert_eq!(check("cmdlets = ['*-CsPersistentChatState']"), Err("BTN-0403".to_owned()));
    assert_eq!(check("programs = ['/opt/pwsh']\ncmdlets = ['*-CsPersistentChatState']"), Ok(()));
}

#[tokio::test]
async fn simulated_powershell_rejects_unsupported_command_lines() {
    let fixture = FakePowerShellFixture::new();
    for arguments in [vec!["-Command", "Get-CsService"], vec![], vec!["-NoProfile", "-EncodedCommand", "ZQBjAGgAbwA="]]
    {
        let output =
            std::process::Command::new(fixture.path("pwsh")).args(&arguments).output().expect("the fake shell runs");
        assert_eq!(output.status.code(), Some(64), "{arguments:?}");
    }
    assert!(fixture.calls().is_empty());
}
