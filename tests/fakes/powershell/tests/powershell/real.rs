//! Tests `exec.powershell` against a real PowerShell, and compares the simulated one with it.

use std::os::unix::fs::PermissionsExt as _;

use super::*;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/windows/baton-cmdlet.ps1");
const MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/powershell/modules");
const PASSWORD: &str = "h\u{e9} \"1\"\\\u{1F4A5}$x";

struct OneSecret;

#[async_trait]
impl SecretProvider for OneSecret {
    async fn secret(&self, _: &str) -> Result<Secret, Fault> {
        Ok(Secret::new(PASSWORD.to_owned()))
    }
}

/// A launcher of the real PowerShell that makes the sample module available.
struct RealPowerShell {
    directory: tempfile::TempDir,
    /// The agent's `powershell_script`.
    script: Option<PathBuf>,
}

impl RealPowerShell {
    fn find() -> Option<Self> {
        Self::with_arguments("\"$@\"")
    }

    /// Only Windows enforces the mode by policy, so the launcher enters it before it calls the script.
    fn constrained() -> Option<Self> {
        let command = r#"'$ExecutionContext.SessionState.LanguageMode = "ConstrainedLanguage"; $input | & '"'$4'""#;
        let shell = Self::with_arguments(&format!("\"$1\" \"$2\" -Command {command}"))?;
        Some(Self { script: Some(SCRIPT.into()), ..shell })
    }

    fn with_arguments(arguments: &str) -> Option<Self> {
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        let Some(pwsh) = std::env::split_paths(&search_path).map(|path| path.join("pwsh")).find(|path| path.is_file())
        else {
            eprintln!("NOT TRIED: pwsh is not on PATH. tests/run installs it from conda-forge.");
            return None;
        };
        let shell = Self { directory: tempfile::tempdir().expect("a directory"), script: None };
        let launcher = format!(
            "#!/bin/sh\nexport HOME={:?} PSModulePath={MODULES:?} POWERSHELL_TELEMETRY_OPTOUT=1\nexec {pwsh:?} {arguments}\n",
            shell.directory.path()
        );
        fs::write(shell.path("pwsh"), launcher).expect("written");
        fs::set_permissions(shell.path("pwsh"), fs::Permissions::from_mode(0o755)).expect("executable");
        Some(shell)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the outcome and the task's output.
    async fn act(&self, mut parameters: Value) -> (Result<ActionSuccess, ActionFailure>, String) {
        parameters["shell"] = json!(self.path("pwsh"));
        parameters["modules"] = parameters.get("modules").cloned().unwrap_or(json!(["Sample"]));
        let action = bind(&Action::parse("exec.powershell", &parameters).expect("parameters")).expect("valid");
        let context = ActionContext::new(ActionContextOptions {
            task: None,
            directory: None,
            run_directory: None,
            policy: Arc::new(Policy::unlimited()),
            secrets: Arc::new(OneSecret),
            host: HostServiceEnvironment { powershell_script: self.script.clone(), ..Default::default() },
            timeout: Duration::from_secs(100),
            cancel: CancellationToken::new(),
            progress: None,
        })
        .expect("a context");
        let outcome = action.act(&context).await;
        (outcome, format!("{:?}", context.output().finish().0))
    }
}

#[tokio::test]
async fn errors_that_cmdlet_handles_are_not_failures() {
    let Some(shell) = RealPowerShell::find() else { return };
    let (outcome, output) = shell.act(run("Get-Handled", json!({}))).await;
    assert_eq!(outcome.expect("a success").data, json!({ "State": "Ready" }));
    assert!(output.contains("WARNING: using the default") && output.contains("progress"), "{output}");
}

#[tokio::test]
async fn unhandled_non_terminating_error_stops_and_fails_cmdlet() {
    let Some(shell) = RealPowerShell::constrained() else { return };
    let (outcome, _) = shell.act(run("Set-Unhandled", json!({ "Path": shell.path("effect") }))).await;
    let Err(ActionFailure::Failed(fault)) = outcome else { panic!("{outcome:?}") };
    assert!(fault.code == "BTN-0552" && fault.message.contains("the store is offline [Offline"), "{fault}");
    assert!(!shell.path("effect").exists());
}

#[tokio::test]
async fn live_object_is_reduced_to_fit_result_limit() {
    let Some(mut shell) = RealPowerShell::find() else { return };
    shell.script = Some(SCRIPT.into());
    let (outcome, output) = shell.act(run("New-Item", json!({ "Path": shell.path("new") }))).await;
    assert_eq!(outcome.expect("a success").data["Name"], "new");
    assert!(shell.path("new").exists() && output.contains("nested properties are left out"), "{output}");
}

#[tokio::test]
async fn megabytes_of_messages_and_results_leave_outcome_known() {
    let Some(shell) = RealPowerShell::find() else { return };
    let success = shell.act(run("Get-Flood", json!({}))).await.0.expect("a success");
    assert!(success.data.is_null() && success.summary.contains("no result is registered"), "{}", success.summary);
}

#[tokio::test]
async fn misspelt_property_fails_check_with_its_name() {
    let Some(shell) = RealPowerShell::find() else { return };
    let get = json!({ "cmdlet": "Get-Item", "parameters": { "Path": SCRIPT }, "properties": ["Name", "Lenght"] });
    let failure = shell.act(json!({ "run": get, "get": get, "expect": "true" })).await.0.expect_err("no result");
    assert!(message(&failure).contains("BTN-0549") && message(&failure).contains("no property Lenght"), "{failure}");
}

#[tokio::test]
async fn values_and_secrets_arrive_unchanged_in_constrained_language_mode() {
    let Some(shell) = RealPowerShell::constrained() else { return };
    let value = json!(["'; calc; $(x) \u{e9}\n\"", "2024-01-01T00:00:00Z", [], [null], { "Keys": 1.5 }, true, -7]);
    let secret = json!({ "pieces": [{ "secret": "admin" }] });
    let call = json!({
        "cmdlet": "Get-Echo", "parameters": { "Value": value },
        "credentials": { "Credential": { "user": r"CORP\ana", "password": secret } },
        "secure_strings": { "Key": secret },
        "properties": ["Password", "Key", "User", "Value", "Mode"],
    });
    let success = shell.act(json!({ "run": call, "get": call, "expect": "true" })).await.0.expect("a success");
    let expected = json!({
        "Value": value, "User": r"CORP\ana", "Password": PASSWORD, "Key": PASSWORD, "Mode": "ConstrainedLanguage",
    });
    assert_eq!(success.data, expected);
    assert!(success.summary.contains("[secret admin]") && !success.summary.contains("$x"), "{}", success.summary);
}

#[tokio::test]
async fn simulated_powershell_replies_as_real_one_does() {
    let Some(real) = RealPowerShell::find() else { return };
    let fake = FakePowerShellFixture::new();
    fake.change(|state| state["modules"] = json!(["Sample"]));
    // The simulator has the wording of Windows PowerShell 5.1, which differs for an unknown cmdlet.
    let normalize = |outcome: Result<ActionSuccess, ActionFailure>| {
        outcome.map(|success| success.data).map_err(|failure| {
            let text = message(&failure).replace("as a name of", "as the name of");
            text.replace("executable program", "operable program")
        })
    };
    for (module, cmdlet, parameters) in [
        ("Sample", "Get-CsPersistentChatState", json!({})),
        ("Sample", "Get-CsPersistentChatState", json!({ "Pool": "x" })),
        ("Sample", "Get-CsNothing", json!({})),
        ("Absent", "Get-CsPersistentChatState", json!({})),
    ] {
        let mut call = run(cmdlet, parameters);
        call["modules"] = json!([module]);
        let simulated = fake.act(&*fake.action(call.clone())).await;
        assert_eq!(normalize(simulated), normalize(real.act(call).await.0));
    }
}
