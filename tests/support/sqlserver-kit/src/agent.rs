//! Runs the agent's own actions against the servers, as a task of the agent does.

use std::{cell::Cell, collections::BTreeMap, path::Path, sync::Arc};

use anyhow::{Context as _, Result, anyhow, bail};
use async_trait::async_trait;
// Only its implementations of `BindAction` are used.
use baton_agent_actions as _;
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess, BindAction as _, HostAction},
    policy::Policy,
    secrets::{Secret, SecretProvider},
    system::HostServiceEnvironment,
};
use baton_model::{
    action::Action,
    ids::{HostName, StepId, TaskId},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::{fixture::CaseFixture, servers::ServerId};

const POLICY: &str = "paths = ['/**']\nsecrets = ['*']\ndatabases = ['*']";

/// The passwords of the servers file, as secrets named S1, S2 and S3.
struct ServerPasswords(BTreeMap<String, String>);

#[async_trait]
impl SecretProvider for ServerPasswords {
    async fn secret(&self, name: &str) -> Result<Secret, Fault> {
        Ok(Secret::new(self.0.get(name).cloned().expect("connections name only the servers' passwords")))
    }
}

/// Binds only the actions for SQL Server, so that the lab need not link all the others.
fn bind(action: &Action) -> Result<Box<dyn HostAction>> {
    Ok(match action {
        Action::MssqlAgSynchronized(params) => params.bind()?,
        Action::MssqlAgRole(params) => params.bind()?,
        Action::MssqlAgSample(params) => params.bind()?,
        Action::MssqlAgFailover(params) => params.bind()?,
        Action::MssqlAgForceFailover(params) => params.bind()?,
        Action::MssqlAgFence(params) => params.bind()?,
        Action::MssqlAgDemote(params) => params.bind()?,
        Action::MssqlAgRequireSecondaries(params) => params.bind()?,
        Action::MssqlAgResume(params) => params.bind()?,
        Action::MssqlAgSuspend(params) => params.bind()?,
        Action::MssqlAgSetMode(params) => params.bind()?,
        Action::MssqlAgAdd(params) => params.bind()?,
        Action::MssqlAgApplyLogs(params) => params.bind()?,
        Action::MssqlAgJoin(params) => params.bind()?,
        Action::MssqlAgLeave(params) => params.bind()?,
        Action::MssqlBackup(params) => params.bind()?,
        Action::MssqlRestore(params) => params.bind()?,
        Action::MssqlKillConnections(params) => params.bind()?,
        Action::MssqlLogShippingState(params) => params.bind()?,
        Action::MssqlLogShippingRemove(params) => params.bind()?,
        Action::MssqlLogShippingCopy(params) => params.bind()?,
        Action::MssqlLogShippingApply(params) => params.bind()?,
        Action::MssqlLogShippingRecover(params) => params.bind()?,
        Action::MssqlLogShippingFence(params) => params.bind()?,
        Action::MssqlLogShippingPrimary(params) => params.bind()?,
        Action::MssqlLogShippingSecondary(params) => params.bind()?,
        Action::SqlQuery(params) => params.bind()?,
        other => bail!("{} is not an action for SQL Server", other.name()),
    })
}

pub struct AgentActions<'a> {
    fixture: &'a CaseFixture<'a>,
    /// Takes the place of the agent's directory for a failover group.
    state: tempfile::TempDir,
    steps: Cell<u32>,
}

impl<'a> AgentActions<'a> {
    pub fn new(fixture: &'a CaseFixture<'a>) -> Result<Self> {
        Ok(Self { fixture, state: tempfile::tempdir()?, steps: Cell::new(0) })
    }

    fn connection(&self, id: ServerId) -> Value {
        let server = &self.fixture.servers.file.servers[id as usize];
        json!({
            "kind": "sqlserver", "host": server.host, "port": server.port, "database": "master", "user": server.user,
            "password": { "pieces": [{ "secret": id }] }, "tls": server.tls, "ca_file": server.ca_file,
            "server_name": self.fixture.server_name(id), "connect_timeout": "15s",
        })
    }

    /// Runs an action on the case's availability group.
    pub async fn on_group(&self, action: &str, id: ServerId, mut params: Value) -> Result<ActionSuccess> {
        params["group"] = json!(self.fixture.name("ag1"));
        params["replicas"] = self.fixture.servers.ids().into_iter().map(|id| self.connection(id)).collect();
        self.run(action, id, params).await
    }

    /// Runs an action on one of the case's databases.
    pub async fn on_database(
        &self,
        action: &str,
        id: ServerId,
        name: &str,
        mut params: Value,
    ) -> Result<ActionSuccess> {
        params["database"] = json!(self.fixture.name(name));
        self.run(action, id, params).await
    }

    async fn run(&self, name: &str, id: ServerId, mut params: Value) -> Result<ActionSuccess> {
        params["connection"] = self.connection(id);
        self.steps.set(self.steps.get() + 1);
        self.perform(name, &params).await.with_context(|| format!("{name} on {id:?}"))
    }

    /// Runs the action. If it changes anything, its own check must then find the desired state, because the agent relies
    /// on that check after a crash.
    async fn perform(&self, name: &str, params: &Value) -> Result<ActionSuccess> {
        let parsed = Action::parse(name, params).map_err(|error| anyhow!("{error}"))?;
        let action = bind(&parsed)?;
        let result = action.act(&self.context()?).await;
        let result = match result {
            Ok(success) if parsed.is_check() => return Ok(success),
            Ok(success) => Ok(success),
            Err(ActionFailure::Failed(fault)) => return Err(fault.into()),
            Err(ActionFailure::UnknownOutcome(fault)) => Err(fault),
        };
        match (action.observe(&self.context()?).await?, result) {
            (DryRunObservation::InPlace { .. }, Ok(success)) => Ok(success),
            (_, Err(fault)) => bail!("the outcome is unknown: {fault}"),
            (observation, Ok(success)) => bail!("it reported {:?}, but then observed {observation:?}", success.summary),
        }
    }

    fn context(&self) -> Result<ActionContext> {
        let servers = self.fixture.servers;
        let step = self.steps.get().to_string();
        let run_directory = self.state.path().join("kit-1");
        let directory = run_directory.join(&step);
        std::fs::create_dir_all(&directory)?;
        let password = |id: ServerId| (format!("{id:?}"), servers.file.servers[id as usize].password.clone());
        let task = TaskId {
            run: "kit-1".parse().expect("a valid run name"),
            step: StepId(step),
            host: HostName::new("kit").expect("a valid host name"),
            attempt: 1,
        };
        Ok(ActionContext::new(ActionContextOptions {
            task: Some(task),
            directory: Some(directory),
            run_directory: Some(run_directory),
            policy: Arc::new(Policy::parse(Path::new("policy.toml"), POLICY).expect("a valid policy")),
            secrets: Arc::new(ServerPasswords(servers.ids().into_iter().map(password).collect())),
            host: HostServiceEnvironment::default(),
            timeout: servers.timeout(),
            cancel: CancellationToken::new(),
            progress: None,
        })?)
    }
}
