//! `slony.copy`: copies every table from the old Slony origin to the new one, if the old origin's databases are still
//! readable. It automates the vendor's manual step "back up the database, copy it to the secondary, restore it".
//!
//! The action backs up the target's tables that differ, and then overwrites them. It skips the Slony schema and
//! triggers, because the target would otherwise identify itself as the old node. Each restore is a single transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    secrets::Secret,
    system::{
        blocking::run_blocking_io,
        program::{OutputCaptureMode, ProgramOutput, ProgramSpec},
    },
};
use baton_encoding::to_hex;
use baton_model::{
    action::slony::SlonyCopyParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{
    backup,
    catalogue::read_sequences,
    coverage::abbreviate,
    join_summaries,
    node::SlonyNode,
    node_pairs,
    slonik::find_program,
    state::{connect_and_read_status, read_relations},
};
use crate::{
    PostgreSql,
    postgres::{PgSession, version_number},
};

/// Computes a table's checksum as two sums of row digests, so that row order does not matter. The query reads `t.*`,
/// because `t` alone could be the name of a column.
const TABLE_CHECKSUM_QUERY: &str =
    "SELECT count(*), concat(sum(('x' || left(md5((t.*)::text), 16))::bit(64)::int8::numeric), ':',
    sum(('x' || right(md5((t.*)::text), 16))::bit(64)::int8::numeric)) FROM ONLY @ t";
/// Session settings that give a row the same text form on both servers.
const CANONICAL_OUTPUT_SETTINGS: &str =
    "SET TimeZone = 'UTC'; SET DateStyle = 'ISO, YMD'; SET IntervalStyle = 'postgres';
    SET extra_float_digits = 3; SET bytea_output = 'hex'; SET xmloption = 'content'; SET search_path = ''";

/// A fingerprint of a table's or sequence's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RelationFingerprint {
    /// The number of rows and their checksum.
    Rows(i64, String),
    /// The last value that a sequence issued, and whether the sequence is ascending.
    Sequence { last: i64, is_rising: bool },
}

impl RelationFingerprint {
    /// Whether the target database already has this relation's data. `other` is the relation's fingerprint in the
    /// target. Tables must match exactly. A sequence may be further ahead in the target, because that cannot cause
    /// duplicate values.
    fn is_covered_by(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Sequence { last, is_rising: true }, Self::Sequence { last: other, .. }) => other >= last,
            (Self::Sequence { last, is_rising: false }, Self::Sequence { last: other, .. }) => other <= last,
            (here, other) => here == other,
        }
    }
}

/// The content fingerprint of every table and sequence in a database, keyed by name.
type DatabaseFingerprints = BTreeMap<String, RelationFingerprint>;

async fn read_fingerprints(session: &PgSession, node: &SlonyNode) -> Result<DatabaseFingerprints, Fault> {
    let relations = read_relations(session, node).await?;
    let mut found = DatabaseFingerprints::new();
    for relation in read_sequences(session, node).await? {
        found.insert(
            relation.name,
            RelationFingerprint::Sequence { last: relation.last, is_rising: relation.increment > 0 },
        );
    }
    session.batch(CANONICAL_OUTPUT_SETTINGS).await?;
    for table in relations.into_iter().filter(|relation| relation.is_table) {
        let row = session.row(&TABLE_CHECKSUM_QUERY.replace('@', &table.name), &[]).await?;
        found.insert(table.name, RelationFingerprint::Rows(row.get(0), row.get(1)));
    }
    Ok(found)
}

/// Describes each relation that is missing or different in the target. Relations that exist only in the target are
/// ignored.
fn differences(from: &DatabaseFingerprints, to: &DatabaseFingerprints) -> Vec<String> {
    let difference = |(name, fingerprint): (&String, &RelationFingerprint)| match (fingerprint, to.get(name)) {
        (_, None) => Some(format!("{name} is missing")),
        (fingerprint, Some(other)) if fingerprint.is_covered_by(other) => None,
        (RelationFingerprint::Rows(rows, _), Some(RelationFingerprint::Rows(other, _))) if rows != other => {
            Some(format!("{name} has {other} rows instead of {rows}"))
        }
        (RelationFingerprint::Sequence { last, .. }, Some(RelationFingerprint::Sequence { last: other, .. })) => {
            Some(format!("{name} is at {other} instead of {last}"))
        }
        _ => Some(format!("{name} has different contents")),
    };
    from.iter().filter_map(difference).collect()
}

/// Whether the source has a large object that the target lacks. The copy includes them.
async fn lacks_large_objects(source: &PgSession, target: &PgSession) -> Result<bool, Fault> {
    let sql = "SELECT oid::int8 FROM pg_largeobject_metadata";
    let present: BTreeSet<i64> = target.rows(sql, &[]).await?.iter().map(|row| row.get(0)).collect();
    Ok(source.rows(sql, &[]).await?.iter().any(|row| !present.contains(&row.get::<_, i64>(0))))
}

/// Returns the tables in the target database whose rows differ from the source's, and so will be overwritten by the
/// copy.
fn overwritten_tables<'a>(from: &DatabaseFingerprints, to: &'a DatabaseFingerprints) -> Vec<&'a str> {
    let with_rows = to.iter().filter(|(_, fingerprint)| matches!(fingerprint, RelationFingerprint::Rows(1.., _)));
    let differing =
        with_rows.filter(|(name, fingerprint)| from.get(*name).is_some_and(|source| source != *fingerprint));
    differing.map(|(name, _)| name.as_str()).collect()
}

/// Connects to the target and checks that it is not a Slony node. Otherwise the copy would be undone or replicated to
/// other nodes.
async fn open_standalone_target(to: &SlonyNode, context: &ActionContext) -> Result<PgSession, Fault> {
    let (session, view) = connect_and_read_status(to, context).await?;
    match view {
        None => Ok(session),
        Some(view) => {
            let message = format!("cannot copy into {to}: it still has a Slony schema ({})", view.role().as_str());
            Err(Fault::new(btn::COPY_TARGET_REPLICATES, message, "Drop the schema first (slony.drop), then retry."))
        }
    }
}

/// The action is safe to retry, because each restore is one transaction and identical databases are skipped.
#[async_trait]
impl HostAction<PostgreSql> for SlonyCopyParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut parts = Vec::new();
        let mut differ = false;
        for (from, to) in node_pairs(&self.from, &self.to, &self.databases, &self.cluster, context).await? {
            let session = open_standalone_target(&to, context).await?;
            let source = match from.open(context).await {
                Ok(source) => source,
                // The source database is unreachable, so it is unknown whether an earlier copy finished.
                Err(fault) => return Ok(DryRunObservation::CannotTell { why: fault.message }),
            };
            let (left, right) = (read_fingerprints(&source, &from).await?, read_fingerprints(&session, &to).await?);
            let mut different = differences(&left, &right);
            if lacks_large_objects(&source, &session).await? {
                different.push("large objects are missing".to_owned());
            }
            differ |= !different.is_empty();
            parts.push((
                from.database.clone(),
                match different.as_slice() {
                    [] => format!("{} matches {}: {} tables and sequences", to.name, from.name, left.len()),
                    names => format!("overwrite {} with the contents of {}: {}", to.name, from.name, abbreviate(names)),
                },
            ));
        }
        let text = join_summaries(&parts);
        Ok(if differ { DryRunObservation::Differs { change: text } } else { DryRunObservation::InPlace { note: text } })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let pairs = node_pairs(&self.from, &self.to, &self.databases, &self.cluster, context).await?;
        // Run all checks before the first change.
        for (from, to) in &pairs {
            from.open(context).await?;
            open_standalone_target(to, context).await?;
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for (from, to) in &pairs {
            let source = from.open(context).await?;
            let before = read_fingerprints(&source, from).await?;
            let target = open_standalone_target(to, context).await?;
            let present = read_fingerprints(&target, to).await?;
            if differences(&before, &present).is_empty() && !lacks_large_objects(&source, &target).await? {
                parts.push((from.database.clone(), "already identical".to_owned()));
                continue;
            }
            let saved = match overwritten_tables(&before, &present).as_slice() {
                [] => None,
                tables => Some(backup::save(to, tables, context).await?),
            };
            let (file, sha256) = dump(from, context).await?;
            restore(&file, from, to, context).await?;
            changed = true;
            let (left, right) = (
                read_fingerprints(&source, from).await?,
                read_fingerprints(&open_standalone_target(to, context).await?, to).await?,
            );
            let different = differences(&left, &right);
            if !different.is_empty() {
                let message = format!("{to} differs from {from} after the restore: {}", abbreviate(&different));
                let remedy = "Stop all services that still write to either database, then retry.";
                return Err(Fault::new(btn::COPY_DIFFERS, message, remedy).into());
            }
            let rows = |fingerprint: &RelationFingerprint| {
                if let RelationFingerprint::Rows(rows, _) = fingerprint { *rows } else { 0 }
            };
            let rows: i64 = left.values().map(rows).sum();
            let mut text =
                format!("copied and verified {rows} rows in {} tables and sequences from {}", left.len(), from.name);
            text.extend(saved.iter().map(|path| format!("; the overwritten tables were backed up to {path}")));
            data.insert(
                from.database.clone(),
                json!({ "rows": rows, "relations": left.len(), "sha256": sha256, "saved_to": saved }),
            );
            context.progress(format!("{to}: {text}"), None);
            parts.push((to.label(), text));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }
}

/// Replaces the large objects of `to` with those of `from`. The caller must have backed up `to`.
pub(super) async fn replace_large_objects(
    (from, source): (&SlonyNode, &PgSession),
    (to, target): (&SlonyNode, &PgSession),
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    // Each deletion takes a lock, so a single transaction could fill the lock table.
    let unlink = "SELECT lo_unlink(oid) FROM (SELECT oid FROM pg_largeobject_metadata LIMIT 500) AS batch";
    while !target.rows(unlink, &[]).await.map_err(Fault::from)?.is_empty() {}
    if !lacks_large_objects(source, target).await? {
        return Ok(());
    }

    context.progress(format!("{to}: copying large objects"), None);
    let file = dump_file(from, context)?;
    let (path, from_conninfo, to_conninfo) = (path_string(&file)?, from.conninfo(), to.conninfo());
    let arguments = ["-Fc", "--no-password", "--data-only", "--blobs", "-N", "*", "-f", &path, &from_conninfo];
    run_pg_tool("pg_dump", &arguments, from, context).await?;
    let arguments = ["-d", &to_conninfo, "--no-password", "--exit-on-error", &path];
    run_pg_tool("pg_restore", &arguments, to, context).await?;
    Ok(fs::remove_file(&file).map_err(|error| file_error(&file, &error))?)
}

fn dump_file(from: &SlonyNode, context: &ActionContext) -> Result<PathBuf, Fault> {
    let dry_run_fault = || Fault::new(btn::DUMP_FILE_IO, "internal error: pg_dump was requested during a dry run", "");
    Ok(context.directory().ok_or_else(dry_run_fault)?.join(format!("copy-{}.dump", from.database)))
}

/// Dumps a database into a file in the task's directory that only the agent can read. Returns the file and its digest.
async fn dump(from: &SlonyNode, context: &ActionContext) -> Result<(PathBuf, String), ActionFailure> {
    let file = dump_file(from, context)?;
    context.progress(format!("{from}: pg_dump"), None);
    // Pass the database to `pg_dump` as the last argument, because versions before 9.3 have no `--dbname` option.
    let (schema, path, conninfo) = (from.schema(), path_string(&file)?, from.conninfo());
    let arguments =
        ["-Fc", "--no-password", "--lock-wait-timeout=10000", "-N", &schema, "-N", "baton", "-f", &path, &conninfo];
    run_pg_tool("pg_dump", &arguments, from, context).await?;
    let path = file.clone();
    let digest = run_blocking_io(context.lookup_timeout(), move |_| digest(&path)).await;
    let sha256 = digest.map_err(|error| file_error(&file, &error))?;
    context.output().line(format!("{from}: {} has sha256 {sha256}", file.display()));
    Ok((file, sha256))
}

async fn restore(file: &Path, from: &SlonyNode, to: &SlonyNode, context: &ActionContext) -> Result<(), ActionFailure> {
    let list = file.with_extension("list");
    let mut listing = ProgramSpec::new([
        program_path("pg_restore")?,
        "-l".into(),
        "-f".into(),
        path_string(&list)?,
        path_string(file)?,
    ]);
    listing.capture = OutputCaptureMode::Response;
    let ended = listing.run(context).await?;
    if !ended.is_success() {
        return Err(tool_failure("pg_restore -l", to, &ended, context).into());
    }
    let all = fs::read_to_string(&list).map_err(|error| file_error(&list, &error))?;
    fs::write(&list, strip_slony_triggers(&all, &from.schema())).map_err(|error| file_error(&list, &error))?;
    context.progress(format!("{to}: pg_restore"), None);
    let (conninfo, list, path) = (to.conninfo(), path_string(&list)?, path_string(file)?);
    let mut arguments = vec!["-d", &conninfo, "--no-password", "-1", "--clean", "-L", &list];
    if supports_if_exists(context).await? {
        arguments.push("--if-exists");
    }
    arguments.push(&path);
    run_pg_tool("pg_restore", &arguments, to, context).await
}

/// Whether `pg_restore` supports `--if-exists` (9.4 and later). Without that option, a restore fails and changes
/// nothing if the target database lacks one of the tables.
async fn supports_if_exists(context: &ActionContext) -> Result<bool, ActionFailure> {
    let mut version_command = ProgramSpec::new([program_path("pg_restore")?, "--version".into()]);
    version_command.capture = OutputCaptureMode::Response;
    let ended = version_command.run(context).await?;
    let version = String::from_utf8_lossy(&ended.stdout).split_whitespace().find_map(version_number);
    Ok(version.is_none_or(|version| version >= 90_400))
}

/// Removes Slony's triggers from a `pg_restore` list. They are listed with their tables even though the Slony schema
/// was excluded.
fn strip_slony_triggers(list: &str, schema: &str) -> String {
    let of_slony = format!(" {schema}_");
    let remaining = list.lines().filter(|line| !(line.contains(" TRIGGER ") && line.contains(&of_slony)));
    remaining.map(|line| format!("{line}\n")).collect()
}

pub(super) async fn run_pg_tool(
    name: &str,
    arguments: &[&str],
    node: &SlonyNode,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let arguments = arguments.iter().map(|argument| (*argument).to_owned());
    let mut program = ProgramSpec::new(std::iter::once(program_path(name)?).chain(arguments));
    // Set a lock timeout. While the program waits for a table lock, all later queries on that table are blocked too.
    if node.open(context).await?.supports_lock_timeout() {
        program.environment.push(("PGOPTIONS".to_owned(), Secret::new("-c lock_timeout=10000".to_owned())));
    }
    if let Some(password) = &node.target.password {
        program.environment.push(("PGPASSWORD".to_owned(), password.clone()));
    }
    let ended = program.run(context).await?;
    if ended.is_success() { Ok(()) } else { Err(tool_failure(name, node, &ended, context).into()) }
}

fn tool_failure(program: &str, node: &SlonyNode, ended: &ProgramOutput, context: &ActionContext) -> Fault {
    let (exit_status, last_output) = (ended.format_status(), ended.last_line_suffix(context));
    let message = format!("{node}: {program} failed with {exit_status}{last_output}");
    Fault::new(btn::DUMP_PROGRAM_FAILED, message, "Fix the reported problem, then retry.")
}

fn program_path(name: &str) -> Result<String, Fault> {
    path_string(&find_program(name)?)
}

pub(super) fn path_string(path: &Path) -> Result<String, Fault> {
    let message = || format!("path {} is not valid UTF-8", path.display());
    path.to_str()
        .map(str::to_owned)
        .ok_or_else(|| Fault::new(btn::DUMP_FILE_IO, message(), "Rename the file or directory."))
}

fn file_error(path: &Path, error: &std::io::Error) -> Fault {
    Fault::new(
        btn::DUMP_FILE_IO,
        format!("cannot access the dump file {}: {error}", path.display()),
        "Free up disk space, then retry.",
    )
}

fn digest(path: &Path) -> std::io::Result<String> {
    let mut file = fs::File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(to_hex(&hash.finalize())),
            n => hash.update(&buffer[..n]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pg_restore_list_omits_only_slony_triggers() {
        let list = "3; 1 2 TABLE public _slony_notes slony\n4; 1 3 TRIGGER public session _slony_logtrigger slony\n\
                    5; 1 4 TRIGGER public session audit slony\n";
        let remaining = strip_slony_triggers(list, "_slony");
        assert_eq!(remaining.lines().map(|line| &line[..1]).collect::<String>(), "35");
    }

    #[test]
    fn target_sequence_ahead_of_source_does_not_count_as_difference() {
        let contents = |last| {
            let rows = RelationFingerprint::Rows(3, "1:2".to_owned());
            let number = RelationFingerprint::Sequence { last, is_rising: true };
            DatabaseFingerprints::from([
                ("public.session".to_owned(), rows),
                ("public.session_id_seq".to_owned(), number),
            ])
        };
        assert_eq!(differences(&contents(40), &contents(10_040)), [""; 0]);
        assert_eq!(differences(&contents(40), &contents(39)), ["public.session_id_seq is at 39 instead of 40"]);
        let without_table = DatabaseFingerprints::from([(
            "public.session_id_seq".to_owned(),
            RelationFingerprint::Sequence { last: 40, is_rising: true },
        )]);
        assert_eq!(differences(&contents(40), &without_table), ["public.session is missing"]);
    }
}
