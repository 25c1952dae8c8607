//! `pg.follow`: makes a server the standby of another one, with the smallest change that works.
//!
//! Whether a server can follow is not judged beforehand: `pg_control` may be outdated, and `pg_rewind` has reported "no
//! rewind required" for a server that had diverged. The server is started as a standby, and only streaming counts as
//! success. Otherwise it is rewound or copied, if the step allows that.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use baton_model::{
    action::pg::{AtWorst, Follow, Role},
    outcome::{Fault, Observation},
};
use baton_platform::atomic_file::{self, WriteOptions};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    LOOK_EVERY,
    login::{Login, name_in},
    run::{halt, start},
    session,
    slots::drop_unneeded,
    standby_end::standby_end,
    state::{Following, following, following_for_sure},
    torn_record::Record,
    upstream::{Identity, fork, identity, run},
};
use crate::{
    action::{Context, Effect, Failure, Pauses, Perform},
    host::{
        postgres::Session,
        postmaster::{Look, Lsn, Mode, Server, Setting, State},
    },
};

mod copy;
mod forecast;
mod held;

use held::{ReplayHold, replay_hold};

/// A standby that can follow streams soon after it has replayed its own log.
const PATIENCE: Duration = Duration::from_secs(20);
/// A step that ends this long before its timeout has a known outcome.
const TO_REPORT: Duration = Duration::from_secs(2);
/// The standby's retry interval. One that cannot follow is refused and tries again with a new process, so this is
/// shorter than the check in [`STANDS`].
const RETRY: &str = "100ms";
const STANDS: Duration = Duration::from_millis(150);
/// `pg_rewind` says this before it changes anything. Most of what it refuses, it refuses earlier.
const REWINDS: &str = "rewinding from last common checkpoint";
/// `pg_rewind` says this if the server no longer has its log back to the fork.
const LACKS_LOG: &str = "could not find previous WAL record";
/// The oldest version whose `pg_rewind` can be told where the server's configuration is.
const FINDS_CONFIGURATION: u32 = 15;
/// With these settings a standby replays its own log and nothing else.
const ALONE: [Setting<'static>; 3] =
    [("primary_conninfo", ""), ("restore_command", ""), ("recovery_target_timeline", "current")];

/// The server and the upstream that it is to follow.
struct Way<'a> {
    wish: &'a Follow,
    login: Login<'a>,
    server: &'a Server,
    context: &'a Context,
}

/// The result of starting a server as a standby of the upstream.
enum JoinOutcome {
    Streaming,
    /// It is configured for the upstream, and will stream once its replay continues.
    Held(ReplayHold),
    /// It cannot follow with this data, for this reason.
    Impossible(String),
}

impl Way<'_> {
    fn address(&self) -> String {
        format!("{}:{}", self.wish.upstream.host, self.wish.upstream.port)
    }

    /// Whether it streams from the upstream on this timeline, with the same process for a moment.
    async fn streams(&self, session: &Session, timeline: u32) -> Result<bool, Fault> {
        let first = following_for_sure(session).await?;
        let is_there = first.timeline.and_then(|own| u32::try_from(own).ok()).is_some_and(|own| own >= timeline);
        if !is_there || first.upstream.as_ref() != Some(&self.address()) {
            return Ok(false);
        }
        tokio::time::sleep(STANDS).await;
        let second = following(session).await?;
        // A receiver that has asked for log which does not exist yet reports "streaming" too.
        let has_log = self.server.timeline(&self.server.control(self.context.patience()).await?) >= timeline;
        Ok(has_log && second.upstream == first.upstream && second.receiver == first.receiver)
    }

    /// Starts it as a standby and waits until it streams.
    async fn join(&self, theirs: &Identity) -> Result<JoinOutcome, Failure> {
        let (server, context) = (self.server, self.context);
        let look = server.look(context.patience()).await?;
        let own = server.timeline(&look.control);
        let fork = fork(server, &self.login, theirs, own, context).await?;
        let look = match fork {
            Some(fork) => self.clear_half_record(look, own, fork).await?,
            None => look,
        };
        let conninfo = self.login.setting(&self.wish.name);
        let mut settings = vec![
            ("primary_conninfo", conninfo.as_str()),
            ("recovery_target_timeline", "latest"),
            ("wal_retrieve_retry_interval", RETRY),
        ];
        let is_there = look.mode() == Mode::Follows && look.is_open();
        let now = match is_there {
            true => following_for_sure(&session(server, &look, context).await?).await?,
            false => Following::default(),
        };
        // Another upstream has no slot of this name, so the setting is cleared. With the same upstream it stays: an
        // unused slot would keep that server's log until its disk is full.
        if now.upstream.as_ref() != Some(&self.address()) {
            settings.push(("primary_slot_name", ""));
        }
        server.set(&look, &settings)?;
        let look = start(server, Role::Standby, context).await?;
        let session = session(server, &look, context).await?;
        let (mut begun, mut pauses) = (Instant::now(), Pauses::up_to(LOOK_EVERY));
        let mut before = Lsn::default();
        loop {
            let streams = self.streams(&session, theirs.timeline).await?;
            let now = following(&session).await?;
            let Following { replayed, is_paused, .. } = now;
            let ahead = if streams && own == theirs.timeline {
                ahead(own, replayed, &identity(server, &self.login, context).await?)
            } else {
                None
            };
            if streams && ahead.is_none() {
                if is_paused {
                    context.output().line(format!(
                        "{} receives the log and does not replay it. Its own log says why: a max_connections lower than that \
                         of {}, mostly",
                        server.name,
                        self.address()
                    ));
                }
                // It follows already, so an error here does not matter.
                if let Err(fault) = drop_unneeded(server, &self.login, &session, context).await {
                    context.output().line(format!("replication slots that are not needed may stay: {fault}"));
                }
                return Ok(JoinOutcome::Streaming);
            }
            if replayed != std::mem::replace(&mut before, replayed) {
                begun = Instant::now();
            }
            // Once it is on the upstream's timeline, log beyond the fork comes from the upstream.
            let is_own = server.timeline(&look.control) < theirs.timeline;
            if let Some(fork) = fork.filter(|fork| is_own && replayed > *fork) {
                return Ok(JoinOutcome::Impossible(format!(
                    "it has its own log up to {replayed}, and {} went another way at {fork}",
                    self.address()
                )));
            }
            match replay_hold(&session, &now, (own, fork), theirs).await? {
                // A standby that still has a receiver is about to reconnect, or to lose its old upstream.
                Some(hold @ ReplayHold::Delayed) if now.upstream.is_none() => return Ok(JoinOutcome::Held(hold)),
                // PostgreSQL cancels the query after `max_standby_streaming_delay`.
                Some(hold @ ReplayHold::Blocked(_)) if context.time_left() > TO_REPORT => {
                    context.progress(self.describe_hold(&hold), None);
                    begun = Instant::now();
                }
                Some(hold) if begun.elapsed() >= PATIENCE || context.time_left() <= TO_REPORT => {
                    return Ok(JoinOutcome::Held(hold));
                }
                Some(_) | None => {}
            }
            if begun.elapsed() >= PATIENCE || !pauses.pause(context).await {
                return Ok(JoinOutcome::Impossible(match ahead {
                    Some(end) => format!(
                        "it has its own log up to {replayed}, and that of {} ends at {end} on the same timeline",
                        self.address()
                    ),
                    None => format!(
                        "it does not stream from {} (its log on the host says why: a part that is no longer there, mostly)",
                        self.address()
                    ),
                }));
            }
        }
    }

    /// Rewinds the server with `pg_rewind`. Log that only this server has is lost.
    async fn rewind(&self) -> Result<(), Failure> {
        let (server, context) = (self.server, self.context);
        context.progress(format!("rewinding {} to where {} went another way", server.name, self.address()), None);
        let look = halt(server, context).await?;
        let kept = self.save_own_files()?;
        if !matches!(look.control.state, State::Stopped | State::StoppedInRecovery) {
            self.replay_alone(&look, &kept).await?;
        }
        let (data, source) = (text(&server.data), self.login.argument("dbname=postgres"));
        let mut arguments = ["pg_rewind", "-D", &data, "--source-server", &source].map(str::to_owned).to_vec();
        // A trial finds most problems before anything has changed.
        if let Err(fault) = run(server, trial(&arguments), self.login.environment(), context).await {
            if !fault.message.contains(LACKS_LOG) {
                return Err(fault.into());
            }
            arguments.extend(from_archive(server));
            if let Err(archive) = run(server, trial(&arguments), self.login.environment(), context).await {
                context.output().line(format!("its archive does not help: {}", archive.message));
                return Err(fault.into());
            }
        }
        let sign = server.rewinding();
        atomic_file::write(&sign, b"", &WriteOptions::default())
            .map_err(|error| failed(&sign, &io::Error::other(error)))?;
        let rewound = run(server, arguments, self.login.environment(), context).await;
        server.keep_own_files(&kept, &server.data)?;
        server.mark(true)?;
        if !rewound.as_ref().is_err_and(may_have_changed) {
            fs::remove_file(&sign).map_err(|error| failed(&sign, &error))?;
        }
        context.output().line(rewound?);
        Ok(())
    }

    /// Lets a server that has crashed replay its log, and stops it in order. `pg_rewind` does that itself, but fails if
    /// there is a signal file, or no configuration with the data. The server has not done it as a standby of the upstream
    /// if its archive knows the new timeline: with a checkpoint behind the fork it refuses to start.
    ///
    /// Returns where its log ends, if that is certain.
    async fn replay_alone(&self, look: &Look, kept: &Path) -> Result<Option<Lsn>, Failure> {
        let (server, context) = (self.server, self.context);
        server.set(look, &ALONE)?;
        let end = match start(server, Role::Standby, context).await {
            Ok(look) => standby_end(server, &look, context).await.map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        let stopped = halt(server, context).await;
        server.keep_own_files(kept, &server.data)?;
        end.and_then(|end| stopped.map(|_| end))
    }

    /// Clears [half a record](super::torn_record) at `fork`, where the upstream has left this timeline. The server is left
    /// alone unless a record that begins there goes on in the next segment. Returns its state afterwards.
    async fn clear_half_record(&self, look: Look, timeline: u32, fork: Lsn) -> Result<Look, Failure> {
        let (server, context) = (self.server, self.context);
        let unusable = |error: io::Error| failed(&server.data.join("pg_wal"), &error);
        let Some(record) = Record::crossing(server, timeline, fork).map_err(unusable)? else { return Ok(look) };
        // The server replays a record that is complete, and only a rewind may throw that away.
        let look = halt(server, context).await?;
        if self.replay_alone(&look, &self.save_own_files()?).await? == Some(fork) {
            record.blank().map_err(unusable)?;
            context.output().line(format!("the log of {} ended with half a record at {fork}", server.name));
        }
        Ok(server.look(context.patience()).await?)
    }

    /// Returns the folder with the server's own files. Only the first attempt can save them: afterwards the directory may
    /// have others.
    fn save_own_files(&self) -> Result<PathBuf, Fault> {
        let server = self.server;
        let nowhere = || failed(&server.data, &io::Error::other("its own files have no place meanwhile"));
        let kept = own_files(self.context).ok_or_else(nowhere)?;
        if !kept.exists() {
            let new = kept.with_extension("new");
            fs::create_dir_all(&new).map_err(|error| failed(&new, &error))?;
            server.keep_own_files(&server.data, &new)?;
            // The rename makes them appear all at once.
            fs::rename(&new, &kept).map_err(|error| failed(&kept, &error))?;
        }
        Ok(kept)
    }
}

/// The folder that has the server's own files during a rewind, and after one that broke off.
pub(super) fn own_files(context: &Context) -> Option<PathBuf> {
    context.run_directory().map(|run| run.join("postgresql"))
}

/// The end of the upstream's log, if this server has more log on the same timeline. Two servers that were promoted
/// independently from the same point give their timelines the same number. The one that is ahead streams nevertheless,
/// because it asks for a file that both have, from the file's beginning.
fn ahead(own: u32, replayed: Lsn, theirs: &Identity) -> Option<Lsn> {
    (own == theirs.timeline && replayed > theirs.end).then_some(theirs.end)
}

/// The same rewind, which then changes nothing.
fn trial(arguments: &[String]) -> Vec<String> {
    arguments.iter().cloned().chain(["--dry-run".to_owned()]).collect()
}

/// Lets `pg_rewind` fetch log that it lacks with the server's own `restore_command`.
fn from_archive(server: &Server) -> Vec<String> {
    let configuration = server.configuration().filter(|_| server.version >= FINDS_CONFIGURATION);
    let configuration = configuration.map(|file| format!("--config-file={}", file.display()));
    ["--restore-target-wal".to_owned()].into_iter().chain(configuration).collect()
}

/// Whether a rewind that failed may have changed the data. If it was ended from outside, it may have.
fn may_have_changed(fault: &Fault) -> bool {
    !fault.message.contains("pg_rewind ended with exit code") || fault.message.contains(REWINDS)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn failed(path: &Path, error: &io::Error) -> Fault {
    let message = format!("{} cannot be made, moved or removed: {error}", path.display());
    Fault::new("BTN-0842", message, "Put that right on the host, then retry the step.")
}

fn next(means: AtWorst) -> AtWorst {
    match means {
        AtWorst::Follow => AtWorst::Rewind,
        AtWorst::Rewind | AtWorst::Copy => AtWorst::Copy,
    }
}

#[async_trait]
impl Perform for Follow {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let server = Server::find(&self.server, context.patience()).await?;
        let look = server.look(context.patience()).await?;
        let login = Login::of(&server, &self.upstream, context).await?;
        let way = Way { wish: self, login, server: &server, context };
        // Commits can wait for this standby only under this name.
        let name = server.written("primary_conninfo").and_then(|conninfo| name_in(&conninfo));
        let is_named = name.as_ref() == Some(&self.name);
        let is_running = look.mode() == Mode::Follows && look.is_open();
        if is_running && is_named {
            let session = session(&server, &look, context).await?;
            if way.streams(&session, server.newest_timeline()).await? {
                return Ok(Observation::InPlace { note: format!("{} follows {}", server.name, way.address()) });
            }
        }
        // An unreachable upstream is found here, in the plan, and not after the role has moved.
        let theirs = identity(&server, &way.login, context).await?;
        let is_configured = server.written("primary_conninfo") == Some(way.login.setting(&self.name));
        if is_running && is_configured && theirs.system == look.control.system {
            let (session, own) = (session(&server, &look, context).await?, server.timeline(&look.control));
            let fork = fork(&server, &way.login, &theirs, own, context).await?;
            let hold = replay_hold(&session, &following(&session).await?, (own, fork), &theirs).await?;
            if let Some(hold @ ReplayHold::Delayed) = hold {
                return Ok(Observation::InPlace { note: way.describe_hold(&hold) });
            }
        }
        let foreign = if theirs.system == look.control.system { "" } else { ", which is another server's copy" };
        let allowed = match self.at_worst {
            AtWorst::Follow => "",
            AtWorst::Rewind => "; what only it has may be thrown away",
            AtWorst::Copy => "; all of its data may be replaced",
        };
        // Nobody who relies on an encrypted connection should learn later that it is not checked.
        let bare =
            if way.login.is_bare { "; without a primary_conninfo it has no options such as sslmode" } else { "" };
        let warnings = if context.task().is_none() { way.rebuild_warnings().await } else { String::new() };
        let (name, upstream) = (&server.name, way.address());
        let change = format!("let {name} follow {upstream}{foreign}{allowed}{warnings}{bare}: {}", look.told());
        Ok(Observation::Differs { change })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let server = Server::find(&self.server, context.patience()).await?;
        let look = server.look(context.patience()).await?;
        let login = Login::of(&server, &self.upstream, context).await?;
        let way = Way { wish: self, login, server: &server, context };
        if look.mode() == Mode::Writes && !look.is_starting() {
            let message = format!("{} takes writes: {}", server.name, look.told());
            return Err(Fault::new("BTN-0837", message, "Stop it with pg.stop first.").into());
        }
        let theirs = identity(&server, &way.login, context).await?;
        let (mut means, mut why) = (AtWorst::Follow, String::new());
        if theirs.system != look.control.system {
            why = format!("{} is another system than {}", way.address(), server.name);
            means = AtWorst::Copy;
        } else if server.rewinding().exists() {
            why = format!("a rewind of {} broke off, and only a copy is left", server.name);
            means = AtWorst::Copy;
        }
        while means <= self.at_worst {
            let prepared = match means {
                AtWorst::Follow => Ok(()),
                AtWorst::Rewind => way.rewind().await,
                AtWorst::Copy => way.copy().await,
            };
            let tried = match prepared {
                Ok(()) => way.join(&theirs).await,
                Err(failure) => Err(failure),
            };
            let how = match means {
                AtWorst::Follow => "as it is",
                AtWorst::Rewind => "after a rewind",
                AtWorst::Copy => "as a new copy",
            };
            let done = |summary| Effect { summary, data: json!({ "how": how, "why": why }), changed: Some(true) };
            why = match tried {
                Ok(JoinOutcome::Streaming) => {
                    return Ok(done(format!("{} follows {} {how}", server.name, way.address())));
                }
                Ok(JoinOutcome::Held(hold @ ReplayHold::Delayed)) => return Ok(done(way.describe_hold(&hold))),
                Ok(JoinOutcome::Held(hold)) => return Err(way.hold_fault(&hold).into()),
                Ok(JoinOutcome::Impossible(why)) => why,
                // A rewind needs checksums or wal_log_hints, and a server that starts. A copy needs neither.
                Err(Failure::Failed(fault)) if means < self.at_worst => fault.message,
                Err(failure) => return Err(failure),
            };
            context.output().line(format!("{}: {why}", server.name));
            if means == AtWorst::Copy || context.is_cancelled() {
                break;
            }
            means = next(means);
        }
        let message = format!("{} cannot follow {}: {why}", server.name, way.address());
        let remedy =
            "Give the step at_worst: rewind or copy, where what only this server has may go; the runbook rejoin does.";
        Err(Fault::new("BTN-0843", message, remedy).into())
    }

    async fn found(&self, _context: &Context) -> Result<Value, Fault> {
        Ok(json!({ "how": "as it is", "why": "" }))
    }

    fn repeatable(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server without checksums that had crashed could not be rewound, and was not started any more, although nothing
    /// had been changed.
    #[test]
    fn a_rewind_that_was_refused_leaves_a_server_that_can_be_started() {
        let after = |said: &str| may_have_changed(&Fault::new("BTN-0839", said, ""));
        assert!(!after(
            "pg_rewind ended with exit code 1: pg_rewind: fatal: target server needs to use either data checksums"
        ));
        let begun =
            "pg_rewind: rewinding from last common checkpoint at 0/2000060 on timeline 1; pg_rewind: error: EOF";
        assert!(after(&format!("pg_rewind ended with exit code 1: {begun}")));
        assert!(after("pg_rewind ended with signal 9: "));
        assert!(after("it did not end in time"));
    }

    /// Such a server was once reported as a standby that follows, with commits that its primary never had.
    #[test]
    fn a_server_that_has_more_of_a_timeline_than_its_upstream_does_not_follow_it() {
        let theirs = Identity { system: 1, timeline: 2, end: Lsn(500) };
        assert_eq!(ahead(2, Lsn(501), &theirs), Some(Lsn(500)));
        assert_eq!(ahead(2, Lsn(500), &theirs), None);
        assert_eq!(ahead(1, Lsn(501), &theirs), None, "its own history says where it left the other timeline");
    }
}
