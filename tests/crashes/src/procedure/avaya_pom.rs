//! Avaya POM: its database moves inside one data centre while POM is stopped.
//!
//! Effects are counted in POM's own journals, in the statements that SQL Server received, and
//! in the writes that it acknowledged to a client.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use baton_lab::{
    cluster::{Cluster, until},
    pom::{AVAILABILITY_GROUP, DATABASE, GROUP, POM_SERVERS, PORT, Pom, SERVERS, SERVICE, Setting},
    processes::Registry,
    sqlserver::{self, Writer, world},
};

use super::{Procedure, Programs, Stage, standing, words};
use crate::{
    drive::{Place, complete},
    end_state::{EndState, Loose, Rule},
    limits::{SETTLED_WITHIN, SOON, UNDISTURBED_WITHIN},
    log::Task,
    party::Party,
};

/// The statements that count, each with the name of its fact.
const STATEMENTS: [(&str, &str); 3] = [
    ("FAILOVER sent", "availability group [pom] failover"),
    ("RESUME sent", "set hadr resume"),
    ("FORCE sent", "force_failover"),
];
const WINDOW: [&str; 2] = ["--override", "window=a test"];
const RESUME: &str = "resume-data-movement";
/// The simulated server looks through all rows with each new one, and four runbooks may run in one world.
const WRITES_EVERY: Duration = Duration::from_millis(50);

const LOOSE: [Loose; 4] = [
    Loose {
        facts: "FAILOVER sent",
        rule: Rule::AtLeast,
        because: "a statement that died with its instance is sent again",
    },
    Loose {
        facts: "RESUME sent",
        rule: Rule::AtLeast,
        because: "a statement that died with its instance is sent again",
    },
    Loose {
        facts: "data movement to pomdb1",
        rule: Rule::Or(&["moves"]),
        because: "an instance that died as primary comes back as a secondary that pauses nothing",
    },
    Loose {
        facts: "limits",
        rule: Rule::Or(&["0"]),
        because: "nothing is paused; see the fact on what is paused and not said",
    },
];

struct AvayaPom {
    // Dropped first: it writes to the world below.
    writer: Option<Writer>,
    pom: Pom,
    runbook: &'static str,
    /// How many lines the journals had, and how many statements had been sent, before the run began.
    journals: BTreeMap<&'static str, usize>,
    told: BTreeMap<&'static str, usize>,
}

impl Place for AvayaPom {
    fn cluster(&self) -> &Cluster {
        &self.pom.cluster
    }
}

impl Place for Pom {
    fn cluster(&self) -> &Cluster {
        &self.cluster
    }
}

pub async fn build(runbook: &'static str, directory: &Path, programs: &Programs) -> Result<Box<Stage>> {
    let setting = Setting { timing: world::Options::quick(), warm_up_ms: 5, ..Setting::default() };
    let (helper, binaries) = (programs.helper.clone(), programs.binaries.clone());
    let mut pom = Pom::build(directory, helper, binaries, &setting, |_| {}).await?;
    // The matrix retries a step that failed, and compares the end with that of an undisturbed run.
    pom.disable_rollback()?;
    match runbook {
        "start" => drop(complete(&mut pom, &["run", GROUP, "stop"], UNDISTURBED_WITHIN).await?),
        RESUME => {
            let there = [&["switchover", GROUP, "--to", "db2"][..], &WINDOW].concat();
            complete(&mut pom, &there, UNDISTURBED_WITHIN).await?;
            stops_paused(&mut pom).await?;
        }
        _ => {}
    }
    let writer = Writer::start((0..SERVERS.len()).map(|server| pom.database(server)).collect(), WRITES_EVERY);
    let mut procedure =
        AvayaPom { writer: Some(writer), pom, runbook, journals: BTreeMap::new(), told: BTreeMap::new() };
    procedure.begins(runbook).await?;
    Ok(Box::new(procedure))
}

/// After a failover that has left the old primary paused, which resuming is for.
async fn stops_paused(pom: &mut Pom) -> Result<()> {
    complete(pom, &["run", GROUP, "stop"], UNDISTURBED_WITHIN).await?;
    ensure!(movement(pom, "POMDB1")? == "suspended", "the failover has left pomdb1 paused");
    Ok(())
}

/// Whether a copy moves, is suspended, or leads, by SQL Server's own state.
fn movement(pom: &Pom, instance: &str) -> Result<&'static str> {
    let control = pom.instances.control();
    if control.primaries(AVAILABILITY_GROUP)?.iter().any(|primary| primary == instance) {
        return Ok("leads");
    }
    let world = control.world()?;
    let hadr = world.database(instance, DATABASE).and_then(|database| database.hadr.as_ref());
    let hadr = hadr.with_context(|| format!("{instance} has no copy"))?;
    Ok(match (hadr.suspended.is_some(), hadr.movement.moves()) {
        (true, _) => "suspended",
        (false, true) => "moves",
        (false, false) => "does not move",
    })
}

fn instance(machine: &str) -> &'static str {
    SERVERS.iter().find(|server| server.0 == machine).expect("a database server of this world").1
}

impl AvayaPom {
    /// All counts from here on.
    async fn begins(&mut self, runbook: &'static str) -> Result<()> {
        self.runbook = runbook;
        self.writer.as_ref().context("the client writes")?.has_written(10, SOON).await?;
        for (machine, _) in POM_SERVERS {
            self.journals.insert(machine, self.pom.fleet.effects(machine)?.len());
        }
        for (fact, statement) in STATEMENTS {
            self.told.insert(fact, self.times(statement));
        }
        Ok(())
    }

    /// How often the instances have received this statement, taken together.
    fn times(&self, statement: &str) -> usize {
        SERVERS.iter().map(|server| self.pom.instances.asked(server.1, statement).len()).sum()
    }

    /// POM is stopped at the end of one runbook only.
    fn pom_runs_at_the_end(&self) -> bool {
        self.runbook != "stop"
    }
}

#[async_trait(?Send)]
impl Procedure for AvayaPom {
    fn group(&self) -> &str {
        GROUP
    }

    fn words(&self) -> Vec<String> {
        let own: &[&str] = match self.runbook {
            "switchover" => &["switchover", GROUP, "--to", "db2"],
            RESUME => &["run", GROUP, RESUME, "-i", "member=db1"],
            other => return words(&["run", GROUP, other]),
        };
        words(&[own, &WINDOW].concat())
    }

    fn hands(&mut self) -> (&mut Cluster, &Registry) {
        (&mut self.pom.cluster, self.pom.fleet.registry())
    }

    fn database(&self, task: &Task) -> Result<Option<String>> {
        if SERVERS.iter().any(|server| server.0 == task.host) {
            return Ok(Some(task.host.clone()));
        }
        // A task of POM itself is about the instance that is primary now, or in the
        // middle of a move about the next primary.
        let primaries = self.pom.instances.control().primaries(AVAILABILITY_GROUP)?;
        let leads = SERVERS.iter().find(|server| primaries.iter().any(|primary| primary == server.1));
        Ok(Some(leads.map_or("pomdb2", |server| server.0).to_owned()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        self.pom.fleet.kill(machine, sqlserver::SERVICE)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        self.pom.fleet.service(machine, sqlserver::SERVICE, "start").await.map(drop)
    }

    fn called(&self, machine: &str) -> Vec<String> {
        vec![instance(machine).to_owned()]
    }

    /// The server cannot be asked, or the session broke. Afterwards there may be no primary, or
    /// none that can take over, and copies may be behind.
    fn excuses(&self) -> &'static [&'static str] {
        &["BTN-0601", "BTN-0616", "BTN-0608", "BTN-0632", "BTN-0633", "BTN-0645"]
    }

    async fn mended(&mut self) -> Result<()> {
        let pom = &self.pom;
        until(SETTLED_WITHIN, "copies that move, or are paused", || {
            let primaries = pom.instances.control().primaries(AVAILABILITY_GROUP)?;
            ensure!(primaries.len() == 1, "primaries are {primaries:?}");
            for (_, name, _) in SERVERS {
                ensure!(movement(pom, name)? != "does not move", "{name} does not move");
            }
            Ok(())
        })
    }

    async fn go_on(&mut self, next: &'static str) -> Result<()> {
        if next == RESUME {
            stops_paused(&mut self.pom).await?;
        }
        self.begins(next).await
    }

    async fn end_state(&mut self) -> Result<EndState> {
        let mut state = EndState::default();
        standing(&self.pom.cluster, GROUP, &mut state)?;
        for (machine, _) in POM_SERVERS {
            let runs = self.pom.fleet.runs(machine, SERVICE);
            if runs && self.pom_runs_at_the_end() {
                self.pom.fleet.healthy(machine, PORT, SETTLED_WITHIN).await?;
            }
            state.note(format!("POM on {machine}"), if runs { "works" } else { "is stopped" });
            let effects = self.pom.fleet.effects(machine)?.split_off(self.journals[machine]);
            // A request for what is so already has no effect.
            let effects = effects.into_iter().filter(|effect| !effect.verb.ends_with("-again"));
            state.count(effects.map(|effect| format!("{} of POM on {machine}", effect.verb)));
        }
        for (fact, statement) in STATEMENTS {
            state.note(fact, self.times(statement) - self.told[fact]);
        }
        let primaries = self.pom.instances.control().primaries(AVAILABILITY_GROUP)?;
        state.note("primary by SQL Server", primaries.join(", "));
        for (machine, name, _) in SERVERS {
            state.note(format!("data movement to {machine}"), movement(&self.pom, name)?);
        }
        let paused =
            SERVERS.iter().filter(|server| movement(&self.pom, server.1).is_ok_and(|word| word == "suspended"));
        let said = state.get("limits") != Some("0");
        state.note("paused and not said", paused.count() > 0 && !said);
        let writer = self.writer.as_ref().context("the client writes")?;
        writer.has_written(5, SETTLED_WITHIN).await?;
        let acknowledged = writer.record().acknowledged;
        let there = match primaries.first() {
            Some(primary) => sqlserver::writer::hardened(self.pom.instances.control(), primary, DATABASE)?,
            None => Default::default(),
        };
        state.note("acknowledged writes that are lost", acknowledged.difference(&there).count());
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let (primary, epoch) = match self.runbook {
            "start" | "stop" => ("db1", 1),
            _ => ("db2", 2),
        };
        let failovers = usize::from(self.runbook == "switchover");
        let resumes = usize::from(self.runbook == RESUME);
        let limits = failovers;
        let mut expected = vec![
            ("primary by Baton", primary.to_owned()),
            ("epoch", epoch.to_string()),
            ("FAILOVER sent", failovers.to_string()),
            ("RESUME sent", resumes.to_string()),
            ("FORCE sent", 0.to_string()),
            ("limits", limits.to_string()),
            ("acknowledged writes that are lost", 0.to_string()),
        ];
        if self.runbook != "stop" {
            expected.push(("start of POM on pom2", 1.to_string()));
        }
        if matches!(self.runbook, "stop" | "switchover") {
            expected.push(("stop of POM on pom3", 1.to_string()));
        }
        expected
    }

    fn loose(&self, party: Party) -> &'static [Loose] {
        if party != Party::Database || matches!(self.runbook, "start" | "stop") { &[] } else { &LOOSE }
    }
}
