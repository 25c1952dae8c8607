//! `baton audit`: the record of changes, and whether a copy of it is whole.
//!
//! The check needs no cluster: whoever keeps the record need not trust those that wrote it.

use std::{
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use baton_model::{
    audit::{Broken, Check, Head},
    view::{AuditView, ClusterView},
};
use clap::{Args, Subcommand};
use serde_json::json;

use super::Session;
use crate::{
    exit::Exit,
    failure::{Failure, code},
    terminal::Stream,
};

/// The record of who changed what, and whether a copy of it is whole
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct Audit {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Print the record's head, to be noted where no coordinator can change it
    Head,
    /// Print the record, a JSON document a line, the oldest first
    Export {
        /// Begin with this line
        #[arg(long, value_name = "LINE", default_value_t = 1)]
        from: u64,
    },
    /// Check an exported record; needs no cluster
    Verify {
        /// As "baton audit export" has printed it
        file: PathBuf,
        /// A head that was noted: shows whether the last lines are there, too
        #[arg(long, value_name = "HEAD")]
        head: Option<Head>,
        /// The file is a partial export that begins with this line
        #[arg(long, value_name = "LINE", default_value_t = 1)]
        from: u64,
    },
}

impl Audit {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        match &self.verb {
            Verb::Head => head(session).await,
            Verb::Export { from } => export(session, *from).await,
            Verb::Verify { file, head, from } => verify(session, file, head.as_ref(), *from),
        }
    }
}

async fn head(session: &Session) -> Result<Exit, Failure> {
    let view: ClusterView = session.client()?.list("members", "").await?;
    let head = view.audit.ok_or_else(|| {
        let remedy =
            "It begins when every coordinator is upgraded: \"baton cluster members\" names those that are not.";
        Failure::new(Exit::Refused, code::NO_AUDIT_TRAIL, "there is no audit trail yet.", remedy)
    })?;
    session.data(&head, || format!("{head}\n"))?;
    Ok(Exit::Done)
}

/// Prints everything that there is, and says afterwards whether it is whole.
async fn export(session: &Session, from: u64) -> Result<Exit, Failure> {
    let mut client = session.client()?;
    let (mut next, mut check, mut broken) = (from, Check::default(), None);
    let last = loop {
        let view: AuditView = client.get("audit", &next.to_string()).await?;
        let mut text = String::new();
        for line in &view.lines {
            broken = broken.or(check.read(line.as_bytes()).err());
            text.extend([line.as_str(), "\n"]);
        }
        Stream::Stdout.write(text.as_bytes())?;
        next = view.next;
        if view.lines.is_empty() || next > view.head.lines {
            break view.head.lines;
        }
    };
    let (what, from) = ("the audit trail of the leading coordinator", from.max(1));
    let exported = check.end().ok();
    let end = exported.as_ref().map_or(from, |(_, head)| head.lines + 1);
    if let Some(broken) = broken.or((end <= last).then_some(Broken::Missing { first: end, last })) {
        let remedy = "Another coordinator may have all of it: \"baton cluster transfer\" makes one the leader; then export it again.";
        return Err(not_whole(what, &broken, remedy));
    }
    match exported {
        Some((first, _)) if first > from => {
            let remedy = format!(
                "A new coordinator fetches them from the others, so try again. If they were archived or lost, export with --from {first}."
            );
            return Err(start_missing(what, from, first, &remedy));
        }
        Some((first, head)) => session.talk(format!("lines {first} to {}; the head is {head}", head.lines))?,
        None => session.talk(format!("there is no line {from} yet"))?,
    }
    Ok(Exit::Done)
}

fn verify(session: &Session, file: &Path, noted: Option<&Head>, from: u64) -> Result<Exit, Failure> {
    let unreadable = |error: io::Error| {
        let message = format!("cannot read {}: {error}.", file.display());
        Failure::new(Exit::Usage, code::FILE, message, "Name a file with what \"baton audit export\" has printed.")
    };
    let broken = |broken: Broken| {
        let remedy =
            "Somebody has changed this copy, or the record before it was exported: compare it with other copies.";
        not_whole(&file.display().to_string(), &broken, remedy)
    };
    let text = baton_encoding::decode(std::fs::read(file).map_err(unreadable)?).map_err(|foreign| {
        let found = format!("line {}: {}", foreign.line, foreign.what);
        not_whole(&file.display().to_string(), &found, "Take another copy, or save this one as UTF-8.")
    })?;
    let mut check = Check::new(noted.cloned());
    // A line's digest covers the line alone. Editors, mails and Git change its end, and what is around the lines.
    for line in text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).lines() {
        check.read(line.as_bytes()).map_err(broken)?;
    }
    let (first, head) = check.end().map_err(broken)?;
    if first > from.max(1) {
        let remedy = format!(
            "If it is a partial export, verify it with --from {first}. Otherwise compare it with other copies."
        );
        return Err(start_missing(&file.display().to_string(), from.max(1), first, &remedy));
    }
    let document = json!({ "first": first, "head": head });
    session.data(&document, || format!("lines {first} to {} are whole; the head is {head}\n", head.lines))?;
    if noted.is_none() {
        session.talk(
            "Whether lines were taken off the end shows only with --head, and a head that was noted elsewhere.",
        )?;
    }
    Ok(Exit::Done)
}

fn not_whole(what: &str, broken: &impl Display, remedy: &str) -> Failure {
    Failure::new(Exit::Failed, code::NOT_WHOLE, format!("{what} is not whole: {broken}."), remedy)
}

fn start_missing(what: &str, expected: u64, first: u64, remedy: &str) -> Failure {
    let message = format!("{what} begins with line {first}: lines {expected} to {} are missing.", first - 1);
    Failure::new(Exit::Failed, code::AUDIT_START_MISSING, message, remedy)
}
