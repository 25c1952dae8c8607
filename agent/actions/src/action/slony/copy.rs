//! `slony.copy`: copies every table of the old origin into the new one, if the old one's databases can still be read.
//! This is the vendor's "back up the database, copy it to the secondary, restore it".
//!
//! It overwrites the target's tables, after it has saved those that differ. The replication schema and its triggers are left out, or the copy would take
//! itself for the old node. Each restore is one transaction, so it happens completely or not at all.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use baton_model::{
    action::slony::Copy,
    outcome::{Fault, Observation},
};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::{
    action::{Context, Effect, Failure, Perform, sql::fault},
    host::{
        blocking::ask,
        postgres::{Session, version_number},
        program::{Capture, Ended, Program},
    },
    secrets::Secret,
};

use super::{
    backup,
    catalogue::sequences,
    coverage::abbreviate,
    node::Node,
    pairs, sentence,
    slonik::program,
    state::{look, relations},
};

/// Two sums over the rows' digests, which are equal for equal content in any order. They read `t.*`, because `t` alone
/// could be a column.
const PRINT: &str = "SELECT count(*), concat(sum(('x' || left(md5((t.*)::text), 16))::bit(64)::int8::numeric), ':',
    sum(('x' || right(md5((t.*)::text), 16))::bit(64)::int8::numeric)) FROM ONLY @ t";
/// Settings that make the text of a row the same on both servers.
const PLAIN: &str = "SET TimeZone = 'UTC'; SET DateStyle = 'ISO, YMD'; SET IntervalStyle = 'postgres';
    SET extra_float_digits = 3; SET bytea_output = 'hex'; SET xmloption = 'content'; SET search_path = ''";

/// The content of a table or a sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Held {
    /// The number of rows and their checksum.
    Rows(i64, String),
    /// The number that was given out last.
    Number { last: i64, is_rising: bool },
}

impl Held {
    /// Whether `there` has at least this content. A sequence may be ahead, since then no number is given out twice.
    fn is_in(&self, there: &Self) -> bool {
        match (self, there) {
            (Self::Number { last, is_rising: true }, Self::Number { last: there, .. }) => there >= last,
            (Self::Number { last, is_rising: false }, Self::Number { last: there, .. }) => there <= last,
            (here, there) => here == there,
        }
    }
}

/// The content by name.
type Contents = BTreeMap<String, Held>;

async fn contents(session: &Session, node: &Node) -> Result<Contents, Fault> {
    let failed = |error: crate::host::postgres::Error| fault(&error);
    let relations = relations(session, node).await?;
    let mut found = Contents::new();
    for one in sequences(session, node).await? {
        found.insert(one.name, Held::Number { last: one.last, is_rising: one.increment > 0 });
    }
    session.batch(PLAIN).await.map_err(failed)?;
    for table in relations.into_iter().filter(|one| one.is_table) {
        let row = session.row(&PRINT.replace('@', &table.name), &[]).await.map_err(failed)?;
        found.insert(table.name, Held::Rows(row.get(0), row.get(1)));
    }
    Ok(found)
}

/// Where the target lacks something or differs. Relations that only the target has do not count.
fn differences(from: &Contents, to: &Contents) -> Vec<String> {
    let difference = |(name, held): (&String, &Held)| match (held, to.get(name)) {
        (_, None) => Some(format!("{name} is missing")),
        (held, Some(there)) if held.is_in(there) => None,
        (Held::Rows(rows, _), Some(Held::Rows(there, _))) if rows != there => {
            Some(format!("{name} has {there} rows instead of {rows}"))
        }
        (Held::Number { last, .. }, Some(Held::Number { last: there, .. })) => {
            Some(format!("{name} stands at {there} and not at {last}"))
        }
        _ => Some(format!("{name} has other contents")),
    };
    from.iter().filter_map(difference).collect()
}

/// The target's tables whose rows the copy replaces by different ones.
fn overwritten_tables<'a>(from: &Contents, to: &'a Contents) -> Vec<&'a str> {
    let with_rows = to.iter().filter(|(_, held)| matches!(held, Held::Rows(1.., _)));
    let differing = with_rows.filter(|(name, held)| from.get(*name).is_some_and(|source| source != *held));
    differing.map(|(name, _)| name.as_str()).collect()
}

/// Checks that the target does not replicate. A copy into it would otherwise be undone, or spread to other nodes.
async fn target(to: &Node, context: &Context) -> Result<Session, Fault> {
    let (session, view) = look(to, context).await?;
    match view {
        None => Ok(session),
        Some(view) => {
            let message =
                format!("{to} still has the replication schema ({}): nothing is copied into it", view.role().as_str());
            Err(Fault::new("BTN-0786", message, "Drop it first (slony.drop), then retry."))
        }
    }
}

#[async_trait]
impl Perform for Copy {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let mut parts = Vec::new();
        let mut differ = false;
        for (from, to) in pairs(&self.from, &self.to, &self.databases, &self.cluster, context).await? {
            let session = target(&to, context).await?;
            let source = match from.open(context).await {
                Ok(source) => source,
                // It is unknown whether the copy was made before the source disappeared.
                Err(fault) => return Ok(Observation::CannotTell { why: fault.message }),
            };
            let (left, right) = (contents(&source, &from).await?, contents(&session, &to).await?);
            let different = differences(&left, &right);
            differ |= !different.is_empty();
            parts.push((
                from.database.clone(),
                match different.as_slice() {
                    [] => format!("{} has the contents of {}: {} tables and sequences", to.name, from.name, left.len()),
                    some => format!("replace {}'s contents by {}'s: {}", to.name, from.name, abbreviate(some)),
                },
            ));
        }
        let text = sentence(&parts);
        Ok(if differ { Observation::Differs { change: text } } else { Observation::InPlace { note: text } })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let pairs = pairs(&self.from, &self.to, &self.databases, &self.cluster, context).await?;
        // All refusals come before the first change.
        for (from, to) in &pairs {
            from.open(context).await?;
            target(to, context).await?;
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for (from, to) in &pairs {
            let source = from.open(context).await?;
            let before = contents(&source, from).await?;
            let present = contents(&target(to, context).await?, to).await?;
            if differences(&before, &present).is_empty() {
                parts.push((from.database.clone(), "is the same already".to_owned()));
                continue;
            }
            let saved = match overwritten_tables(&before, &present).as_slice() {
                [] => None,
                tables => Some(backup::save(to, tables, context).await?),
            };
            let (file, sha256) = dump(from, context).await?;
            restore(&file, from, to, context).await?;
            changed = true;
            let (left, right) = (contents(&source, from).await?, contents(&target(to, context).await?, to).await?);
            let different = differences(&left, &right);
            if !different.is_empty() {
                let message = format!("{to} was restored, and is not what {from} is: {}", abbreviate(&different));
                let remedy = "See what still writes on either side (the services must be stopped), then retry.";
                return Err(Fault::new("BTN-0787", message, remedy).into());
            }
            let rows = |held: &Held| if let Held::Rows(rows, _) = held { *rows } else { 0 };
            let rows: i64 = left.values().map(rows).sum();
            let mut text =
                format!("{rows} rows in {} tables and sequences copied from {} and compared", left.len(), from.name);
            text.extend(saved.iter().map(|path| format!("; the replaced tables are saved as {path}")));
            data.insert(
                from.database.clone(),
                json!({ "rows": rows, "relations": left.len(), "sha256": sha256, "saved_to": saved }),
            );
            context.progress(format!("{to}: {text}"), None);
            parts.push((to.label(), text));
        }
        Ok(Effect { summary: sentence(&parts), data: data.into(), changed: Some(changed) })
    }

    /// A restore is one transaction, and a database that is equal already is skipped.
    fn repeatable(&self) -> bool {
        true
    }
}

/// Dumps a database into a file in the task's directory that only the agent can read. Returns the file and its digest.
async fn dump(from: &Node, context: &Context) -> Result<(PathBuf, String), Failure> {
    let nowhere = || Fault::new("BTN-0788", "a dry run has no files", "");
    let file = context.directory().ok_or_else(nowhere)?.join(format!("copy-{}.dump", from.database));
    context.progress(format!("{from}: pg_dump"), None);
    // The database is the last argument, because there was no option for it before 9.3.
    let (schema, path, conninfo) = (from.schema(), text(&file)?, from.conninfo());
    let what =
        ["-Fc", "--no-password", "--lock-wait-timeout=10000", "-N", &schema, "-N", "baton", "-f", &path, &conninfo];
    run("pg_dump", &what, from, context).await?;
    let path = file.clone();
    let digest = ask(context.patience(), move |_| digest(&path)).await.map_err(std::io::Error::other).flatten();
    let sha256 = digest.map_err(|error| unreadable(&file, &error))?;
    context.output().line(format!("{from}: {} has sha256 {sha256}", file.display()));
    Ok((file, sha256))
}

async fn restore(file: &Path, from: &Node, to: &Node, context: &Context) -> Result<(), Failure> {
    let list = file.with_extension("list");
    let mut listing = Program::new([shown_program("pg_restore")?, "-l".into(), "-f".into(), text(&list)?, text(file)?]);
    listing.capture = Capture::Answer;
    let ended = listing.run(context).await?;
    if !ended.is_success() {
        return Err(failed("pg_restore -l", to, &ended, context).into());
    }
    let all = fs::read_to_string(&list).map_err(|error| unreadable(&list, &error))?;
    fs::write(&list, without_replication(&all, &from.schema())).map_err(|error| unreadable(&list, &error))?;
    context.progress(format!("{to}: pg_restore"), None);
    let (conninfo, list, path) = (to.conninfo(), text(&list)?, text(file)?);
    let mut what = vec!["-d", &conninfo, "--no-password", "-1", "--clean", "-L", &list];
    if knows_if_exists(context).await? {
        what.push("--if-exists");
    }
    what.push(&path);
    run("pg_restore", &what, to, context).await
}

/// Whether `pg_restore` knows `--if-exists`, as from 9.4 on. An older one stops if the target lacks a table, and has
/// changed nothing then.
async fn knows_if_exists(context: &Context) -> Result<bool, Failure> {
    let mut asking = Program::new([shown_program("pg_restore")?, "--version".into()]);
    asking.capture = Capture::Answer;
    let ended = asking.run(context).await?;
    let version = String::from_utf8_lossy(&ended.stdout).split_whitespace().find_map(version_number);
    Ok(version.is_none_or(|version| version >= 90_400))
}

/// Slony's triggers are listed with the tables although its schema was left out.
fn without_replication(list: &str, schema: &str) -> String {
    let of_slony = format!(" {schema}_");
    let kept = list.lines().filter(|line| !(line.contains(" TRIGGER ") && line.contains(&of_slony)));
    kept.map(|line| format!("{line}\n")).collect()
}

pub(super) async fn run(name: &str, arguments: &[&str], node: &Node, context: &Context) -> Result<(), Failure> {
    let arguments = arguments.iter().map(|argument| (*argument).to_owned());
    let mut program = Program::new(std::iter::once(shown_program(name)?).chain(arguments));
    // If a writer holds a table, everything behind this lock would wait too, so the wait has a limit.
    if node.open(context).await?.bounds_locks() {
        program.environment.push(("PGOPTIONS".to_owned(), Secret::new("-c lock_timeout=10000".to_owned())));
    }
    if let Some(password) = &node.target.password {
        program.environment.push(("PGPASSWORD".to_owned(), password.clone()));
    }
    let ended = program.run(context).await?;
    if ended.is_success() { Ok(()) } else { Err(failed(name, node, &ended, context).into()) }
}

fn failed(program: &str, node: &Node, ended: &Ended, context: &Context) -> Fault {
    let (how, words) = (ended.how(), ended.last_words(context));
    let message = format!("{node}: nothing was changed in this database; {program} ended with {how}{words}");
    Fault::new("BTN-0789", message, "Put it right, then retry.")
}

fn shown_program(name: &str) -> Result<String, Fault> {
    text(&program(name)?)
}

pub(super) fn text(path: &Path) -> Result<String, Fault> {
    let message = || format!("{} is not text", path.display());
    path.to_str().map(str::to_owned).ok_or_else(|| Fault::new("BTN-0788", message(), "Rename it."))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Fault {
    Fault::new("BTN-0788", format!("cannot use {}: {error}", path.display()), "Make room on the disk, then retry.")
}

fn digest(path: &Path) -> std::io::Result<String> {
    let mut file = fs::File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()),
            n => hash.update(&buffer[..n]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slonys_triggers_are_left_out_of_the_list() {
        let list = "3; 1 2 TABLE public _slony_notes slony\n4; 1 3 TRIGGER public session _slony_logtrigger slony\n\
                    5; 1 4 TRIGGER public session audit slony\n";
        let kept = without_replication(list, "_slony");
        assert_eq!(kept.lines().map(|line| &line[..1]).collect::<String>(), "35");
    }

    #[test]
    fn a_sequence_that_was_moved_ahead_is_no_reason_for_a_copy() {
        let contents = |last| {
            let rows = Held::Rows(3, "1:2".to_owned());
            let number = Held::Number { last, is_rising: true };
            Contents::from([("public.session".to_owned(), rows), ("public.session_id_seq".to_owned(), number)])
        };
        assert_eq!(differences(&contents(40), &contents(10_040)), [""; 0]);
        assert_eq!(differences(&contents(40), &contents(39)), ["public.session_id_seq stands at 39 and not at 40"]);
        let gone = Contents::from([("public.session_id_seq".to_owned(), Held::Number { last: 40, is_rising: true })]);
        assert_eq!(differences(&contents(40), &gone), ["public.session is missing"]);
    }
}
