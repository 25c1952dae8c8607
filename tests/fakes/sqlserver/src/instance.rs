//! The process of one simulated SQL Server instance: its sessions, its clock, and its access to the shared state.
//!
//! To make progress, the process locks the state directory, advances the simulation, executes part of a SQL batch,
//! saves and unlocks. No lock is held across an await. Every loop exits on the shutdown token.

use crate::directory::{ProcessLivenessFile, SimulationStateDirectory, SimulationStateError};
use crate::interface::{
    SqlBackend, SqlLoginRequest, SqlLoginResult, SqlResponsePart, SqlServerMessage, SqlSessionId, SqlSessionRequest,
};
use crate::sql::batch::{SqlBatchExecutor, SqlBatchProgress, SqlExecutionContext};
use crate::sql::run::check_database_access;
use crate::sql::session::SqlSessionRegistry;
use crate::world::fault::ClientConnectionMode;
use crate::world::{ProcessStates, SimulationState, SqlError};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Returns the current time in Unix milliseconds.
pub type UnixClock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// The system's wall clock.
pub fn system_clock() -> UnixClock {
    Arc::new(|| {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}

/// How often the simulation advances in the background.
const TICK: Duration = Duration::from_millis(50);
/// An instance skips its periodic update of the simulation if any instance has updated it within this many
/// milliseconds.
const RECENT_MS: i64 = 25;
/// Maximum sleep between two polls of a waiting batch.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of batch steps per lock acquisition.
const STEPS_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum SqlServerStartError {
    #[error(transparent)]
    Directory(#[from] SimulationStateError),
    #[error("instance {0} is not defined in the simulation")]
    Unknown(String),
}

pub struct SimulatedSqlServerProcess {
    name: String,
    directory: SimulationStateDirectory,
    clock: UnixClock,
    liveness: ProcessLivenessFile,
    inner: Mutex<SqlServerProcessState>,
    stopping: CancellationToken,
}

#[derive(Default)]
struct SqlServerProcessState {
    sessions: SqlSessionRegistry,
    disconnect_tokens: BTreeMap<SqlSessionId, CancellationToken>,
    /// The simulation state as last read or written, together with its serialized bytes. It is `None` after a failed
    /// change, which forces a reload.
    last: Option<(Vec<u8>, SimulationState)>,
}

/// Access to the shared simulation state and to this process's sessions. It may be used only while the state directory
/// is locked.
struct LockedSimulationState<'a> {
    inner: &'a mut SqlServerProcessState,
    world: SimulationState,
    alive: ProcessStates,
}

impl SimulatedSqlServerProcess {
    /// Starts the instance. Its availability replicas then determine their roles, and its databases run recovery.
    pub fn start(
        directory: &Path,
        name: &str,
        clock: UnixClock,
        stopping: CancellationToken,
    ) -> Result<Arc<SimulatedSqlServerProcess>, SqlServerStartError> {
        let directory = SimulationStateDirectory::new(directory);
        let (_, world) = directory.load()?;
        let known = world.server(name).ok_or_else(|| SqlServerStartError::Unknown(name.to_owned()))?;
        let name = known.name.clone();
        let liveness = directory.register_instance(&name)?;
        let instance = Arc::new(SimulatedSqlServerProcess {
            name,
            directory,
            clock,
            liveness,
            inner: Mutex::new(SqlServerProcessState::default()),
            stopping,
        });
        let own = instance.name.clone();
        instance.with_locked_state(|state| {
            let now = state.world.clock;
            state.world.start(&own, now);
        })?;
        Ok(instance)
    }

    /// Advances the simulation periodically until the process stops.
    pub async fn tick(self: Arc<Self>) {
        let mut interval = tokio::time::interval(TICK);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.stopping.cancelled() => return,
                _ = interval.tick() => {}
            }
            self.liveness.heartbeat();
            if let Err(error) = self.advance_clock() {
                eprintln!("{}: {error}", self.name);
            }
            if self.clients() == ClientConnectionMode::Refused {
                self.close_all_sessions();
            }
        }
    }

    /// The address at which the instance should listen.
    pub fn address(&self) -> Result<String, SqlServerStartError> {
        let (_, world) = self.directory.load()?;
        Ok(world.servers[&self.name].address.clone())
    }

    /// The listener addresses of the availability groups for which this instance is primary, as of the last tick.
    pub fn listener_addresses(&self) -> Vec<String> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((_, world)) = &inner.last else { return Vec::new() };
        let leads = |group: &&crate::world::group::AvailabilityGroup| {
            group.replicas.get(&self.name).is_some_and(|replica| replica.is_primary() && !replica.taken_offline)
        };
        world
            .groups
            .values()
            .filter(leads)
            .filter_map(|group| group.listener.as_ref().map(|listener| listener.address.clone()))
            .collect()
    }

    /// Whether connections must be encrypted.
    pub fn forces_encryption(&self) -> Result<bool, SqlServerStartError> {
        let (_, world) = self.directory.load()?;
        Ok(world.servers[&self.name].force_encryption)
    }

    /// Returns whether the instance accepts, refuses or ignores client connections, according to its cached simulation
    /// state.
    pub fn clients(&self) -> ClientConnectionMode {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.last.as_ref().and_then(|(_, world)| world.clients.get(&self.name).copied()).unwrap_or_default()
    }

    /// Advances the simulation, unless another instance has just done so.
    fn advance_clock(&self) -> Result<(), SimulationStateError> {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let locked = self.directory.lock()?;
        let (mut bytes, mut world) = self.directory.reload(inner.last.take())?;
        let now = (self.clock)();
        if !(0..RECENT_MS).contains(&(now - world.clock)) {
            let alive = self.directory.alive(&world, Some(&self.name));
            world.advance(now, &alive);
            bytes = self.directory.update(&bytes, &world)?;
        }
        drop(locked);
        inner.cache_state(&self.name, bytes, world);
        Ok(())
    }

    /// Takes the state lock, advances the simulation to the current time, and calls the given function. Then closes
    /// sessions whose database is no longer available.
    fn with_locked_state<T>(
        &self,
        action: impl FnOnce(&mut LockedSimulationState<'_>) -> T,
    ) -> Result<T, SimulationStateError> {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let locked = self.directory.lock()?;
        let (before, mut world) = self.directory.reload(inner.last.take())?;
        let alive = self.directory.alive(&world, Some(&self.name));
        world.advance((self.clock)(), &alive);
        let mut state = LockedSimulationState { inner: &mut inner, world, alive };
        let result = action(&mut state);
        let LockedSimulationState { world, alive, .. } = state;
        let mut world = world;
        world.advance(world.clock, &alive);
        let after = self.directory.update(&before, &world)?;
        drop(locked);
        inner.cache_state(&self.name, after, world);
        Ok(result)
    }

    fn close_all_sessions(&self) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let all: Vec<SqlSessionId> = inner.disconnect_tokens.keys().copied().collect();
        for spid in all {
            inner.close(spid);
        }
    }

    /// Waits while the instance is set to be unresponsive to clients.
    async fn wait_while_unresponsive(&self) {
        while self.clients() == ClientConnectionMode::Silent {
            tokio::select! {
                () = self.stopping.cancelled() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Writes a request into the statement log, as a line of JSON, before the request has any effect.
    fn record(&self, spid: SqlSessionId, request: &SqlSessionRequest) {
        let (user, application) = {
            let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
            let session = inner.sessions.all.get(&spid);
            session.map_or_else(Default::default, |entry| (entry.user.clone(), entry.application.clone()))
        };
        let (text, values) = match request {
            SqlSessionRequest::Batch(text) => (text.clone(), Vec::new()),
            SqlSessionRequest::Procedure { name, parameters } => {
                let texts: Vec<String> =
                    parameters.iter().map(|entry| crate::sql::value::format_value(&entry.value)).collect();
                match (name.eq_ignore_ascii_case("sp_executesql"), texts.first()) {
                    (true, Some(statement)) => (statement.clone(), texts[1..].to_vec()),
                    _ => (format!("EXEC {name}"), texts),
                }
            }
        };
        let line = serde_json::json!({
            "at": (self.clock)(), "spid": spid, "login": user, "application": application, "text": text, "values": values,
        });
        if let Err(error) = self.directory.record_statement(&self.name, &format!("{line}\n")) {
            eprintln!("{}: {error}", self.name);
        }
    }
}

impl SqlServerProcessState {
    /// Caches the saved state, and closes sessions whose database is no longer available.
    fn cache_state(&mut self, instance: &str, bytes: Vec<u8>, world: SimulationState) {
        for spid in self.sessions.stale(&world, instance) {
            self.close(spid);
        }
        self.last = Some((bytes, world));
    }

    fn close(&mut self, spid: SqlSessionId) {
        if let Some(cut) = self.disconnect_tokens.get(&spid) {
            cut.cancel();
        }
        self.sessions.all.remove(&spid);
    }
}

/// Checks a login before a session is opened. Returns the database name, or the rejection for the client.
fn check_login(world: &SimulationState, instance: &str, login: &SqlLoginRequest) -> Result<String, SqlLoginResult> {
    let failed = |error: SqlError| Err(SqlLoginResult::Refused(error.messages(1)));
    let server = &world.servers[instance];
    let account = match (server.logins.get(&login.user.to_lowercase()), &login.ntlm) {
        (Some(account), Some(proof)) if proof.matches(&account.password) => account,
        (_, Some(_)) => return Err(SqlLoginResult::Refused(vec![crate::ntlm::refusal()])),
        // A name with a backslash is a Windows login, which SQL Server authentication cannot use.
        (Some(account), None) if account.password == login.password && !account.name.contains('\\') => account,
        (_, None) => return failed(SqlError::new(18456, &[&login.user])),
    };
    if account.disabled {
        return failed(SqlError::new(18470, &[&login.user]));
    }
    if server.force_encryption && !login.encrypted {
        return failed(SqlError::new(18456, &[&login.user]));
    }
    let requested = if login.database.is_empty() { account.default_database.as_str() } else { login.database.as_str() };
    Ok(requested.to_owned())
}

fn state_error_message(error: &SimulationStateError) -> SqlServerMessage {
    SqlServerMessage {
        class: 20,
        ..SqlError::unsupported(format_args!("its own state: {error}")).messages(1).remove(0)
    }
}

#[async_trait::async_trait]
impl SqlBackend for SimulatedSqlServerProcess {
    fn name(&self) -> &str {
        &self.name
    }

    async fn log_in(&self, login: SqlLoginRequest) -> SqlLoginResult {
        self.wait_while_unresponsive().await;
        let entered = self.with_locked_state(|state| {
            let LockedSimulationState { inner, world, .. } = state;
            let database = check_login(world, &self.name, &login)?;
            let now = world.clock;
            let account = world.servers[&self.name].logins[&login.user.to_lowercase()].name.clone();
            let spid = inner.sessions.open(&SqlLoginRequest { user: account, ..login.clone() }, "master", now);
            let alive = state.alive.clone();
            let host = SqlExecutionContext {
                world,
                sessions: &mut inner.sessions,
                alive: &alive,
                instance: &self.name,
                spid,
                to_disconnect: Vec::new(),
            };
            match check_database_access(&host, &database, &login.user, login.read_only_intent) {
                Ok(database) => {
                    if let Some(session) = inner.sessions.all.get_mut(&spid) {
                        crate::sql::batch::set_current_database(world, &self.name, session, &database);
                    }
                    let cut = CancellationToken::new();
                    inner.disconnect_tokens.insert(spid, cut.clone());
                    Ok((spid, database, cut))
                }
                Err(_) => {
                    inner.sessions.all.remove(&spid);
                    let refused = SqlError::new(4060, &[&database]).then(SqlError::new(18456, &[&login.user]));
                    Err(SqlLoginResult::Refused(refused.messages(1)))
                }
            }
        });
        match entered {
            Err(error) => SqlLoginResult::Refused(vec![state_error_message(&error)]),
            Ok(Err(other)) => other,
            Ok(Ok((spid, database, cut))) => {
                let messages = SqlError::new(5701, &[&database]).then(SqlError::new(5703, &[])).messages(1);
                SqlLoginResult::Accepted { spid, database, messages, disconnect: cut }
            }
        }
    }

    async fn execute(
        &self,
        spid: SqlSessionId,
        request: SqlSessionRequest,
        answers: mpsc::Sender<SqlResponsePart>,
        cancelled: CancellationToken,
    ) {
        self.wait_while_unresponsive().await;
        self.record(spid, &request);
        let mut batch = SqlBatchExecutor::new(&request);
        loop {
            let taken = self.with_locked_state(|state| {
                let LockedSimulationState { inner, world, alive } = state;
                if !inner.sessions.all.contains_key(&spid) {
                    return (vec![SqlResponsePart::Disconnect], SqlBatchProgress::Finished);
                }
                let mut host = SqlExecutionContext {
                    world,
                    sessions: &mut inner.sessions,
                    alive,
                    instance: &self.name,
                    spid,
                    to_disconnect: Vec::new(),
                };
                let mut step = SqlBatchProgress::Again;
                if cancelled.is_cancelled() {
                    batch.cancel(&mut host);
                    step = SqlBatchProgress::Finished;
                }
                for _ in 0..STEPS_MAX {
                    if step != SqlBatchProgress::Again {
                        break;
                    }
                    step = batch.step(&mut host);
                    // Advance the simulation before the batch's next step, so that a commit can be acknowledged without
                    // waiting for the next tick.
                    if matches!(step, SqlBatchProgress::Again) {
                        host.world.advance(host.world.clock, host.alive);
                    }
                }
                let cut = std::mem::take(&mut host.to_disconnect);
                for spid in cut {
                    inner.close(spid);
                }
                (batch.take_answers(), step)
            });
            let (result, step) = match taken {
                Ok(taken) => taken,
                Err(error) => {
                    let _ = answers.send(SqlResponsePart::Message(state_error_message(&error))).await;
                    return;
                }
            };
            if step == SqlBatchProgress::Die {
                kill_self();
            }
            let mut disconnected = false;
            for answer in result {
                disconnected |= answers.send(answer).await.is_err();
            }
            match step {
                SqlBatchProgress::Finished => return,
                SqlBatchProgress::Again if !disconnected => {}
                // The client has disconnected, so stop waiting. Effects that the statement has already started continue
                // in the simulation.
                SqlBatchProgress::Again | SqlBatchProgress::Wait { .. } if disconnected || answers.is_closed() => {
                    self.abandon(spid, &mut batch);
                    return;
                }
                SqlBatchProgress::Wait { until } => {
                    let remaining = u64::try_from(until.saturating_sub((self.clock)())).unwrap_or(0);
                    let delay = Duration::from_millis(remaining.max(1)).min(POLL_INTERVAL);
                    tokio::select! {
                        () = cancelled.cancelled() => {}
                        () = answers.closed() => {}
                        () = tokio::time::sleep(delay) => {}
                    }
                }
                SqlBatchProgress::Again | SqlBatchProgress::Die => {}
            }
        }
    }

    async fn reset(&self, spid: SqlSessionId) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(session) = inner.sessions.all.get_mut(&spid) {
            session.transaction = None;
            session.context.clear();
            session.implicit_transactions = false;
            session.abort_on_error = false;
            session.no_count = false;
        }
    }

    async fn log_out(&self, spid: SqlSessionId) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.sessions.all.remove(&spid);
        inner.disconnect_tokens.remove(&spid);
    }
}

impl SimulatedSqlServerProcess {
    fn abandon(&self, spid: SqlSessionId, batch: &mut SqlBatchExecutor) {
        let result = self.with_locked_state(|state| {
            let LockedSimulationState { inner, world, alive } = state;
            if inner.sessions.all.contains_key(&spid) {
                let mut host = SqlExecutionContext {
                    world,
                    sessions: &mut inner.sessions,
                    alive,
                    instance: &self.name,
                    spid,
                    to_disconnect: Vec::new(),
                };
                batch.cancel(&mut host);
            }
        });
        if let Err(error) = result {
            eprintln!("{}: {error}", self.name);
        }
    }
}

/// Kills this process with SIGKILL: nothing is flushed and no client is notified.
fn kill_self() -> ! {
    let me = rustix::process::getpid();
    let _ = rustix::process::kill_process(me, rustix::process::Signal::KILL);
    std::process::abort()
}
