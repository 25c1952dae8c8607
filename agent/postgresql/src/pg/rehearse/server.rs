//! Configures, recovers and runs the server of a rehearsal.

use std::{
    fs,
    io::{self, Write as _},
    path::Path,
};

use baton_agent_host::{
    action::PollBackoff,
    secrets::Secret,
    system::{
        blocking,
        files::remove_if_found,
        ownership,
        program::{ProgramError, ProgramOutput, ProgramSpec},
        sandbox::Sandbox,
    },
};
use baton_model::{outcome::Fault, time::TimeSpan};

use super::{Rehearsal, data_age::parse_data_age, failed, source::FILE_SETTINGS};
use crate::{
    pg::server::POLL_INTERVAL_MAX,
    postmaster::{AUTO_CONF_FILE, LocalPgServer, PgSetting, SIGNAL_FILE, quoted, with_settings},
};

/// Detaches the copy from production, and keeps it small. System V shared memory vanishes with the IPC namespace.
const OVERRIDES: [PgSetting<'static>; 20] = [
    ("archive_mode", "off"),
    ("archive_cleanup_command", ""),
    ("recovery_end_command", ""),
    ("primary_conninfo", ""),
    ("primary_slot_name", ""),
    ("synchronous_standby_names", ""),
    ("max_logical_replication_workers", "0"),
    ("recovery_min_apply_delay", "0"),
    ("recovery_target_action", "promote"),
    ("hot_standby", "on"),
    ("listen_addresses", "127.0.0.1,::1"),
    ("cluster_name", "rehearsal"),
    ("logging_collector", "off"),
    ("log_destination", "stderr"),
    ("lc_messages", "C"),
    ("shared_buffers", "128MB"),
    ("huge_pages", "off"),
    ("dynamic_shared_memory_type", "sysv"),
    ("autovacuum", "off"),
    ("fsync", "off"),
];
/// The first version without `stats_temp_directory`.
const SHARED_STATISTICS_VERSION: u32 = 15;

impl Rehearsal<'_> {
    /// The server recovers with `recovery.signal`, so it is promoted as soon as it has replayed all WAL.
    ///
    /// No path is on its command line, where a health probe would take the copy for the standby.
    pub(super) async fn write_configuration(&self) -> Result<(), Fault> {
        let (source, workspace) = (self.source, self.workspace);
        let text = |path: &Path| path.display().to_string();
        let main = format!(
            "include {}\ndata_directory = {}\n",
            quoted(source.setting("config_file")),
            quoted(&text(&workspace.data))
        );
        let restore_command = LocalPgServer::auto_conf_value_in(&workspace.data, "restore_command")
            .into_iter()
            .chain([source.setting("restore_command").to_owned()])
            .find(|command| !command.is_empty() && !self.params.restore.is_empty());
        let mut settings = Vec::from(OVERRIDES.map(|(name, value)| (name, value.to_owned())));
        settings.extend([
            ("restore_command", restore_command.unwrap_or_else(|| "false".to_owned())),
            ("port", source.setting("port").to_owned()),
            ("unix_socket_directories", format!("\"{}\"", text(&workspace.temporary()))),
            ("external_pid_file", text(&workspace.temporary().join("postmaster.pid"))),
        ]);
        // A base backup lacks the files that are symbolic links, and an older backup has other certificates.
        let files = FILE_SETTINGS.into_iter().filter(|name| !source.setting(name).is_empty());
        settings.extend(files.map(|name| (name, text(&source.server.data.join(source.setting(name))))));
        if source.server.version < SHARED_STATISTICS_VERSION {
            settings.push(("stats_temp_directory", "pg_stat_tmp".to_owned()));
        }
        let (root, data, owner) = (workspace.root.clone(), workspace.data.clone(), workspace.owner);
        let written = blocking::run_blocking_io(self.context.lookup_timeout(), move |call| {
            call.enter(&data)?;
            let auto = data.join(AUTO_CONF_FILE);
            let own =
                if auto.symlink_metadata().is_ok_and(|found| found.is_file()) { fs::read(&auto)? } else { Vec::new() };
            let settings = Vec::from_iter(settings.iter().map(|(name, value)| (*name, value.as_str())));
            replace_file(&auto, &with_settings(&String::from_utf8_lossy(&own), &settings), owner)?;
            replace_file(&root.join("postgresql.conf"), &main, owner)?;
            replace_file(&data.join("recovery.signal"), "", owner)?;
            [SIGNAL_FILE, "postmaster.pid"].iter().try_for_each(|name| remove_if_found(&data.join(name)))
        });
        written.await.map_err(|error| failed(format!("cannot configure the copy: {error}")))
    }

    fn postgres(&self, sandbox: &Sandbox, arguments: &[&str]) -> Result<ProgramSpec, Fault> {
        let arguments = arguments.iter().map(|argument| (*argument).to_owned());
        let argv = [self.source.server.program("postgres")?].into_iter().chain(arguments).collect();
        Ok(self.program(sandbox, argv, &[("PGDATA", &self.workspace.root)]))
    }

    /// Replays the archive, which may need the network. In single-user mode the server accepts no connection, and
    /// starts no worker that could make one. Returns the age of the data.
    pub(super) async fn replay_archive(&self) -> Result<Option<TimeSpan>, Fault> {
        let program = self.postgres(&self.workspace.sandbox, &["--single", "postgres"])?;
        let program = ProgramSpec { stdin: Some(Secret::new(self.source.primary.restore_query())), ..program };
        let exit = program.run(self.context).await.map_err(ProgramError::fault)?;
        if !exit.is_success() {
            return Err(failed(format!("the backup cannot be recovered: {}", describe_exit(&exit))));
        }
        parse_data_age(&String::from_utf8_lossy(&exit.stdout))
    }

    /// Returns why the server has stopped.
    pub(super) async fn run_server(&self, isolated: &Sandbox) -> Fault {
        let run = async { self.postgres(isolated, &[])?.run(self.context).await.map_err(ProgramError::fault) };
        match run.await {
            Ok(exit) => failed(format!("the copy's server stopped: {}", describe_exit(&exit))),
            Err(fault) => fault,
        }
    }

    /// A refused connection would put a misleading FATAL into the log, so this reads the server's files first.
    pub(super) async fn wait_until_promoted(&self) -> Result<(), Fault> {
        let (mut backoff, data) = (PollBackoff::up_to(POLL_INTERVAL_MAX), &self.workspace.data);
        loop {
            let pid_file = tokio::fs::read_to_string(data.join("postmaster.pid")).await.unwrap_or_default();
            if pid_file.lines().nth(7).is_some_and(|status| status.trim() == "ready") {
                break;
            }
            backoff.pause(self.context).await;
        }
        let session = self.connect("postgres").await?;
        while session.row("SELECT pg_is_in_recovery()", &[]).await?.get(0) {
            backoff.pause(self.context).await;
        }
        Ok(())
    }
}

/// Follows no symbolic link, which a restored directory may contain.
fn replace_file(path: &Path, text: &str, owner: (u32, u32)) -> io::Result<()> {
    remove_if_found(path)?;
    fs::File::create_new(path)?.write_all(text.as_bytes())?;
    ownership::set_owner(path, owner)
}

/// Returns the server's first fatal error, with its detail or the error that led to it.
fn describe_exit(exit: &ProgramOutput) -> String {
    let log = String::from_utf8_lossy(&exit.stderr);
    // The record has the absolute path of production's tablespace, which the sandbox protects.
    if log.contains("Tablespace/CREATE") {
        return "its WAL creates a tablespace; run CHECKPOINT on the primary, or take a new backup".to_owned();
    }
    let Some((before, after)) = log.split_once("FATAL:").or(log.split_once("PANIC:")) else {
        return exit.format_status();
    };
    let mut lines = after.lines();
    let message = lines.next().unwrap_or_default().trim();
    let detail = lines.next().and_then(|line| Some(line.split_once("DETAIL:")?.1));
    match detail.or(before.lines().find(|line| line.to_lowercase().contains("error"))) {
        Some(cause) => format!("{message} ({})", cause.trim()),
        None => message.to_owned(),
    }
}
