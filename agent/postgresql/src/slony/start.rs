//! `slony.start`: starts the slon daemons that are not running. A second slon for the same node would exit and delete
//! the first one's pid file, so both the process table and the database's sessions are checked first.

use std::{io::Write, path::PathBuf, process::Stdio, time::Duration};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    system::{
        ownership,
        program::detach,
        users::{self, OsUser},
    },
};
use baton_model::{
    action::slony::SlonyStartParams,
    outcome::{DryRunObservation, Fault},
};
use baton_platform::private_files;
use serde_json::json;
use tokio::process::Command;

use super::{
    combine_observations,
    coverage::describe_stale_tables,
    daemon::{ProcessFilter, ProcessSnapshot, find_slon_of, find_slons},
    join_summaries,
    node::SlonyNode,
    slonik::{escaped, find_program},
    state::connect_and_read_status,
};
use crate::PostgreSql;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a start script. A script that takes longer is left running, because it may be running slon in
/// the foreground.
const START_SCRIPT_TIMEOUT: Duration = Duration::from_secs(20);
/// Arguments that make slon check for changes every 200 ms (`-s`) and create a SYNC event at least every second (`-t`).
/// With Slony's defaults, a failover could lose several seconds of changes.
const SLON_TUNING_ARGUMENTS: [&str; 4] = ["-s", "200", "-t", "1000"];
/// The directory for the password file and the log of a slon that the agent starts itself.
const RUN_DIRECTORY: &str = "/run/baton/slon";

enum SlonProcessState {
    Running(String),
    NotRunning,
}

async fn check_slon_running(node: &SlonyNode, context: &ActionContext) -> Result<SlonProcessState, Fault> {
    let target = &node.target;
    let mut unidentified = Vec::new();
    for slon in find_slons(context).await? {
        match slon.serves(&target.host, target.port, &target.database) {
            Some(true) => return Ok(SlonProcessState::Running(slon.describe())),
            Some(false) => {}
            None => unidentified.push(slon.describe()),
        }
    }
    // Also look for slon sessions in the database. This detects a slon that was started in another way or runs on
    // another host.
    if connect_and_read_status(node, context).await?.1.is_some_and(|view| view.slons > 0) {
        return Ok(SlonProcessState::Running("detected by its database sessions".to_owned()));
    }
    if unidentified.is_empty() {
        return Ok(SlonProcessState::NotRunning);
    }
    let message = format!("cannot determine whether these slon processes serve {node}: {}", unidentified.join(", "));
    Err(Fault::new(
        btn::SLON_ALREADY_RUNNING,
        message,
        "Stop them (slony.stop), then retry. A second slon for the same node would disrupt the first.",
    ))
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyStartParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut parts = Vec::new();
        for node in SlonyNode::all(&self.server, &self.databases, &self.cluster, context).await? {
            let result = match check_slon_running(&node, context).await? {
                SlonProcessState::Running(detail) => Ok(format!("slon is running: {detail}")),
                SlonProcessState::NotRunning => Err(match self.scripts.get(&node.database) {
                    Some(script) => format!("run {script}"),
                    None => "start slon".to_owned(),
                }),
            };
            parts.push((node.label(), result));
        }
        for (name, script) in &self.watchdogs {
            let result = match find_watchdog_processes(name, self, context).await?.first() {
                Some(process) => Ok(format!("running: {}", process.describe())),
                None => Err(format!("run {script}")),
            };
            parts.push((name.clone(), result));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut parts = Vec::new();
        let mut changed = false;
        for node in SlonyNode::all(&self.server, &self.databases, &self.cluster, context).await? {
            if let SlonProcessState::Running(detail) = check_slon_running(&node, context).await? {
                parts.push((node.label(), format!("already running ({detail})")));
                continue;
            }
            match self.scripts.get(&node.database) {
                Some(script) => run_script(script, self.user.as_deref(), &node.label(), context).await?,
                None => start_directly(self.user.as_deref(), &node)?,
            }
            changed = true;
            parts.push((node.label(), wait_for_slon(&node, context).await?));
        }
        for (name, was_started) in start_watchdogs(self, context).await? {
            changed |= was_started;
            parts.push((name, if was_started { "started" } else { "already running" }.to_owned()));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), json!(null)))
    }
}

/// Finds the running processes of the named watchdog program, which restarts slon when it exits.
async fn find_watchdog_processes(
    name: &str,
    start: &SlonyStartParams,
    context: &ActionContext,
) -> Result<Vec<ProcessSnapshot>, Fault> {
    let (programs, arguments_contain) = ([name.to_owned()], start.arguments_contain.as_deref());
    ProcessFilter { programs: Some(&programs), arguments_contain }.find(context).await
}

/// Starts the slon watchdogs that are not running. Returns each watchdog's name and whether it had to be started.
async fn start_watchdogs(start: &SlonyStartParams, context: &ActionContext) -> Result<Vec<(String, bool)>, Fault> {
    let mut results = Vec::new();
    for (name, script) in &start.watchdogs {
        let is_missing = find_watchdog_processes(name, start, context).await?.is_empty();
        if is_missing {
            run_script(script, start.user.as_deref(), name, context).await?;
        }
        while find_watchdog_processes(name, start, context).await?.is_empty() {
            if !context.sleep(POLL_INTERVAL).await {
                let message = format!("the watchdog start script {script} finished, but no {name} process is running");
                return Err(Fault::new(
                    btn::SLON_NOT_STARTED,
                    message,
                    "Run the script manually and check its output.",
                ));
            }
        }
        results.push((name.clone(), is_missing));
    }
    Ok(results)
}

/// Waits until slon is connected. If the database has no Slony schema yet, a running process is enough.
async fn wait_for_slon(node: &SlonyNode, context: &ActionContext) -> Result<String, Fault> {
    let (session, initial_view) = connect_and_read_status(node, context).await?;
    // Not an error by itself, because early versions of slon start anyway.
    let stale_tables = if initial_view.is_some() { describe_stale_tables(&session, node).await? } else { None };
    if let Some(text) = &stale_tables {
        context.progress(text, None);
    }

    loop {
        let view = super::state::read_node_status(&session, node).await?;
        let process = find_slon_of(node, context).await?;
        match (&view, &process) {
            (Some(view), _) if view.slons > 0 => return Ok("slon started".to_owned()),
            (None, Some(process)) => {
                return Ok(format!("slon started and is waiting for the Slony schema ({})", process.describe()));
            }
            _ => {}
        }
        if !context.sleep(POLL_INTERVAL).await {
            let results = process.map_or("no slon process is running".to_owned(), |process| {
                format!("it is running as {}", process.describe())
            });
            return Err(Fault::new(
                btn::SLON_NOT_STARTED,
                format!("{node}: slon was started but did not connect in time; {results}"),
                stale_tables.unwrap_or_else(|| "Check the slon log.".to_owned()),
            ));
        }
    }
}

fn lookup_user(user: &str) -> Result<OsUser, Fault> {
    users::find_local(user).ok_or_else(|| {
        Fault::new(
            btn::NO_SLON_USER,
            format!("cannot start slon: there is no user {user:?} on this host"),
            "Correct the step's \"user\" parameter.",
        )
    })
}

fn detach_command(command: &mut Command, user: Option<&str>) -> Result<(), Fault> {
    // Detach the process from the agent, because slon must keep running after the task ends.
    detach(command, user.map(lookup_user).transpose()?.as_ref());
    command.current_dir("/").stdin(Stdio::null());
    Ok(())
}

/// Runs a start script. `label` names its purpose in error messages.
async fn run_script(script: &str, user: Option<&str>, label: &str, context: &ActionContext) -> Result<(), Fault> {
    let failed = |reason: String| {
        Fault::new(
            btn::SLON_NOT_STARTED,
            format!("cannot run the start script {script} ({label}): {reason}"),
            "Run the script manually and check its output.",
        )
    };
    // Send the script's output to a file instead of a pipe. The slon daemon inherits the descriptor, so a pipe would
    // either stay open or break when the task ends.
    let output = tempfile::NamedTempFile::new().map_err(|error| failed(error.to_string()))?;
    let file = || output.as_file().try_clone().map(Stdio::from).map_err(|error| failed(error.to_string()));
    let mut command = Command::new(script);
    command.stdout(file()?).stderr(file()?);
    detach_command(&mut command, user)?;
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    let ended = tokio::select! {
        () = context.cancelled() => return Err(failed("the task was cancelled; the script was left running".to_owned())),
        ended = tokio::time::timeout(START_SCRIPT_TIMEOUT, child.wait()) => ended,
    };
    let text = std::fs::read_to_string(output.path()).unwrap_or_default();
    context.output().bytes(text.as_bytes());
    match ended {
        Ok(Ok(status)) if !status.success() => {
            let tail: Vec<&str> = text.lines().rev().take(5).collect();
            Err(failed(format!("{status}: {}", tail.into_iter().rev().collect::<Vec<_>>().join(" | "))))
        }
        Ok(Err(error)) => Err(failed(error.to_string())),
        // A timeout is not an error, because the script may be running slon in the foreground. The caller checks next
        // whether slon is connected.
        Err(_) | Ok(Ok(_)) => Ok(()),
    }
}

fn start_directly(user: Option<&str>, node: &SlonyNode) -> Result<(), Fault> {
    let failed =
        |error: std::io::Error| Fault::new(btn::SLON_NOT_STARTED, format!("cannot start slon for {node}: {error}"), "");
    let mut command = Command::new(find_program("slon")?);
    let directory = PathBuf::from(RUN_DIRECTORY);
    std::fs::create_dir_all(&directory).map_err(failed)?;
    let name = format!("{}-{}-{}", node.target.host, node.target.port, node.database);
    let log = private_files::options()
        .create(true)
        .append(true)
        .open(directory.join(format!("{name}.log")))
        .map_err(failed)?;
    if let Some(password) = &node.target.password {
        // Write a password file, which slon reads for every connection, including those to the other node.
        let path = directory.join(format!("{name}.pgpass"));
        let opened = private_files::options().create(true).write(true).truncate(true).open(&path);
        let mut file = opened.map_err(failed)?;
        writeln!(file, "*:*:*:{}:{}", escaped(&node.target.user), escaped(password.expose())).map_err(failed)?;
        if let Some(user) = user {
            let account = lookup_user(user)?;
            ownership::set_owner(&path, (account.uid, account.gid)).map_err(failed)?;
        }
        command.env("PGPASSFILE", path);
    }
    command.args(SLON_TUNING_ARGUMENTS).arg(node.cluster.name()).arg(node.conninfo());
    command.stdout(log.try_clone().map_err(failed)?).stderr(log);
    detach_command(&mut command, user)?;
    let mut child = command.spawn().map_err(failed)?;
    // Reap the child in the background to avoid a zombie.
    tokio::spawn(async move { child.wait().await });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_action_kit::{ActionTestFixture, is_root};

    /// A watchdog must not be started twice, because a second one would conflict with the first.
    #[tokio::test]
    async fn running_slon_watchdog_is_not_started_again() {
        let (fixture, elsewhere) = (ActionTestFixture::new(), ActionTestFixture::new());
        let started: Vec<SlonyStartParams> = [&fixture, &elsewhere]
            .into_iter()
            .map(|fixture| {
                let watchdog = fixture.script("slon_dog", "mkfifo $0.fifo; exec 3<> $0.fifo; read -r _ <&3");
                let script = fixture.script("start", &format!("setsid '{watchdog}' </dev/null >/dev/null 2>&1 &"));
                let server = json!({ "name": "A", "address": "127.0.0.1", "user": "slony" });
                let params = json!({ "server": server, "databases": [], "watchdogs": { "slon_dog": script }, "arguments_contain": watchdog });
                serde_json::from_value(params).expect("parameters")
            })
            .collect();
        let context = fixture.context("1", Duration::from_secs(20));
        for (start, was_missing) in [(&started[0], true), (&started[1], true), (&started[0], false)] {
            assert_eq!(
                start_watchdogs(start, &context).await.expect("the watchdog starts"),
                [("slon_dog".to_owned(), was_missing)]
            );
        }
        for start in &started {
            let processes =
                find_watchdog_processes("slon_dog", start, &context).await.expect("the process table is readable");
            assert_eq!(processes.len(), 1, "{processes:?}");
            processes[0].signal(rustix::process::Signal::KILL).expect("the test may kill its own process");
        }
    }

    #[tokio::test]
    async fn slon_starts_as_configured_user() {
        let mut id = Command::new("id");
        let unknown = detach_command(&mut id, Some("no-such-user-here")).expect_err("the user does not exist");
        assert_eq!(unknown.code, "BTN-0754");
        if !is_root() {
            return;
        }
        detach_command(id.arg("-un"), Some("nobody")).expect("every system has nobody");
        let output = id.output().await.expect("the id command runs").stdout;
        assert_eq!(String::from_utf8_lossy(&output).trim(), "nobody");
    }
}
