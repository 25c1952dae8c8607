//! A simulated operator: the command's own client over the simulated network, and what it was answered.
//!
//! What was acknowledged to an operator must not be lost, so the invariants compare these records with the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use baton_cli::{client::Client, failure::Failure};
use baton_model::{
    ids::RunId,
    view::{AppliedView, GroupView, PlanView, RunView, StatusView, StepWord},
};
use baton_proto::v1::{ActRequest, ApplyRequest, ClusterRequest, PlanRequest, SourceFile, StartRequest};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::{coordinator, ground::Ground, product, story::Story};

mod change;

/// What an operator does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Press {
    Apply,
    /// Applies the files with a lease of `pair` that lasts so long.
    Lease {
        seconds: u64,
    },
    Start {
        group: String,
        runbook: String,
    },
    /// With `--override GUARD`.
    StartWithout {
        group: String,
        runbook: String,
        guard: String,
    },
    Retry {
        group: String,
    },
    Skip {
        group: String,
    },
    Resume {
        group: String,
    },
    Abort {
        group: String,
    },
    Confirm {
        group: String,
    },
    Auto {
        group: String,
        word: String,
    },
    Override {
        group: String,
        guard: String,
    },
    Lead {
        to: String,
    },
    /// `baton cluster add`, `replace` or `remove`, typed again until it is done.
    Change {
        verb: String,
        names: Vec<String>,
    },
    /// `baton cluster force-quorum`, typed again for up to a minute, without the preview that the command shows first.
    GoOnAlone {
        who: String,
        gone: Vec<String>,
    },
    /// `baton cluster backup`.
    BackUp,
    /// `baton cluster recover`, repeated for up to a minute.
    Recover,
    /// `baton status`.
    Status,
    /// Asks which coordinators belong to the cluster.
    Count,
    /// Whatever it takes until the group has no open run.
    Mend {
        group: String,
    },
}

/// One request, and what came of it.
#[derive(Debug, Clone)]
pub struct Pressed {
    pub who: String,
    pub verb: String,
    pub run: Option<RunId>,
    /// The reason that the request gave. It is unique, so the request is found by it in the run's history.
    pub token: String,
    pub sent: u64,
    /// Whether the coordinators acknowledged it.
    pub taken: bool,
}

/// What all operators did. Clones are the same desk.
#[derive(Clone, Default)]
pub struct Desk(Arc<Mutex<Vec<Pressed>>>, Arc<Mutex<Staff>>);

/// The cluster's coordinators, as operators were told.
struct Staff {
    members: BTreeSet<String>,
    /// The number of finished changes.
    changes: usize,
    /// The last backup.
    backup: Option<Vec<u8>>,
    /// When it was asked for.
    backup_tick: u64,
    /// The last status that an operator saw.
    status: Option<StatusView>,
    /// How many presses have ended, and the failure of the last one.
    finished: (usize, Option<String>),
    /// For each coordinator in a finished change: whether it should belong to the cluster.
    wanted: BTreeMap<String, bool>,
}

impl Default for Staff {
    fn default() -> Self {
        let members = coordinator::NAMES.map(str::to_owned).into();
        Self {
            members,
            changes: 0,
            backup: None,
            backup_tick: 0,
            status: None,
            finished: (0, None),
            wanted: BTreeMap::new(),
        }
    }
}

impl Desk {
    fn lock(&self) -> MutexGuard<'_, Vec<Pressed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn staff(&self) -> MutexGuard<'_, Staff> {
        self.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cluster's coordinators, as an operator saw them last.
    pub fn members(&self) -> BTreeSet<String> {
        self.staff().members.clone()
    }

    /// How many changes of the coordinators are done.
    pub fn changes(&self) -> usize {
        self.staff().changes
    }

    /// The last backup that an operator took.
    pub fn backup(&self) -> Option<Vec<u8>> {
        self.staff().backup.clone()
    }

    pub fn backup_tick(&self) -> u64 {
        self.staff().backup_tick
    }

    pub fn status(&self) -> Option<StatusView> {
        self.staff().status.clone()
    }

    /// How many presses have ended, and why the last one failed, if it did.
    pub fn finished(&self) -> (usize, Option<String>) {
        self.staff().finished.clone()
    }

    /// A recovery replaces the members, whatever operators were told before.
    pub fn forget_changes(&self) {
        self.staff().wanted.clear();
    }

    /// A coordinator that was added (true) or removed (false), and the cluster does not show it.
    pub fn forgotten(&self) -> Option<(String, bool)> {
        let staff = self.staff();
        let found = staff.wanted.iter().find(|(name, belongs)| staff.members.contains(*name) != **belongs);
        found.map(|(name, belongs)| (name.clone(), *belongs))
    }

    pub fn all(&self) -> Vec<Pressed> {
        self.lock().clone()
    }

    fn begin(&self, pressed: Pressed) -> usize {
        let mut all = self.lock();
        all.push(pressed);
        all.len() - 1
    }

    /// Whether an operator asked for a retry in this run between these ticks, whatever the answer was.
    pub fn wanted_again(&self, run: &RunId, from: u64, to: u64) -> bool {
        let all = self.lock();
        let again = all.iter().filter(|pressed| pressed.verb == "retry" && pressed.run.as_ref() == Some(run));
        again.into_iter().any(|pressed| (from..=to).contains(&pressed.sent))
    }
}

pub struct Operator {
    pub name: String,
    pub client: Client,
    pub desk: Desk,
    pub ground: Ground,
    pub story: Story,
    pub presses: mpsc::UnboundedReceiver<Press>,
    pub number: u64,
}

impl Operator {
    pub async fn run(mut self) {
        while let Some(press) = self.presses.recv().await {
            let failure = self.press(&press).await.err().map(|failure| failure.fault.to_string());
            if let Some(failure) = &failure {
                self.story.tell(&self.name, format!("is refused {press:?}: {failure}"));
            }
            let mut staff = self.desk.staff();
            staff.finished = (staff.finished.0 + 1, failure);
        }
    }

    async fn press(&mut self, press: &Press) -> Result<(), Failure> {
        match press {
            Press::Apply => self.apply(product::files()).await,
            Press::Lease { seconds } => self.apply(product::files_with_lease(*seconds)).await,
            Press::Start { group, runbook } => self.start(group, runbook, None).await,
            Press::StartWithout { group, runbook, guard } => self.start(group, runbook, Some(guard)).await,
            Press::Retry { group } => self.word_of(group, "retry").await,
            Press::Skip { group } => self.word_of(group, "skip").await,
            Press::Resume { group } => self.word_of(group, "resume").await,
            Press::Abort { group } => self.word_of(group, "abort").await,
            Press::Confirm { group } => match self.open_run(group).await? {
                Some(run) => self.confirm(&run).await,
                None => Ok(()),
            },
            Press::Auto { group, word } => {
                let request = ActRequest { group: group.clone(), guard: word.clone(), ..self.request("auto") };
                self.act(request, None).await
            }
            Press::Override { group, guard } => match self.open_run(group).await? {
                Some(run) => {
                    let request = ActRequest { run: run.to_string(), guard: guard.clone(), ..self.request("override") };
                    self.act(request, Some(run)).await
                }
                None => Ok(()),
            },
            Press::Lead { to } => {
                let request =
                    ClusterRequest { verb: "transfer".to_owned(), to: to.clone(), ..ClusterRequest::default() };
                let _: Value = self.client.cluster(request).await?;
                Ok(())
            }
            Press::Change { verb, names } => self.change(verb, names).await,
            Press::GoOnAlone { who, gone } => self.go_on_alone(who, gone).await,
            Press::BackUp => self.back_up().await,
            Press::Recover => self.recover().await,
            Press::Status => self.status().await,
            Press::Count => self.count().await,
            Press::Mend { group } => self.mend(group).await,
        }
    }

    async fn apply(&mut self, files: Vec<SourceFile>) -> Result<(), Failure> {
        let request =
            ApplyRequest { request_id: self.client.request_id(), files, reason: "as it is".to_owned(), dry_run: false };
        let applied: AppliedView = self.client.apply(request).await?;
        self.story.tell(&self.name, format!("has applied {} groups", applied.changes.len()));
        Ok(())
    }

    fn token(&mut self) -> String {
        self.number += 1;
        format!("{}{}", self.name, self.number)
    }

    fn request(&mut self, verb: &str) -> ActRequest {
        let reason = self.token();
        ActRequest { request_id: self.client.request_id(), verb: verb.to_owned(), reason, ..ActRequest::default() }
    }

    async fn group(&mut self, group: &str) -> Result<GroupView, Failure> {
        self.client.get("group", group).await
    }

    async fn open_run(&mut self, group: &str) -> Result<Option<RunId>, Failure> {
        Ok(self.group(group).await?.open_run.map(|run| run.id))
    }

    async fn word_of(&mut self, group: &str, verb: &str) -> Result<(), Failure> {
        match self.open_run(group).await? {
            Some(run) => self.word(&run, verb, "").await,
            None => Ok(()),
        }
    }

    async fn word(&mut self, run: &RunId, verb: &str, step: &str) -> Result<(), Failure> {
        let request = ActRequest { run: run.to_string(), step: step.to_owned(), ..self.request(verb) };
        self.act(request, Some(run.clone())).await
    }

    async fn act(&mut self, request: ActRequest, run: Option<RunId>) -> Result<(), Failure> {
        let (verb, token) = (request.verb.clone(), request.reason.clone());
        let on = run.as_ref().map_or_else(|| request.group.clone(), ToString::to_string);
        self.story.tell(&self.name, format!("says {verb} {on} {} ({token})", request.step));
        let pressed = Pressed {
            who: self.name.clone(),
            verb: verb.clone(),
            run,
            token: token.clone(),
            sent: self.ground.tick(),
            taken: false,
        };
        let at = self.desk.begin(pressed);
        let _: Value = self.client.act(request).await?;
        self.desk.lock()[at].taken = true;
        self.story.tell(&self.name, format!("is told that {verb} {on} ({token}) is taken"));
        Ok(())
    }

    async fn start(&mut self, group: &str, runbook: &str, without: Option<&str>) -> Result<(), Failure> {
        let token = self.token();
        let mut wish = PlanRequest {
            group: group.to_owned(),
            runbook: runbook.to_owned(),
            reason: token.clone(),
            ..PlanRequest::default()
        };
        wish.overrides.extend(without.map(|guard| (guard.to_owned(), token.clone())));
        if group == "ledger" {
            wish.inputs.insert("token".to_owned(), token.clone());
            let view = self.group(group).await?;
            let other = view.members.iter().find(|member| !member.primary);
            wish.to = other.map(|member| member.name.to_string()).unwrap_or_default();
        }
        self.story.tell(&self.name, format!("wants {runbook} of {group} ({token})"));
        let view: PlanView = self.client.plan(wish.clone()).await?;
        let request = StartRequest {
            request_id: self.client.request_id(),
            plan: Some(wish),
            digest: view.digest.0.clone(),
            shown: serde_json::to_vec(&view.plan).expect("a plan has string keys").into(),
            ..StartRequest::default()
        };
        let pressed = Pressed {
            who: self.name.clone(),
            verb: "start".to_owned(),
            run: None,
            token: token.clone(),
            sent: self.ground.tick(),
            taken: false,
        };
        let at = self.desk.begin(pressed);
        let started = self.client.start(request).await?;
        let mut all = self.desk.lock();
        all[at].taken = true;
        all[at].run = Some(started.run.clone());
        drop(all);
        self.story.tell(&self.name, format!("is told that {} ({token}) has started", started.run));
        Ok(())
    }

    async fn confirm(&mut self, run: &RunId) -> Result<(), Failure> {
        let view: RunView = self.client.get("run", &run.to_string()).await?;
        for step in view.steps.iter().filter(|step| step.state == StepWord::Waiting) {
            self.word(run, "confirm", &step.id.0).await?;
        }
        Ok(())
    }

    async fn mend(&mut self, group: &str) -> Result<(), Failure> {
        let mut tried = 0;
        loop {
            match self.mend_once(group, tried).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(failure) => {
                    self.story.tell(&self.name, format!("mends {group}, and is refused: {}", failure.fault))
                }
            }
            tried += 1;
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    }

    /// Takes the next step towards a group without an open run. Returns whether it has none.
    async fn mend_once(&mut self, group: &str, tried: u32) -> Result<bool, Failure> {
        let view = self.group(group).await?;
        if view.disputed.is_some() {
            self.recover().await?;
            return Ok(false);
        }
        if view.unsettled.is_some() {
            self.say_who_is_primary(&view).await?;
            return Ok(false);
        }
        let Some(summary) = view.open_run else { return Ok(true) };
        let run = summary.id;
        let view: RunView = self.client.get("run", &run.to_string()).await?;
        for step in view.steps.iter().filter(|step| step.state == StepWord::Waiting) {
            self.word(&run, "confirm", &step.id.0).await?;
        }
        let phase = view.summary.phase.as_str();
        if phase.ends_with("halted") {
            // First a retry; what still fails is skipped, and at last the run is aborted.
            let verb = match tried % 8 {
                0..=3 => "retry",
                4 => "resume",
                5 | 6 => "skip",
                _ => "abort",
            };
            self.word(&run, verb, "").await?;
        }
        Ok(false)
    }
}
