//! A majority is gone for good, and one coordinator goes on alone with everything that it has.
//!
//! The operator's request is on disk before anything happens, and the old log stays in its place until
//! the new one is complete. So after an interruption at any point, the next start goes on from there.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_log::{Application as _, AppliedEntry, Archive, Node, Storage, read_archive};
use baton_model::{
    audit::Line,
    author::Author,
    outcome::Fault,
    time::{Moment, Span},
};
use baton_platform::{
    atomic_file::{self, WriteOptions},
    tls::Connector,
};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::{LOG, Left, begin, survivors, unwritten, write};
use crate::{audit::Trail, config::Config, recovery::RecoveryTarget, replica::Replica};

/// The file in the data folder.
const FILE: &str = "force-quorum.json";
/// A request is usually carried out within this time. The others were asked right before it.
const SOON: Span = Span::from_secs(60);

/// An operator's request that a coordinator goes on alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wish {
    pub author: Author,
    /// The coordinators that are left behind.
    pub gone: Vec<String>,
    /// Their addresses. This coordinator's file may still have those of earlier members.
    #[serde(default)]
    pub places: Vec<Node>,
    /// The generation of the new cluster. A log with this generation is the new one.
    pub generation: u64,
    /// See [`RecoveryTarget::leap`]. Older versions do not write it.
    #[serde(default)]
    pub leap: Option<u64>,
}

/// What a running coordinator needs to begin anew: the place of its data, and the way to stop it.
#[derive(Debug, Clone, Default)]
pub struct Home {
    /// `None` in a simulation, which has no folder.
    pub data: Option<PathBuf>,
    pub stop: CancellationToken,
}

impl Home {
    /// Stops this coordinator. It carries out the request when it starts again. `gone` has the other
    /// coordinators.
    pub fn begin_anew(&self, author: Author, gone: Vec<Node>, target: RecoveryTarget) -> Result<(), Fault> {
        let Some(data) = &self.data else {
            return Err(Fault::new("BTN-0167", "this coordinator keeps nothing on disk.", ""));
        };
        let names = gone.iter().map(|node| node.name.clone()).collect();
        let wish = Wish { author, gone: names, places: gone, generation: target.generation, leap: Some(target.leap) };
        let wish = serde_json::to_vec(&wish).expect("it has string keys");
        let options = WriteOptions { mode: Some(0o600), ..WriteOptions::default() };
        atomic_file::write(&data.join(FILE), &wish, &options).map_err(|error| unwritten(data, &error))?;
        self.stop.cancel();
        Ok(())
    }
}

/// Whether there is a request that was not carried out.
pub fn is_wished(data: &Path) -> bool {
    data.join(FILE).exists()
}

/// The coordinators that a request leaves behind and that are back with their logs. The machine may
/// have lost its power right after the request, or its disk was full, and that may be days ago.
pub async fn back_again(config: &Config, node: &Node, connector: &Connector, now: Moment) -> Vec<String> {
    let wish = fs::read(config.data.join(FILE)).ok();
    // `carry_out` reports a request that cannot be read.
    let wish = wish.and_then(|wish| serde_json::from_slice::<Wish>(&wish).ok());
    let Some(wish) = wish.filter(|wish| now.since(wish.author.when) >= SOON) else { return Vec::new() };
    let back = survivors::with_logs(config, node, connector, &wish.places).await;
    back.into_iter().filter(|name| wish.gone.contains(name)).collect()
}

/// Carries out the request, if there is one. Call this before the log is opened. `back` is from
/// [`back_again`].
pub async fn carry_out(config: &Config, node: Node, back: &[String]) -> Result<(), Fault> {
    let path = config.data.join(FILE);
    let wish = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        wish => wish,
    };
    // The request is tried again at every start, and the other coordinators may be back by then.
    begin_as_wished(config, node, &path, wish, back).await.map_err(|fault| Fault {
        remedy: format!("{} If this one is not to go on alone any more, remove {}.", fault.remedy, path.display()),
        ..fault
    })
}

async fn begin_as_wished(
    config: &Config,
    node: Node,
    path: &Path,
    wish: io::Result<Vec<u8>>,
    back: &[String],
) -> Result<(), Fault> {
    let data = &config.data;
    let wish = wish.map_err(|error| unwritten(data, &error))?;
    let wish: Wish = serde_json::from_slice(&wish).map_err(|error| unwritten(data, &error))?;
    let log = data.join(LOG);
    // Opening the log would create an empty one, and hosts would follow a cluster that knows nothing.
    if !log.exists() {
        return Err(unwritten(data, &"there is no log to go on with"));
    }
    let archive = read_archive(Storage::file(log)).map_err(|error| unwritten(data, &error))?;
    let audit = Trail::in_folder(Some(data.join("audit")));
    let mut replica = replay(&archive, audit).map_err(|why| unwritten(data, &why))?;
    if replica.state.generation < wish.generation {
        // Together with this one they are a majority, so the cluster works or can. Hosts would leave it.
        let all = wish.gone.len() + 1;
        if !back.is_empty() && back.len() + 1 > all / 2 {
            let message = format!(
                "{} was told to go on alone at {}, and did not. Meanwhile {} came back.",
                node.name,
                wish.author.when.utc(),
                back.join(", ")
            );
            return Err(Fault::new("BTN-0295", message, "To leave the others behind all the same, stop them first."));
        }
        let old = replica.state.generation;
        let what = format!(
            "with what {} had up to entry {}, without {}",
            node.name,
            replica.state.index,
            wish.gone.join(", ")
        );
        tracing::warn!("the cluster begins anew {what}");
        let leap = wish.leap.unwrap_or_else(|| RecoveryTarget::estimate_runs(&replica.state, wish.author.when));
        let target = RecoveryTarget { generation: wish.generation, leap };
        begin(&mut replica, &wish.author, target, false, what).map_err(|why| unwritten(data, &why))?;
        replica.audit.keep();
        // The old log is kept as a whole.
        let kept = data.join(format!("{LOG}.generation-{old}"));
        write(config, node, &replica, Left::Own(&archive, &kept)).await?;
    }
    fs::remove_file(path).map_err(|error| unwritten(data, &error))
}

/// What was done by the log in an unused data folder after this entry, as lines of its audit trail.
pub fn lost_entries(data: &Path, after: u64) -> Result<Vec<String>, Fault> {
    let unreadable = |why: String| {
        let message = format!("the log in {} cannot be read: {}.", data.display(), why.trim_end_matches('.'));
        Fault::new("BTN-0169", message, "Name the data folder of a coordinator that has ended, as its user.")
    };
    let log = data.join(LOG);
    // Opening the log would create an empty one.
    if !log.exists() {
        return Err(unreadable("there is none".to_owned()));
    }
    let archive = read_archive(Storage::file(log)).map_err(|error| unreadable(error.to_string()))?;
    let replica = replay(&archive, Trail::in_folder(Some(data.join("audit")))).map_err(unreadable)?;
    let mut lines = replica.audit.read(1, usize::MAX)?.lines;
    lines.retain(|line| serde_json::from_str::<Line>(line).ok().is_none_or(|line| line.entry > after));
    Ok(lines)
}

/// Applies everything in the log, including the last entries: a majority may have had them, and
/// their proposers may have been told that they are done.
fn replay(archive: &Archive, audit: Trail) -> Result<Replica, String> {
    let mut replica = Replica::new(None, audit);
    if let Some(snapshot) = &archive.snapshot {
        replica.restore(snapshot)?;
    }
    for proposal in &archive.proposals {
        let (index, term) = (proposal.index, proposal.term);
        replica.apply(AppliedEntry { index, term, payload: &proposal.payload })?;
    }
    Ok(replica)
}

#[cfg(test)]
mod tests {
    use baton_engine::{command::Command, state::State};
    use baton_log::{Log, Options};
    use baton_model::author::Actor;

    use super::*;
    use crate::{
        definitions::tests::{UNFENCED, stored},
        proposer::Proposer,
    };

    fn second() -> Node {
        Node { name: "c2".to_owned(), address: "127.0.0.1:2".to_owned() }
    }

    fn state(data: &Path) -> State {
        let archive = read_archive(Storage::file(data.join(LOG))).expect("it is readable");
        replay(&archive, Trail::default()).expect("it is understood").state
    }

    #[tokio::test]
    async fn a_wish_is_carried_out_once_wherever_it_was_interrupted() {
        let directory = tempfile::tempdir().expect("a directory");
        let sample = include_str!("../../../deploy/samples/coordinator.toml");
        let mut config: Config = baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        config.data = directory.path().join("data");
        let data = config.data.clone();
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let storage = crate::node::storage(&data).expect("a folder");
        let log = Log::open(Options::new(1, "c1"), storage, Replica::default(), nobody).await.expect("it opens");
        let node = Node { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node.clone())].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("it leads");
        let (group, stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let definition = (*stored.definition).clone();
        let define = Command::DefineGroup { group: group.name.clone(), definition, as_before: None };
        let proposer = Proposer::alone(log.clone(), "c1");
        proposer.propose(proposer.itself(), "", None, define).await.expect("it is defined");
        log.shutdown().await;

        let home = Home { data: Some(data.clone()), ..Home::default() };
        let author =
            Author { who: Actor::Operator("ana".to_owned()), when: Moment(1_000_000), why: "it has burnt".to_owned() };
        home.begin_anew(author, vec![second()], RecoveryTarget { generation: 1001, leap: 100 }).expect("it is written");
        assert!(home.stop.is_cancelled() && is_wished(&data));
        let wish = fs::read(data.join(FILE)).expect("a wish");

        // An earlier attempt was interrupted in the middle.
        let kept = data.join("log.redb.generation-0");
        fs::write(data.join("log.redb.new"), "half a log").expect("written");
        fs::hard_link(data.join(LOG), &kept).expect("linked");
        // It can elect a leader with c2, which came back before anything was done.
        let refused = carry_out(&config, node.clone(), &["c2".to_owned()]).await.expect_err("c2 is back");
        assert!(refused.code == "BTN-0295" && refused.remedy.contains("force-quorum.json"), "{refused}");
        assert_eq!((state(&data).generation, is_wished(&data)), (0, true));

        carry_out(&config, node.clone(), &[]).await.expect("it is carried out");
        assert!(!is_wished(&data) && kept.exists() && !data.join("log.redb.new").exists());
        let new = state(&data);
        assert!(new.groups[&group.name].unsettled.is_some());
        assert_eq!((new.generation, new.begun), (1001, new.index));

        // An earlier attempt was interrupted before its last action.
        fs::write(data.join(FILE), wish).expect("written");
        carry_out(&config, node.clone(), &["c2".to_owned()]).await.expect("there is nothing left to do");
        assert_eq!((state(&data), is_wished(&data)), (new, false));
        carry_out(&config, node, &[]).await.expect("nobody wishes anything");
    }

    /// The log was found damaged meanwhile, and somebody has moved it away.
    #[tokio::test]
    async fn without_a_log_nothing_begins_anew() {
        let directory = tempfile::tempdir().expect("a directory");
        let sample = include_str!("../../../deploy/samples/coordinator.toml");
        let mut config: Config = baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        config.data = directory.path().to_owned();
        let home = Home { data: Some(config.data.clone()), ..Home::default() };
        let author = Author { who: Actor::Operator("ana".to_owned()), when: Moment(1), why: "it has burnt".to_owned() };
        home.begin_anew(author, vec![second()], RecoveryTarget { generation: 1001, leap: 100 }).expect("it is written");
        let node = Node { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        let refused = carry_out(&config, node, &[]).await.expect_err("there is no log");
        assert!(refused.code == "BTN-0167" && refused.remedy.contains("force-quorum.json"), "{refused}");
        assert!(!config.data.join(LOG).exists() && is_wished(&config.data));
    }
}
