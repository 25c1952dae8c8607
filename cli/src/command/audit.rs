//! `baton audit`: exports and verifies the audit trail.
//!
//! Verification works offline, so an auditor does not have to trust the coordinators.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use baton_model::audit::{AuditChainHead, AuditTrailError, AuditTrailVerifier};
use baton_status::view::{AuditExportPage, ClusterView};
use clap::{Args, Subcommand};
use serde_json::json;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, terminal::StdOutputStream};

/// Export or verify the audit trail
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct AuditArgs {
    #[command(subcommand)]
    verb: AuditCommand,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Print the head of the audit trail: a value that identifies its latest line
    ///
    /// Store this value where no coordinator can change it, and pass it to `verify --head` later.
    Head,
    /// Print the audit trail as JSON lines, oldest first
    Export {
        /// Start at this line number
        #[arg(long, value_name = "LINE", default_value_t = 1)]
        from: u64,
    },
    /// Verify the integrity of an exported audit trail
    ///
    /// Works offline, without a cluster.
    Verify {
        /// The output of "baton audit export"
        file: PathBuf,
        /// A value saved earlier from "baton audit head"; lets the check detect lines missing from the end
        #[arg(long, value_name = "HEAD")]
        head: Option<AuditChainHead>,
        /// Fail if the file starts after this line number; 1 requires the whole trail [default: accept any first line]
        #[arg(long, value_name = "LINE")]
        from: Option<u64>,
    },
}

impl AuditArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        match &self.verb {
            AuditCommand::Head => head(session).await,
            AuditCommand::Export { from } => export(session, *from).await,
            AuditCommand::Verify { file, head, from } => verify(session, file, head.as_ref(), *from),
        }
    }
}

async fn head(session: &CliSession) -> Result<CliExitStatus, CliError> {
    let view: ClusterView = session.client()?.list("members", "").await?;
    let head = view.audit.ok_or_else(|| {
        CliError::new(CliExitStatus::Failed, btn::INVALID_RESPONSE, "the leader reports no audit trail.", "")
    })?;
    session.print_result(&head, || format!("{head}\n"))?;
    Ok(CliExitStatus::Done)
}

/// Prints the audit trail from line `from` onwards. After printing, returns an error if lines are missing or fail the
/// integrity check.
async fn export(session: &CliSession, from: u64) -> Result<CliExitStatus, CliError> {
    let mut client = session.client()?;
    let (mut next, mut check, mut integrity_error) = (from, AuditTrailVerifier::default(), None);
    let last = loop {
        let view: AuditExportPage = client.get("audit", &next.to_string()).await?;
        let mut text = String::new();
        for line in &view.lines {
            integrity_error = integrity_error.or(check.read(line.as_bytes()).err());
            text.extend([line.as_str(), "\n"]);
        }
        StdOutputStream::Stdout.write(text.as_bytes())?;
        next = view.next;
        if view.lines.is_empty() || next > view.head.lines {
            break view.head.lines;
        }
    };
    let (source, from) = ("the leader's audit trail", from.max(1));
    let exported = check.finish().ok();
    let end = exported.as_ref().map_or(from, |(_, head)| head.lines + 1);
    if let Some(integrity_error) =
        integrity_error.or((end <= last).then_some(AuditTrailError::Missing { first: end, last }))
    {
        let remedy = "Another coordinator may have a complete copy. Make it the leader with \"baton cluster transfer\", \
         then export again.";
        return Err(integrity_failure(source, &integrity_error, remedy));
    }
    match exported {
        Some((first, _)) if first > from => {
            let remedy = format!(
                "A new coordinator fetches missing lines from its peers, so retry later. If they were \
                 archived or lost, export with --from {first}."
            );
            return Err(start_missing(source, from, first, &remedy));
        }
        Some((first, head)) => session.print_message(format!("lines {first} to {}; the head is {head}", head.lines))?,
        None => session.print_message(format!("there is no line {from} yet"))?,
    }
    Ok(CliExitStatus::Done)
}

fn verify(
    session: &CliSession,
    file: &Path,
    saved_head: Option<&AuditChainHead>,
    from: Option<u64>,
) -> Result<CliExitStatus, CliError> {
    let unreadable = |error: io::Error| {
        let message = format!("cannot read the audit export {}: {error}.", file.display());
        CliError::new(
            CliExitStatus::Usage,
            btn::LOCAL_FILE_UNUSABLE,
            message,
            "Specify a file that contains the output of \"baton audit export\".",
        )
    };
    let integrity_error = |integrity_error: AuditTrailError| {
        let remedy = "This copy was modified, or the audit trail was modified before the export. Compare it with \
             other copies.";
        integrity_failure(&file.display().to_string(), &integrity_error, remedy)
    };
    let text = baton_encoding::decode(std::fs::read(file).map_err(unreadable)?).map_err(|foreign| {
        let found = format!("line {}: {}", foreign.line, foreign.message);
        integrity_failure(&file.display().to_string(), &found, "Use another copy, or save this one as UTF-8.")
    })?;
    let mut check = AuditTrailVerifier::new(saved_head.cloned());
    // Strip line endings and surrounding whitespace, which editors, email and Git can change. A line's digest does not
    // include its line ending.
    for line in text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).lines() {
        check.read(line.as_bytes()).map_err(integrity_error)?;
    }
    let (first, head) = check.finish().map_err(integrity_error)?;
    if let Some(from) = from.map(|from| from.max(1)).filter(|from| first > *from) {
        let remedy = format!(
            "If it is a partial export, verify it with --from {first}. Otherwise compare it with other copies."
        );
        return Err(start_missing(&file.display().to_string(), from, first, &remedy));
    }
    let document = json!({ "first": first, "head": head });
    session.print_result(&document, || format!("lines {first} to {} are intact; the head is {head}\n", head.lines))?;
    if from.is_none() && first > 1 {
        session.print_message(format!(
            "The file has no lines before {first}. To detect lines removed from the start, pass --from."
        ))?;
    }
    if saved_head.is_none() {
        session.print_message("To detect lines removed from the end, pass --head with a previously saved head.")?;
    }
    Ok(CliExitStatus::Done)
}

fn integrity_failure(source: &str, integrity_error: &impl Display, remedy: &str) -> CliError {
    CliError::new(
        CliExitStatus::Failed,
        btn::AUDIT_TRAIL_BROKEN,
        format!("{source} failed the integrity check: {integrity_error}."),
        remedy,
    )
}

fn start_missing(source: &str, expected: u64, first: u64, remedy: &str) -> CliError {
    let message = format!("{source} starts at line {first}: lines {expected} to {} are missing.", first - 1);
    CliError::new(CliExitStatus::Failed, btn::AUDIT_START_MISSING, message, remedy)
}
