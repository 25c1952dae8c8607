//! Test support for actions: a context with a policy, secrets and temporary directories.
#![cfg(unix)]

pub mod loopback;
#[cfg(target_os = "linux")]
pub mod ports;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ProgressNote},
    policy::Policy,
    secrets::{Secret, SecretProvider},
    system::HostServiceEnvironment,
};
use baton_model::{
    ids::{HostName, StepId, TaskId},
    outcome::Fault,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A temporary run directory that provides contexts for steps.
pub struct ActionTestFixture {
    pub directory: tempfile::TempDir,
    pub host: HostServiceEnvironment,
    pub secrets: BTreeMap<String, String>,
    /// The text of the agent's policy file, which limits what actions may access. The default allows everything.
    pub policy: &'static str,
    pub cancel: CancellationToken,
    /// Whether to simulate a dry run, as in `baton plan`. The contexts then have no run directory.
    pub is_dry_run: bool,
}

const ALLOW_ALL_POLICY: &str =
    "services=['*']\npaths=['/**']\nprograms=['/**']\nusers=['*']\nsecrets=['*']\ncmdlets=['*']\ndatabases=['*']";

struct StaticSecretProvider(BTreeMap<String, String>);

#[async_trait]
impl SecretProvider for StaticSecretProvider {
    async fn secret(&self, name: &str) -> Result<Secret, Fault> {
        Ok(Secret::new(self.0.get(name).cloned().expect("the test gives every secret that it names")))
    }
}

impl ActionTestFixture {
    #[allow(clippy::new_without_default, reason = "it creates a directory")]
    pub fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let (secrets, cancel) = (BTreeMap::new(), CancellationToken::new());
        Self {
            directory,
            host: HostServiceEnvironment::default(),
            secrets,
            policy: ALLOW_ALL_POLICY,
            cancel,
            is_dry_run: false,
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().canonicalize().expect("the temporary directory exists").join(name)
    }

    /// Creates a file in the fixture's temporary directory and returns its path.
    pub fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        std::fs::write(self.path(name), bytes).expect("written");
        self.path(name).to_str().expect("text").to_owned()
    }

    /// Creates an executable bash script in the fixture's temporary directory and returns its path.
    pub fn script(&self, name: &str, body: &str) -> String {
        let path = self.file(name, format!("#!/bin/bash\n{body}\n"));
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&path, mode).expect("mode set");
        path
    }

    pub fn context(&self, step: &str, timeout: Duration) -> ActionContext {
        self.context_with_notes(step, timeout).0
    }

    pub fn context_with_notes(&self, step: &str, timeout: Duration) -> (ActionContext, mpsc::Receiver<ProgressNote>) {
        let run_directory = self.path("run");
        let task = run_directory.join(step.replace('/', "_"));
        std::fs::create_dir_all(&task).expect("the task directory is created");
        let (progress, notes) = mpsc::channel(64);
        let context = ActionContext::new(ActionContextOptions {
            task: Some(TaskId {
                run: "pom-1".parse().expect("a run"),
                step: StepId(step.to_owned()),
                host: HostName::new("h1").expect("a name"),
                attempt: 1,
            }),
            directory: Some(task),
            run_directory: (!self.is_dry_run).then_some(run_directory),
            progress: Some(progress),
            ..self.sample_options(timeout)
        });
        (context.expect("a context"), notes)
    }

    /// The context of a sample, which belongs to no task.
    #[allow(dead_code, reason = "baton-agent-host includes this file in its tests")]
    pub fn sample_context(&self, timeout: Duration) -> ActionContext {
        ActionContext::new(self.sample_options(timeout)).expect("a context")
    }

    fn sample_options(&self, timeout: Duration) -> ActionContextOptions {
        ActionContextOptions {
            task: None,
            directory: None,
            run_directory: None,
            policy: Arc::new(Policy::parse(Path::new("/policy"), self.policy).expect("a policy")),
            secrets: Arc::new(StaticSecretProvider(self.secrets.clone())),
            host: self.host.clone(),
            timeout,
            cancel: self.cancel.clone(),
            progress: None,
        }
    }
}

/// Whether the test runs as root. If not, this prints a notice and the calling test skips its checks.
pub fn is_root() -> bool {
    if rustix::process::geteuid().is_root() {
        return true;
    }
    assert!(std::env::var_os("CI").is_none(), "this test needs root");
    eprintln!("NOT TRIED: this test needs root");
    false
}

/// Defines `bind` and `action` for these variants of `Action`. A crate's tests cannot use `baton_agent_actions::bind`,
/// which depends on every subject.
#[macro_export]
macro_rules! test_binder {
    ($($variant:ident),*) => {
        pub fn bind(
            action: &baton_model::action::Action,
        ) -> Result<Box<dyn baton_agent_host::action::HostAction>, baton_model::outcome::Fault> {
            match action {
                $(baton_model::action::Action::$variant(params) => baton_agent_host::action::BindAction::bind(params),)*
                other => panic!("add {} to test_binder!", other.name()),
            }
        }

        pub fn action(name: &str, params: serde_json::Value) -> Box<dyn baton_agent_host::action::HostAction> {
            bind(&baton_model::action::Action::parse(name, &params).expect("parameters")).expect("valid parameters")
        }
    };
}
