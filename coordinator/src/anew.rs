//! The cluster begins anew on one coordinator, from a backup or from the coordinator's own state
//! when the majority is gone.
//!
//! Both write a new log. A restored backup is provisional: the running coordinator takes over from the former cluster
//! only after the checks in [`crate::recovery`].

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use baton_engine::{
    codec,
    command::{Answer, Command, Proposal},
    level::Level,
};
use baton_log::{Application as _, AppliedEntry, Archive, Beginning, Node, Storage, begin_anew, node_id};
use baton_model::{
    author::{Actor, Author},
    backup,
    outcome::Fault,
    time::Moment,
};
use baton_platform::clock::Clock;

use crate::{audit::Trail, config::Config, recovery::RecoveryTarget, replica::Replica};

mod rescue;
mod survivors;

pub use rescue::{Home, back_again, carry_out, is_wished, lost_entries};
pub use survivors::survivors;

/// The file in the data folder that a coordinator opens.
const LOG: &str = "log.redb";
/// Indexes of the log that may have been used without being known here. JSON's integers have room
/// for several thousand such leaps.
const INDEXES: u64 = 1 << 40;

/// Reads the backup. `-` stands for the standard input, because the file may belong to a user whose
/// files the coordinator's user cannot read.
fn content(file: &Path) -> io::Result<Vec<u8>> {
    if file != Path::new("-") {
        return fs::read(file);
    }
    let mut content = Vec::new();
    io::stdin().read_to_end(&mut content)?;
    Ok(content)
}

/// Restores a backup. Returns what was restored and what to do next. `node` is this coordinator's
/// name and address for the others. `file` may be `-` for the standard input.
pub async fn restore(config: &Config, node: Node, file: &Path, clock: &dyn Clock) -> Result<String, Fault> {
    let unusable = |why: String| {
        Fault::new("BTN-0290", format!("{} cannot be restored: {why}.", file.display()), "Take another backup.")
    };
    let content = content(file).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::NotFound => "Check the file's name.".to_owned(),
            _ => format!("Let your shell open it: \"--restore - < {}\".", file.display()),
        };
        Fault { remedy, ..unusable(error.to_string()) }
    })?;
    let (about, state) = backup::read(&content).map_err(|why| unusable(why.to_string()))?;
    if about.cluster != config.cluster {
        let message = format!(
            "{} is of cluster {:?}, and this coordinator's configuration of {:?}.",
            file.display(),
            about.cluster,
            config.cluster
        );
        let remedy = "Correct \"cluster\" in the configuration, or take the other backup.";
        return Err(Fault::new("BTN-0292", message, remedy));
    }
    if !is_empty(&config.data).map_err(|error| unwritten(&config.data, &error))? {
        let message = format!("there is something in {}.", config.data.display());
        let remedy = "Keep it: move it elsewhere, and restore the backup into an empty folder.";
        return Err(Fault::new("BTN-0291", message, remedy));
    }
    let mut replica = Replica::new(None, Trail::in_folder(Some(config.data.join("audit"))));
    replica.state = codec::decode_state(state).map_err(|error| unusable(error.to_string()))?;
    let (who, when) = (Actor::Coordinator(node.name.clone()), Moment(clock.now_unix_ms()));
    let author = Author { who, when, why: format!("restored from {}", file.display()) };
    // The takeover applies this leap only if a host does not report its numbers.
    let leap = RecoveryTarget::estimate_runs(&replica.state, author.when);
    let target = RecoveryTarget { generation: replica.state.generation + 1, leap };
    let name = node.name.clone();
    let written = async {
        crate::backup::restore_audit_trail(&content, &replica.audit)?;
        let what = format!("with the backup of {}", about.made.utc());
        begin(&mut replica, &author, target, true, what).map_err(unusable)?;
        replica.audit.keep();
        write(config, node, &replica, Left::Named(about.coordinators)).await
    };
    if let Err(fault) = written.await {
        // The folder was empty, and must be empty for the next attempt.
        if let Err(error) = clear(&config.data) {
            tracing::warn!(%error, folder = %config.data.display(), "cannot remove the files of the failed restore");
        }
        return Err(fault);
    }
    Ok(format!(
        "{name} has what cluster {} knew at {}. Restore it nowhere else. Start {name}, without --bootstrap. Then say of each group who is \
         primary: \"baton status\" names them. The other coordinators join it with empty data folders: \"baton cluster add NAME --reason …\".",
        about.cluster,
        about.made.utc()
    ))
}

/// Changes the replica's state into one with which a new cluster can begin. `what` names its origin.
fn begin(
    replica: &mut Replica,
    author: &Author,
    target: RecoveryTarget,
    provisional: bool,
    what: String,
) -> Result<(), String> {
    let RecoveryTarget { generation, leap } = target;
    let first = replica.state.index + INDEXES;
    let commands =
        [Command::RaiseLevel { level: Level::OURS }, Command::BeginAnew { generation, leap, what, provisional }];
    for (index, command) in (first..).zip(commands) {
        let payload = codec::encode_proposal(&Proposal { author: author.clone(), request: None, command });
        let answer = replica.apply(AppliedEntry { index, term: 1, payload: &payload })?;
        if let Answer::Refused { fault } = codec::decode_answer(&answer).map_err(|error| error.to_string())? {
            return Err(fault.to_string());
        }
    }
    Ok(())
}

/// The cluster that is left behind, and how its coordinators are recognised.
enum Left<'a> {
    /// By the ids in a backup.
    Named(Vec<String>),
    /// By this coordinator's old log, because it was a member. Also has the place where that log is kept.
    Own(&'a Archive, &'a Path),
}

/// Writes the new log beside the old one, and replaces the old one when the new one is complete.
async fn write(config: &Config, node: Node, replica: &Replica, left: Left<'_>) -> Result<(), Fault> {
    let (data, log, new) = (&config.data, config.data.join(LOG), config.data.join("log.redb.new"));
    let failed = |error: io::Error| unwritten(data, &error);
    let (left, archive, kept) = match left {
        Left::Named(left) => (left, None, None),
        Left::Own(archive, kept) => (Vec::new(), Some(archive), Some(kept)),
    };
    let beginning = Beginning {
        cluster: config.cluster.clone(),
        node_id: node_id::generate(config.id),
        node,
        index: replica.state.index,
        state: codec::encode_state(&replica.state),
        left,
    };
    fs::create_dir_all(data).map_err(failed)?;
    // An interrupted attempt may have left this file.
    gone(fs::remove_file(&new)).map_err(failed)?;
    begin_anew(Storage::file(&new), beginning, archive).await.map_err(|error| unwritten(data, &error))?;
    if let Some(kept) = kept {
        gone(fs::remove_file(kept)).and_then(|()| fs::hard_link(&log, kept)).map_err(failed)?;
    }
    fs::rename(&new, &log).and_then(|()| File::open(data)?.sync_all()).map_err(failed)
}

/// A file that did not exist counts as removed.
fn gone(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes what a restore has written.
fn clear(data: &Path) -> io::Result<()> {
    gone(fs::remove_dir_all(data.join("audit")))?;
    [LOG, "log.redb.new", "log.redb.new.creating"].iter().try_for_each(|file| gone(fs::remove_file(data.join(file))))
}

/// Whether the folder is empty. The folder that a file system has for recovered files does not count.
fn is_empty(data: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

fn unwritten(data: &Path, error: &dyn std::fmt::Display) -> Fault {
    let message = format!("no new log can be made in {}: {error}.", data.display());
    let remedy = "See that the folder belongs to the coordinator's user, and that the disk has room.";
    Fault::new("BTN-0167", message, remedy)
}

#[cfg(test)]
mod tests {
    use baton_engine::state::State;
    use baton_log::{Log, Options};
    use baton_model::{
        audit::{Check, Head},
        digest::Digest,
    };
    use baton_platform::clock::SystemClock;

    use super::*;
    use crate::definitions::tests::{UNFENCED, stored};

    #[tokio::test]
    async fn a_backup_becomes_a_cluster_of_one_that_knows_it_may_have_missed_something() {
        let directory = tempfile::tempdir().expect("a directory");
        let sample = include_str!("../../deploy/samples/coordinator.toml");
        let mut config: Config = baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        config.data = directory.path().join("data");
        let (group, shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let groups = [(group.name.clone(), shop)].into();
        let mut state = State { index: 4711, level: Level::OURS, generation: 3, groups, ..State::default() };
        let head = Head { lines: 12, digest: Digest::of_bytes(b"the last line") };
        state.audit.trail = Some(head.clone());
        let file = directory.path().join("b.baton");
        fs::write(&file, crate::backup::of("baton", vec!["0f".repeat(16)], &state, &Trail::default(), Moment(1)))
            .expect("written");
        let node = Node { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        let clock = SystemClock::new();
        let told = restore(&config, node.clone(), &file, &clock).await.expect("it is restored");
        assert!(told.starts_with("c1 has what cluster baton knew at 1970-01-01 00:00 UTC."), "{told}");

        let trail = Trail::in_folder(Some(config.data.join("audit")));
        let storage = crate::node::storage(&config.data).expect("a folder");
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let log = Log::open(Options::new(1, "c1"), storage, Replica::new(None, trail), nobody).await.expect("it opens");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("it leads");
        assert_eq!(log.status().members.len(), 1);
        assert!(log.ids().contains(&"0f".repeat(16)), "whoever comes back with that is left behind");
        log.with(|replica| {
            let group = &replica.state.groups[&group.name];
            assert!(group.unsettled.is_some() && replica.state.is_provisional());
            assert!(replica.state.index >= INDEXES && replica.state.generation == 4);
            let mut check = Check::new(replica.state.audit.trail.clone());
            let part = replica.audit.read(head.lines + 1, 1 << 20).expect("it is readable");
            part.lines.iter().for_each(|line| check.read(line.as_bytes()).expect("it follows"));
            assert_eq!(check.end().expect("it is whole").0, head.lines + 1);
        });

        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("there is a log");
        assert_eq!(refused.code, "BTN-0291");
        config.cluster = "shop".to_owned();
        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("it is of another cluster");
        assert_eq!(refused.code, "BTN-0292");
        fs::write(&file, "{}\n").expect("written");
        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("it is none");
        assert_eq!(refused.code, "BTN-0290");
        fs::remove_file(&file).expect("removed");
        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("there is none");
        assert_eq!(refused.remedy, "Check the file's name.");
        fs::create_dir(&file).expect("made");
        let refused = restore(&config, node, &file, &clock).await.expect_err("it cannot be read");
        assert!(refused.remedy.contains("--restore - < "), "{refused}");
    }
}
