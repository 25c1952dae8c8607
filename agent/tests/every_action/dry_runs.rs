//! Tests that a dry run finds a program that could not be started.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use baton_agent::{bind, runner::ActionRunner, system::HostServiceEnvironment};
use baton_model::action::Action;
use serde_json::json;

use super::agent_process::{StaticSecretProvider, policy};

#[tokio::test]
async fn dry_run_fails_unless_program_is_executable() {
    let runner = ActionRunner {
        policy: Arc::new(ArcSwap::from_pointee(policy())),
        secrets: Arc::new(StaticSecretProvider),
        host: HostServiceEnvironment::default(),
        bind: Arc::new(bind),
    };
    let directory = tempfile::tempdir().expect("a directory");
    let [missing, plain] = ["missing", "plain"].map(|name| directory.path().join(name).display().to_string());
    fs::write(&plain, "not executable").expect("written");
    fs::set_permissions(&plain, Permissions::from_mode(0o644)).expect("the mode is set");

    for name in ["exec.run", "exec.check", "wait.until"] {
        let dry_run = async |program: &str| {
            let action = Action::parse(name, &json!({ "argv": [program] })).expect("valid parameters");
            runner.dry_run(&action, Duration::from_secs(60)).await
        };

        dry_run("/bin/true").await.expect("the program can start");
        for (program, reason) in [(missing.as_str(), "No such file"), (plain.as_str(), "not an executable file")] {
            let fault = dry_run(program).await.expect_err("the program cannot start");
            assert_eq!(fault.code, "BTN-0441", "{name}: {fault}");
            assert!(fault.message.contains(program) && fault.message.contains(reason), "{name}: {fault}");
        }
    }
}
