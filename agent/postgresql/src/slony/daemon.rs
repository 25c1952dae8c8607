//! Finds and stops this host's slon processes (Slony's replication daemons).
//!
//! The pid file is not used, because starting slon a second time removes it. The process table is searched instead.
//! Each slon consists of two processes with the same name: a watchdog, and a worker that ignores every signal except
//! SIGKILL. A process is signalled only if its pid has not been reused.

use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{BlockingCallHandle, run_skipping_hung_paths},
        processes::{self, ProcessInfo, Signal},
        program::line,
    },
};
use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::node::SlonyNode;

const PROCESS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A snapshot of a process from the process table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProcessSnapshot {
    pub pid: i32,
    pub parent: i32,
    /// The process's start time in clock ticks since boot. Together with the pid, it identifies the process.
    started: u64,
    pub program: String,
    pub arguments: Vec<String>,
    directory: String,
    /// The contents of the configuration file passed with `-f`.
    config_text: Option<String>,
}

impl ProcessSnapshot {
    fn new(info: ProcessInfo) -> Self {
        let directory = fs::read_link(format!("/proc/{}/cwd", info.pid)).unwrap_or_default();
        let program = info.executable.unwrap_or_default();
        Self {
            pid: info.pid,
            parent: info.parent,
            started: info.started_ticks,
            program: program.to_string_lossy().trim_end_matches(" (deleted)").to_owned(),
            arguments: info.arguments.into_iter().filter(|argument| !argument.is_empty()).collect(),
            directory: directory.to_string_lossy().into_owned(),
            config_text: None,
        }
    }

    /// Whether the process runs `program`. This checks the process's executable and its first arguments, because a
    /// script's name appears as an argument of its interpreter.
    pub fn is_program(&self, program: &str) -> bool {
        let named =
            |text: &str| text == program || (!program.contains('/') && text.rsplit('/').next() == Some(program));
        named(&self.program) || self.arguments.iter().take(3).any(|argument| named(argument))
    }

    /// Whether the process's arguments, working directory or executable path contain `text`.
    pub fn mentions(&self, text: &str) -> bool {
        self.arguments.join(" ").contains(text) || self.directory.contains(text) || self.program.contains(text)
    }

    /// The process's conninfo, from its arguments or its `-f` configuration file.
    pub fn conninfo(&self) -> Option<BTreeMap<String, String>> {
        let of_file = || {
            let line = self.config_text.as_deref()?.lines().find(|line| line.trim_start().starts_with("conn_info"))?;
            Some(line.split_once('=')?.1.trim().trim_matches(['\'', '"']).to_owned())
        };
        let argument = self.arguments.iter().skip(1).find(|argument| argument.contains("dbname=")).cloned();
        let pairs = argument.or_else(of_file)?;
        let pairs = pairs.split_whitespace().filter_map(|pair| pair.split_once('='));
        Some(pairs.map(|(key, value)| (key.to_owned(), value.trim_matches('\'').to_owned())).collect())
    }

    /// The path of the configuration file passed with `-f`.
    fn config_path(&self) -> Option<PathBuf> {
        let at = self.arguments.iter().position(|argument| argument == "-f")?;
        Some(PathBuf::from(&self.directory).join(self.arguments.get(at + 1)?))
    }

    /// Whether this slon process replicates the given database. If its connection string names no host, it uses a local
    /// server, which is assumed to be `host`. Returns `None` if the connection string is unknown.
    pub fn serves(&self, host: &str, port: u16, database: &str) -> Option<bool> {
        let conninfo = self.conninfo()?;
        let field = |key: &str| conninfo.get(key).map(String::as_str);
        let host_matches = match field("hostaddr").or(field("host")) {
            Some(given) => given == host || given == "localhost" || given.starts_with('/'),
            None => true,
        };
        let port_matches = field("port").is_none_or(|given| given == port.to_string());
        Some(host_matches && port_matches && field("dbname") == Some(database))
    }

    /// Formats the command line for messages, without passwords.
    pub fn describe(&self) -> String {
        format!("pid {} ({})", self.pid, line::long(&self.arguments))
    }

    /// Sends a signal, unless the process has already exited.
    pub fn signal(&self, signal: Signal) -> Result<(), Fault> {
        let is_same_process = || processes::start_ticks(self.pid) == Some(self.started);
        processes::signal_if(self.pid, signal, is_same_process).map_err(|error| {
            let message = format!("cannot terminate {}: {error}", self.describe());
            Fault::new(btn::SLON_NOT_STOPPED, message, "Stop the process manually, then retry.")
        })
    }
}

/// All running processes on this host, excluding those in containers.
async fn list_processes() -> Result<Vec<ProcessSnapshot>, Fault> {
    Ok(processes::all().await?.into_iter().map(ProcessSnapshot::new).collect())
}

/// All slon processes, both watchdogs and workers.
pub(super) async fn find_slons(context: &ActionContext) -> Result<Vec<ProcessSnapshot>, Fault> {
    let mut slons: Vec<ProcessSnapshot> =
        list_processes().await?.into_iter().filter(ProcessSnapshot::is_slon).collect();
    let files: Vec<Option<PathBuf>> = slons.iter().map(ProcessSnapshot::config_path).collect();
    if files.iter().any(Option::is_some) {
        let read = move |call: &BlockingCallHandle| -> Vec<Option<String>> {
            let text = |path: &PathBuf| String::from_utf8(call.read(path).ok()?).ok();
            files.iter().map(|file| file.as_ref().and_then(text)).collect()
        };
        let texts = run_skipping_hung_paths(context.lookup_timeout(), read).await?;
        slons.iter_mut().zip(texts).for_each(|(slon, text)| slon.config_text = text);
    }
    Ok(slons)
}

/// Selects processes by program and arguments. It never matches the agent's own process.
pub(super) struct ProcessFilter<'a> {
    /// Programs by name or path. `None` selects the slon daemons.
    pub programs: Option<&'a [String]>,
    pub arguments_contain: Option<&'a str>,
}

impl ProcessFilter<'_> {
    pub async fn find(&self, context: &ActionContext) -> Result<Vec<ProcessSnapshot>, Fault> {
        let mut found = match self.programs {
            None => find_slons(context).await?,
            Some([]) => Vec::new(),
            Some(programs) => {
                let named = |process: &ProcessSnapshot| programs.iter().any(|program| process.is_program(program));
                list_processes().await?.into_iter().filter(named).collect()
            }
        };
        found.retain(|process| {
            process.pid.cast_unsigned() != std::process::id()
                && self.arguments_contain.is_none_or(|text| process.mentions(text))
        });
        Ok(found)
    }
}

impl ProcessSnapshot {
    fn is_slon(&self) -> bool {
        self.program.rsplit('/').next() == Some("slon")
            || self.arguments.first().and_then(|name| name.rsplit('/').next()) == Some("slon")
    }
}

/// Terminates the matching processes, including any that start meanwhile, and returns them. Finishes once no process
/// has matched for the duration `settle`.
///
/// Children of a matching process get no SIGTERM, because slon workers ignore it. Processes that still run after the
/// duration `grace` get SIGKILL.
pub(super) async fn terminate_matching(
    filter: &ProcessFilter<'_>,
    grace: Duration,
    settle: Duration,
    context: &ActionContext,
) -> Result<Vec<ProcessSnapshot>, Fault> {
    let mut ended: Vec<ProcessSnapshot> = Vec::new();
    let started = Instant::now();
    let mut gone_since: Option<Instant> = None;
    loop {
        let current = filter.find(context).await?;
        for process in &current {
            if !ended.contains(process) {
                if !current.iter().any(|other| other.pid == process.parent) {
                    process.signal(Signal::TERM)?;
                    context.output().line(format!("sending SIGTERM to {}", process.describe()));
                }
                ended.push(process.clone());
            }
        }
        // An orphaned slon worker ignores SIGTERM, so there is no point in waiting for it.
        let orphans_only = !current.is_empty()
            && started.elapsed() > Duration::from_secs(2)
            && current.iter().all(|candidate| candidate.parent == 1 && candidate.is_slon());
        if !current.is_empty() && (started.elapsed() > grace || orphans_only) {
            for process in &current {
                context.output().line(format!("sending SIGKILL to {}", process.describe()));
                process.signal(Signal::KILL)?;
            }
        }
        if current.is_empty() {
            let since = *gone_since.get_or_insert_with(Instant::now);
            if ended.is_empty() || since.elapsed() >= settle {
                return Ok(ended);
            }
        } else {
            gone_since = None;
        }
        if !context.sleep(PROCESS_POLL_INTERVAL).await {
            let remaining: Vec<String> = filter.find(context).await?.iter().map(ProcessSnapshot::describe).collect();
            return Err(Fault::new(
                btn::SLON_NOT_STOPPED,
                format!("processes did not exit in time: {}", remaining.join(", ")),
                "If another program restarts them, add that program to the step's \"watchdogs\" list, so \
                 that the step stops it too.",
            ));
        }
    }
}

/// The slon process that is known to replicate this node's database.
pub(super) async fn find_slon_of(node: &SlonyNode, context: &ActionContext) -> Result<Option<ProcessSnapshot>, Fault> {
    let serves_node =
        |slon: &ProcessSnapshot| slon.serves(&node.target.host, node.target.port, &node.database) == Some(true);
    Ok(find_slons(context).await?.into_iter().find(serves_node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slon(arguments: &[&str]) -> ProcessSnapshot {
        ProcessSnapshot {
            pid: 1,
            parent: 0,
            started: 0,
            program: "/usr/bin/slon".into(),
            arguments: arguments.iter().map(|process| (*process).to_owned()).collect(),
            directory: "/srv/a".into(),
            config_text: None,
        }
    }

    #[test]
    fn slon_process_is_matched_by_host_port_and_database() {
        let process = slon(&["slon", "-p", "/run/x.pid", "slony", "host=127.0.21.1 port=5432 dbname=fdb user=slony"]);
        assert_eq!(process.serves("127.0.21.1", 5432, "fdb"), Some(true));
        assert_eq!(process.serves("127.0.21.2", 5432, "fdb"), Some(false), "another appliance");
        assert_eq!(process.serves("127.0.21.1", 5432, "edb"), Some(false), "another database");
        assert_eq!(process.serves("127.0.21.1", 5433, "fdb"), Some(false), "another server");
        assert_eq!(
            slon(&["slon", "slony", "dbname=fdb"]).serves("127.0.21.1", 5432, "fdb"),
            Some(true),
            "a conninfo without a host means the local server"
        );
        assert_eq!(slon(&["slon", "-f", "/nowhere"]).serves("127.0.21.1", 5432, "fdb"), None);
        let secret = slon(&["slon", "slony", "dbname=fdb user=slony password=hunter2"]);
        assert_eq!(secret.describe(), "pid 1 (slon slony dbname=fdb user=slony password=[hidden])");
        assert!(process.mentions("127.0.21.1") && process.mentions("/srv/a") && !process.mentions("127.0.21.2"));
    }

    #[tokio::test]
    async fn process_list_includes_current_process() {
        let all = list_processes().await.expect("the process table is readable");
        let me = all
            .iter()
            .find(|process| process.pid == std::process::id().cast_signed())
            .expect("the test process is listed");
        assert!(me.arguments[0].contains("baton"), "{me:?}");
    }
}
