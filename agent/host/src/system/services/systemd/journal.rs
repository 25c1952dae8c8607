//! Reads a unit's messages from the systemd journal, through `journalctl`.

use baton_model::outcome::Fault;
use serde::Deserialize;
use serde_json::Value;

use super::{SystemdManager, unit_name};
use crate::{
    action::ActionContext,
    system::{
        program::{CAPTURE_BYTES_MAX, OutputCaptureMode, ProgramError, ProgramOutput, ProgramSpec},
        services::JournalEntry,
    },
};

const JOURNALCTL: &str = "/bin/journalctl";
/// Limits a batch to about the output that is captured from a program.
const BATCH_OPTION: &str = "--lines=500";
const TAIL_OPTION: &str = "--lines=20";

#[derive(Deserialize)]
struct ExportedJournalEntry {
    #[serde(rename = "__CURSOR")]
    cursor: String,
    /// A string, or a list of bytes if the message is not printable UTF-8.
    #[serde(rename = "MESSAGE", default)]
    message: Value,
}

impl SystemdManager {
    /// Returns the cursor of the unit's last entry, or `None` if it has logged nothing.
    pub async fn journal_end(&self, name: &str, context: &ActionContext) -> Result<Option<String>, Fault> {
        // Without this, messages that journald has not stored yet would count as new. Old versions lack the option.
        if !run(vec!["--sync".to_owned()], context).await?.is_success() {
            context.output().line("Cannot sync the journal. Messages from just before this step may count as new.");
        }
        Ok(read(name, vec!["--lines=1".to_owned()], context).await?.pop().map(|entry| entry.cursor))
    }

    /// Returns the next batch of the unit's entries after `cursor`, or from the beginning.
    pub async fn journal_after(
        &self,
        name: &str,
        cursor: Option<&str>,
        context: &ActionContext,
    ) -> Result<Vec<JournalEntry>, Fault> {
        let Some(cursor) = cursor else { return read(name, Vec::new(), context).await };
        // `--after-cursor` is not used, because some versions skip an entry if the cursor's own entry has expired.
        let mut entries = read(name, vec![format!("--cursor={cursor}"), BATCH_OPTION.to_owned()], context).await?;
        entries.retain(|entry| entry_identity(&entry.cursor) != entry_identity(cursor));
        Ok(entries)
    }
}

pub(super) async fn read_tail(name: &str, context: &ActionContext) -> Result<Vec<JournalEntry>, Fault> {
    // The exit status does not matter: old versions lack the option, and then only the very last lines may be missing.
    run(vec!["--sync".to_owned()], context).await?;
    read(name, vec![TAIL_OPTION.to_owned()], context).await
}

/// Returns a cursor without its sequence numbers, which change when journald moves the entry from memory to disk.
fn entry_identity(cursor: &str) -> &str {
    cursor.split_once(";b=").map_or(cursor, |(_, identity)| identity)
}

async fn run(options: Vec<String>, context: &ActionContext) -> Result<ProgramOutput, Fault> {
    let argv = std::iter::once(JOURNALCTL.to_owned()).chain(options);
    let program = ProgramSpec { capture: OutputCaptureMode::Response, ..ProgramSpec::new(argv) };
    program.run(context).await.map_err(ProgramError::fault)
}

async fn read(name: &str, mut options: Vec<String>, context: &ActionContext) -> Result<Vec<JournalEntry>, Fault> {
    let unreadable = |reason: String| {
        let remedy = format!("Check on the host that \"journalctl --unit {name}\" works for the agent's user.");
        Fault::new(btn::LOG_UNREADABLE, format!("cannot read the journal of {name}: {reason}."), remedy)
    };
    options.push(format!("--unit={}", unit_name(name)));
    options.extend(["--output=json", "--all", "--quiet", "--no-pager"].map(str::to_owned));
    let output = run(options, context).await?;
    if !output.is_success() {
        return Err(unreadable(format!("{}{}", output.format_status(), output.quoted_last_line(context))));
    }
    // The captured output may end in the middle of an entry, which the next batch then includes.
    let lines = output.stdout.split_inclusive(|byte| *byte == b'\n');
    let mut entries = Vec::new();
    for line in lines.filter(|line| line.starts_with(b"{") && line.ends_with(b"\n")) {
        let entry: ExportedJournalEntry =
            serde_json::from_slice(line).map_err(|error| unreadable(error.to_string()))?;
        let message = match entry.message {
            Value::String(text) => text,
            Value::Array(items) => {
                let bytes: Vec<u8> = items.iter().filter_map(|item| u8::try_from(item.as_u64()?).ok()).collect();
                String::from_utf8_lossy(&bytes).into_owned()
            }
            _ => String::new(),
        };
        entries.push(JournalEntry { cursor: entry.cursor, message });
    }
    if output.stdout.len() >= CAPTURE_BYTES_MAX && entries.len() < 2 {
        return Err(unreadable(format!("an entry does not fit into {CAPTURE_BYTES_MAX} bytes")));
    }
    Ok(entries)
}
