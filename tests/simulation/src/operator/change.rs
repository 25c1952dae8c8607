//! What operators do to the coordinators themselves, and after the cluster has begun anew.
//!
//! No entry of the log carries the reason of such a change. So the operators' records say
//! who should belong to the cluster afterwards.

use std::time::Duration;

use baton_cli::failure::Failure;
use baton_model::view::{ClusterView, GroupView, MembersChangeView, StatusView};
use baton_proto::v1::{ActRequest, ClusterRequest};
use tokio::time::{Instant, sleep};

use super::Operator;
use crate::{coordinator, product};

/// How long an operator repeats a command.
const PATIENCE: Duration = Duration::from_secs(60);
const AGAIN: Duration = Duration::from_millis(500);

impl Operator {
    pub(super) async fn change(&mut self, verb: &str, names: &[String]) -> Result<(), Failure> {
        let request = ClusterRequest {
            verb: verb.to_owned(),
            names: names.to_vec(),
            reason: self.token(),
            down_to: 3,
            request_id: self.client.request_id(),
            ..ClusterRequest::default()
        };
        let said = format!("{verb} {}", names.join(" "));
        self.story.tell(&self.name, format!("wants the coordinators changed: {said}"));
        let begun = Instant::now();
        loop {
            let answer: Result<MembersChangeView, Failure> = self.client.cluster(request.clone()).await;
            match answer {
                Ok(view) if view.done => {
                    self.see(&view.cluster);
                    let mut staff = self.desk.staff();
                    staff.changes += 1;
                    // `replace` names the coordinator that leaves and the one that comes, or
                    // only one that gets its own place back.
                    let leaves = |at: usize| verb == "remove" || verb == "replace" && at + 1 < names.len();
                    staff.wanted.extend(names.iter().enumerate().map(|(at, name)| (name.clone(), !leaves(at))));
                    drop(staff);
                    self.story.tell(&self.name, format!("is told that it is done: {said}"));
                    return Ok(());
                }
                Err(failure) if begun.elapsed() >= PATIENCE => return Err(failure),
                Ok(_) if begun.elapsed() >= PATIENCE => return Ok(()),
                Ok(_) | Err(_) => sleep(AGAIN).await,
            }
        }
    }

    pub(super) async fn go_on_alone(&mut self, who: &str, gone: &[String]) -> Result<(), Failure> {
        let request = ClusterRequest {
            verb: "force-quorum".to_owned(),
            to: who.to_owned(),
            names: gone.to_vec(),
            reason: self.token(),
            typed: coordinator::CLUSTER.to_owned(),
            ..ClusterRequest::default()
        };
        let begun = Instant::now();
        loop {
            // Two coordinators that are switched off would use up the whole timeout.
            while self.client.asking().to_string() != format!("{who}:{}", coordinator::PORT) {
                self.client.give_up_preferred();
            }
            let answer: Result<MembersChangeView, Failure> = self.client.cluster(request.clone()).await;
            match answer {
                Ok(_) => {
                    self.story.tell(&self.name, format!("is told that {who} goes on without {}", gone.join(" and ")));
                    return Ok(());
                }
                Err(failure) if begun.elapsed() >= PATIENCE => return Err(failure),
                Err(_) => sleep(AGAIN).await,
            }
            // It may have been done, and the answer was lost.
            let now: Result<ClusterView, Failure> = self.client.list("members", "").await;
            if now.is_ok_and(|view| view.members.len() == 1) {
                return Ok(());
            }
        }
    }

    pub(super) async fn recover(&mut self) -> Result<(), Failure> {
        let request = ClusterRequest {
            verb: "recover".to_owned(),
            reason: self.token(),
            typed: coordinator::CLUSTER.to_owned(),
            request_id: self.client.request_id(),
            ..ClusterRequest::default()
        };
        let begun = Instant::now();
        loop {
            let answer: Result<MembersChangeView, Failure> = self.client.cluster(request.clone()).await;
            if answer.is_ok() || begun.elapsed() >= PATIENCE {
                return answer.map(drop);
            }
            sleep(AGAIN).await;
        }
    }

    pub(super) async fn status(&mut self) -> Result<(), Failure> {
        let status: StatusView = self.client.get("status", "").await?;
        self.see(&status.cluster);
        self.desk.staff().status = Some(status);
        Ok(())
    }

    pub(super) async fn back_up(&mut self) -> Result<(), Failure> {
        let tick = self.ground.tick();
        let backup = self.client.backup().await?;
        let mut staff = self.desk.staff();
        (staff.backup, staff.backup_tick) = (Some(backup), tick);
        self.story.tell(&self.name, "has a backup");
        Ok(())
    }

    pub(super) async fn count(&mut self) -> Result<(), Failure> {
        let view: ClusterView = self.client.list("members", "").await?;
        self.see(&view);
        Ok(())
    }

    fn see(&self, view: &ClusterView) {
        self.desk.staff().members = view.members.iter().map(|member| member.name.clone()).collect();
    }

    /// Confirms as primary the member whose services run; if none do, the first one that the coordinators accept.
    pub(super) async fn say_who_is_primary(&mut self, view: &GroupView) -> Result<(), Failure> {
        let exclusive = product::EXCLUSIVE.into_iter().find(|(group, ..)| *group == view.name.as_str());
        let serves = exclusive.and_then(|(_, service, members)| {
            let serving = members.iter().position(|hosts| hosts.iter().any(|host| self.ground.runs(host, service)))?;
            product::MEMBERS.get(serving).copied()
        });
        let first = serves.unwrap_or(view.primary.as_str());
        let result = self.confirm_primary(view, first).await;
        // The agents may report that the other member was the last primary.
        match product::MEMBERS.into_iter().find(|other| *other != first) {
            Some(other)
                if serves.is_none() && result.as_ref().is_err_and(|failure| failure.fault.code == "BTN-0294") =>
            {
                self.confirm_primary(view, other).await
            }
            _ => result,
        }
    }

    async fn confirm_primary(&mut self, view: &GroupView, member: &str) -> Result<(), Failure> {
        let request = ActRequest { group: view.name.to_string(), member: member.to_owned(), ..self.request("primary") };
        self.act(request, None).await
    }
}
