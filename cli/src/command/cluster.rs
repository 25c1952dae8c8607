//! `baton cluster`: the coordinators themselves.

use std::{path::PathBuf, time::Duration};

use baton_model::view::{ClusterView, MembersChangeView};
use baton_proto::v1::ClusterRequest;
use clap::{Args, Subcommand};
use tokio::time::Instant;

use super::Session;
use crate::{
    client::Client,
    exit::Exit,
    failure::{Failure, code},
    output::cluster,
    terminal,
    values::{Format, reason},
};

mod backup;
mod force;
mod primary;
mod recover;

/// The time between two looks at what a change waits for.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// How long it may wait for the same thing.
const PATIENCE: Duration = Duration::from_secs(120);

/// The coordinators: who they are, who leads
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct Cluster {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the coordinators
    Members,
    /// Hand leadership over; runs go on
    Transfer {
        /// To this one; otherwise to whichever has most of the log
        #[arg(long, value_name = "COORDINATOR")]
        to: Option<String>,
    },
    /// Take coordinators into the cluster that run with an empty data folder
    Add {
        /// As `baton cluster members` shows who waits to join
        #[arg(required = true, value_name = "COORDINATOR")]
        names: Vec<String>,
        #[command(flatten)]
        change: Change,
    },
    /// Replace a coordinator whose disk is lost, or whose machine is to go
    Replace {
        #[arg(value_name = "COORDINATOR")]
        old: String,
        /// Who takes its place; without it the same one, with an empty data folder
        #[arg(value_name = "BY")]
        by: Option<String>,
        #[command(flatten)]
        change: Change,
    },
    /// Take coordinators out of the cluster
    Remove {
        #[arg(required = true, value_name = "COORDINATOR")]
        names: Vec<String>,
        /// So many votes are enough, although fewer coordinators may fail then
        #[arg(long, value_name = "VOTES")]
        down_to: Option<u32>,
        #[command(flatten)]
        change: Change,
    },
    /// Let one coordinator go on alone, because the disks of most are lost
    ForceQuorum(force::ForceQuorum),
    /// Resume after the coordinators were rolled back, restored or bootstrapped again
    Recover(recover::Recover),
    /// Say who is primary of a group, after the cluster has begun anew
    ConfirmPrimary(primary::ConfirmPrimary),
    /// Write all that the coordinators know into a file
    Backup {
        /// A new cluster can begin with it. For its owner alone; an older one is replaced
        file: PathBuf,
    },
    /// Check such a file; needs no cluster
    CheckBackup {
        /// As "baton cluster backup" has written it
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct Change {
    /// Why, for the record
    #[arg(short, long, value_parser = reason)]
    reason: String,
    /// Do not ask before it begins
    #[arg(short, long)]
    yes: bool,
}

impl Cluster {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        let view = match &self.verb {
            Verb::ForceQuorum(command) => return command.perform(session).await,
            Verb::Recover(command) => return command.perform(session).await,
            Verb::ConfirmPrimary(command) => return command.perform(session).await,
            Verb::Backup { file } => return backup::write(session, file).await,
            Verb::CheckBackup { file } => return backup::check(session, file),
            Verb::Members => {
                let mut client = session.client()?;
                let view = members(&mut client).await?;
                if let Some(advice) = outdated(&view, client.given().await) {
                    session.talk(advice)?;
                }
                view
            }
            Verb::Transfer { to } => transfer(session, &mut session.client()?, to.as_deref()).await?,
            Verb::Add { names, change } => change.perform(session, "add", names.clone(), None).await?,
            Verb::Replace { old, by, change } => {
                let names = [Some(old), by.as_ref()].into_iter().flatten().cloned().collect();
                change.perform(session, "replace", names, None).await?
            }
            Verb::Remove { names, down_to, change } => {
                change.perform(session, "remove", names.clone(), *down_to).await?
            }
        };
        session.data(&view, || cluster::members(&view, &session.look))?;
        Ok(Exit::Done)
    }
}

impl Change {
    /// Shows what would be done, asks, and performs one step after the other. It may be interrupted at any moment: the
    /// same command goes on from there.
    async fn perform(
        &self,
        session: &Session,
        verb: &str,
        names: Vec<String>,
        down_to: Option<u32>,
    ) -> Result<ClusterView, Failure> {
        let mut client = session.client()?;
        let request = ClusterRequest {
            verb: verb.to_owned(),
            names,
            reason: self.reason.clone(),
            down_to: down_to.unwrap_or(0),
            request_id: client.request_id(),
            ..ClusterRequest::default()
        };
        let shown: MembersChangeView = client.cluster(ClusterRequest { dry_run: true, ..request.clone() }).await?;
        // With JSON, stdout is for the coordinators' document. The plan is only shown to a person who is asked.
        if session.format == Format::Table || !self.yes {
            shown.plan.iter().try_for_each(|sentence| session.talk(sentence))?;
        }
        // The same command was typed before.
        if shown.done {
            return Ok(shown.cluster);
        }
        if !self.yes {
            terminal::confirm("Type yes to do it: ")?;
        }
        let (mut waits, mut since) = (None, Instant::now());
        loop {
            let view: MembersChangeView = client.cluster(request.clone()).await?;
            if view.done {
                return Ok(view.cluster);
            }
            if view.waits != waits {
                (waits, since) = (view.waits, Instant::now());
                waits.iter().try_for_each(|why| session.talk(format!("{why}; it goes on as soon as that is over")))?;
            }
            let Some(why) = &waits else { continue };
            if since.elapsed() >= PATIENCE {
                let remedy =
                    "What was done stays. See to that, and type the same command again: it goes on from there.";
                return Err(Failure::new(Exit::Waiting, code::CHANGE_WAITS, format!("{why}."), remedy));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}

/// A warning if none of the coordinators in `given`, which stand at this command's addresses, has a vote. Once they are
/// gone, the command would find nobody.
fn outdated(view: &ClusterView, given: Option<Vec<String>>) -> Option<String> {
    let voters: Vec<_> = view.members.iter().filter(|member| !member.spare).collect();
    let is_known = |given: &[String]| voters.iter().any(|member| given.contains(&member.name));
    given.filter(|given| !voters.is_empty() && !is_known(given))?;
    let addresses: Vec<&str> = voters.iter().map(|member| member.address.as_str()).collect();
    Some(format!(
        "None of the coordinators that this command is given has a vote any more. Write these under `coordinators`: {}.",
        addresses.join(", ")
    ))
}

async fn members(client: &mut Client) -> Result<ClusterView, Failure> {
    client.list("members", "").await
}

async fn transfer(session: &Session, client: &mut Client, to: Option<&str>) -> Result<ClusterView, Failure> {
    if let Some(to) = to {
        let view = members(client).await?;
        // A transfer to the leader itself would move the leadership away and back, in two elections.
        if view.leader.as_deref() == Some(to) {
            session.talk(format!("{to} leads already; nothing was changed."))?;
            return Ok(view);
        }
    }
    let to = to.unwrap_or_default().to_owned();
    let request = ClusterRequest { verb: "transfer".to_owned(), to, ..ClusterRequest::default() };
    let _: ClusterView = client.cluster(request).await?;
    // The one that has just handed over may not know yet who leads; the new leader does.
    members(client).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn who_is_given_nobody_that_votes_is_told_whom_to_name() {
        let member = |name: &str, spare: bool| json!({ "name": name, "address": format!("{name}:7400"), "leader": false, "spare": spare });
        let members = [member("c4", false), member("c5", false), member("c1", true)];
        let view = json!({ "term": 1, "generation": 1, "applied": 1, "members": members });
        let view: ClusterView = serde_json::from_value(view).expect("coordinators as they are shown");
        let told = |given: Option<&[&str]>| {
            outdated(&view, given.map(|names| names.iter().map(|name| (*name).to_owned()).collect()))
        };
        assert!(told(Some(&["c1"])).is_some_and(|told| told.ends_with("`coordinators`: c4:7400, c5:7400.")));
        assert_eq!([told(Some(&["c1", "c5"])), told(None)], [None, None]);
    }
}
