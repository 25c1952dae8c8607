//! Runs a slonik script and captures its output. Slonik can wait forever, so a timeout, a cancelled task or a dropped
//! future kills it and its children. Passwords go in a temporary password file, never in the script.

use std::{
    cmp::Reverse,
    io::Write,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use baton_agent_host::{
    action::ActionContext,
    secrets::Secret,
    system::program::{self, ProgramProcessSession},
};
use baton_model::outcome::Fault;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader},
    process::Command,
};

use super::node::SlonyNode;
use crate::postgres::version_number;

/// Directories searched for Slony programs in addition to PATH.
const SEARCH_DIRECTORIES: [&str; 6] = [
    "/usr/bin",
    "/usr/sbin",
    "/usr/local/bin",
    "/usr/local/slony/bin",
    "/usr/local/pgsql/bin",
    "/usr/lib/postgresql/bin",
];
/// Glob patterns for PostgreSQL's program directories. Debian and PGDG packages use one directory per PostgreSQL
/// version.
const VERSIONED_DIRECTORY_PATTERNS: [&str; 2] = ["/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin"];
/// Number of slonik output lines included in an error.
const ERROR_OUTPUT_LINES: usize = 8;

/// Finds a Slony or PostgreSQL program.
pub(super) fn find_program(name: &str) -> Result<PathBuf, Fault> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(SEARCH_DIRECTORIES.iter().map(PathBuf::from));
    let found = directories
        .chain(newest_first(&VERSIONED_DIRECTORY_PATTERNS))
        .map(|location| location.join(name))
        .find(|file| file.is_file());
    found.ok_or_else(|| {
        Fault::new(
            btn::SLONY_NOT_INSTALLED,
            format!("program {name} was not found on this host"),
            "Install Slony-I, or add its programs to the agent's PATH.",
        )
    })
}

/// Returns the program directories that match the patterns, newest PostgreSQL version first, because `pg_dump` must be
/// at least as new as its server.
fn newest_first(patterns: &[&str]) -> Vec<PathBuf> {
    let version = |location: &Path| {
        let name = location.parent()?.file_name()?.to_str()?;
        version_number(&name[name.find(|c: char| c.is_ascii_digit())?..])
    };
    let found = patterns.iter().filter_map(|pattern| glob::glob(pattern).ok());
    let mut directories: Vec<PathBuf> = found.flat_map(Iterator::flatten).collect();
    directories.sort_by_key(|location| Reverse(version(location)));
    directories
}

/// A slonik script for one cluster. Each statement runs in its own transaction.
pub(super) struct SlonikScript {
    text: String,
    passwords: Vec<(String, Secret)>,
    /// How long a statement may wait for locks.
    pub lock_timeout: Option<Duration>,
}

impl SlonikScript {
    /// Starts a script with the cluster's name and its nodes' connections.
    pub fn new(nodes: &[(i64, &SlonyNode)]) -> Self {
        let cluster = nodes.first().map(|(_, node)| node.cluster.name()).unwrap_or_default();
        let mut text = format!("cluster name = {cluster};\n");
        let mut passwords = Vec::new();
        for (id, node) in nodes {
            text.push_str(&format!("node {id} admin conninfo = '{}';\n", node.conninfo()));
            if let Some(password) = &node.target.password {
                let fields = [&node.target.host, &node.target.port.to_string(), &node.database, &node.target.user];
                let location = fields.map(|field| escaped(field)).join(":");
                passwords.push((location, password.clone()));
            }
        }
        Self { text, passwords, lock_timeout: None }
    }

    pub fn add_statement(&mut self, statement: impl AsRef<str>) -> &mut Self {
        self.text.push_str(statement.as_ref());
        self.text.push('\n');
        self
    }

    #[cfg(test)]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Runs the script, streaming slonik's output to the task output. An error includes the last lines.
    pub async fn run(&self, label: &str, time_limit: Duration, context: &ActionContext) -> Result<(), Fault> {
        let password_file = self.password_file(context)?;
        let slonik = self::find_program("slonik")?;
        // Run slonik through `stdbuf` if available. Slonik buffers output to a pipe, which would hide what it is
        // waiting for.
        let mut command = match Path::new("/usr/bin/stdbuf").is_file() {
            true => {
                let mut command = Command::new("/usr/bin/stdbuf");
                command.args(["-oL", "-eL"]).arg(slonik);
                command
            }
            false => Command::new(slonik),
        };
        let mut options = "-c client_min_messages=warning".to_owned();
        if let Some(lock_limit) = self.lock_timeout {
            options.push_str(&format!(" -c lock_timeout={}", lock_limit.as_millis()));
        }
        command.env("PGPASSFILE", password_file.path()).env("PGOPTIONS", options).env("PGCONNECT_TIMEOUT", "5");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        program::bind_to_agent(&mut command, context);
        let failed = |reason: String| {
            Fault::new(
                btn::SLONIK_FAILED,
                format!("the slonik script failed ({label}): {reason}"),
                "See the task output for slonik's full output.",
            )
        };
        let mut child = command.spawn().map_err(|error| failed(format!("cannot start slonik: {error}")))?;
        // Record the slonik process, so that it can be found after an agent crash. A surviving slonik would otherwise
        // run concurrently with the next one.
        let mut session =
            ProgramProcessSession::recorded(&child, context).map_err(|error| failed(error.to_string()))?;
        let mut input = child.stdin.take().expect("piped above");
        // Ignore errors when writing the script to slonik. If slonik stops reading early, its exit code and output show
        // why.
        drop(input.write_all(self.text.as_bytes()).await);
        drop(input);
        let (out, err) = (child.stdout.take().expect("piped above"), child.stderr.take().expect("piped above"));
        let ended = async {
            let (mut output_lines, more) =
                tokio::join!(forward_output(label, out, context), forward_output(label, err, context));
            output_lines.extend(more);
            (child.wait().await, output_lines)
        };
        let ended = tokio::select! {
            () = context.cancelled() => Err("cancelled".to_owned()),
            () = tokio::time::sleep(time_limit) => Err(format!("timed out after {time_limit:?}")),
            ended = ended => Ok(ended),
        };
        let (status, output_lines) = match ended {
            Ok(ended) => ended,
            Err(reason) => {
                let outcome = if session.terminate().await.is_empty() {
                    "slonik was killed"
                } else {
                    "slonik could not be killed"
                };
                return Err(failed(format!("{reason}, and {outcome}")));
            }
        };
        session.mark_reaped();
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => {
                let tail = output_lines[output_lines.len().saturating_sub(ERROR_OUTPUT_LINES)..].join(" | ");
                Err(failed(format!("slonik failed with {status}: {tail}")))
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }

    fn password_file(&self, context: &ActionContext) -> Result<tempfile::NamedTempFile, Fault> {
        let failed = |error: std::io::Error| {
            Fault::new(btn::SLONIK_FAILED, format!("cannot write the password file for slonik: {error}"), "")
        };
        // The password file is readable only by its owner, and is removed when the returned handle is dropped.
        let mut builder = tempfile::Builder::new();
        // Start the file name with a dot, because operators cannot download task files with such names.
        builder.prefix(".baton-pgpass-");
        // Create the password file in the task's directory, which only the agent can read. The file then stays private
        // even if the agent is killed and leaves it behind.
        let created =
            context.directory().map_or_else(|| builder.tempfile(), |directory| builder.tempfile_in(directory));
        let mut file = created.map_err(failed)?;
        for (location, password) in &self.passwords {
            writeln!(file, "{location}:{}", escaped(password.expose())).map_err(failed)?;
        }
        file.flush().map_err(failed)?;
        Ok(file)
    }
}

/// Escapes a field of libpq's password file.
pub(super) fn escaped(field: &str) -> String {
    field.replace('\\', "\\\\").replace(':', "\\:")
}

async fn forward_output(label: &str, from: impl AsyncRead + Unpin, context: &ActionContext) -> Vec<String> {
    let mut lines = BufReader::new(from).lines();
    let mut output_lines = Vec::new();
    while let Ok(Some(line)) = lines.next_line().await {
        context.output().line(format!("{label}: {line}"));
        if output_lines.len() >= 2 * ERROR_OUTPUT_LINES {
            output_lines.remove(0);
        }
        output_lines.push(line);
    }
    output_lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_action_kit::ActionTestFixture;
    use baton_agent_host::action::context::is_valid_file_name;

    #[test]
    fn versioned_program_directories_are_sorted_newest_first() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        for name in ["pgsql-9.6", "pgsql-15", "pgsql-9.10"] {
            std::fs::create_dir_all(directory.path().join(name).join("bin")).expect("the directory is created");
        }
        let found = newest_first(&[&format!("{}/pgsql-*/bin", directory.path().display())]);
        let expected = ["pgsql-15", "pgsql-9.10", "pgsql-9.6"].map(|name| directory.path().join(name).join("bin"));
        assert_eq!(found, expected);
    }

    #[tokio::test]
    async fn slonik_password_file_is_not_downloadable_as_attachment() {
        let fixture = ActionTestFixture::new();
        let context = fixture.context("1", Duration::from_secs(10));
        let passwords = vec![("db1:5432:fdb:slony".to_owned(), Secret::new("hun:ter2".to_owned()))];
        let script = SlonikScript { text: String::new(), passwords, lock_timeout: None };
        let file = script.password_file(&context).expect("written");
        assert_eq!(file.path().parent(), context.directory(), "the file is removed with the run's files");
        let name = file.path().file_name().and_then(|name| name.to_str()).expect("a name");
        assert!(!is_valid_file_name(name), "{name}");
        assert_eq!(std::fs::read_to_string(file.path()).expect("read"), "db1:5432:fdb:slony:hun\\:ter2\n");
    }
}
