//! The site scenario: a planned move to west and back, the loss of east, a forced failover, and the return to east.
//!
//! The checks use the servers' rows and roles, the application's own log and the clients' records.

use std::{collections::BTreeSet, time::Instant};

use anyhow::{Result, ensure};

use super::{RunOutputVerbosity, ScenarioReporter, command};
use crate::{
    data_mover::{DataMoverSite, checker, installation::NAME as MOVER},
    genesys::{self, GenesysSite, installation::NAME as FRAMEWORK},
    persistent_chat::{GROUP as CHAT, PersistentChatSite},
    postgresql::NAME as ORDERS,
    site::{
        EVENT_TIMEOUT,
        LabSite::{self, East, West},
        LostSite, SiteLab, web,
        web_server::ObservedDatabaseState,
    },
};

mod clients;

use clients::{RowsByClient, SiteClients, subtract};

struct SiteScenario<'a> {
    lab: &'a mut SiteLab,
    reporter: &'a mut ScenarioReporter,
    show: RunOutputVerbosity,
    clients: SiteClients,
    /// The acknowledged writes that had not reached west when east was lost. No other write may ever be missing.
    unreplicated: RowsByClient,
}

/// The expected result of a site move.
struct ExpectedMove {
    label: &'static str,
    to: LabSite,
    since: Instant,
}

pub async fn run_scenario(lab: &mut SiteLab, reporter: &mut ScenarioReporter, show: RunOutputVerbosity) -> Result<()> {
    reporter.chapter("Five groups serve at east, and clients write to all of them");
    for (group, runbook) in [(web::NAME, "start"), (FRAMEWORK, "start"), (MOVER, "configure")] {
        command::run(&lab.cluster, reporter, RunOutputVerbosity::Quiet, &["run", group, runbook, "--reason", "setup"])?;
    }
    let clients = SiteClients::start(lab).await?;
    clients.wait_for_writes()?;
    let mut scenario = SiteScenario { lab, reporter, show, clients, unreplicated: RowsByClient::new() };
    scenario.ship_chat_log()?;
    scenario.switch_over_and_back().await?;
    let lost = scenario.lose_east_and_fail_over().await?;
    scenario.return_to_east(lost).await
}

impl SiteScenario<'_> {
    fn ship_chat_log(&self) -> Result<()> {
        let [east, west] = PersistentChatSite::BOTH;
        self.lab.chat.ship(east, west)
    }

    async fn switch_over_and_back(&mut self) -> Result<()> {
        self.reporter.chapter("A site switchover starts only if every group can move");
        self.check_refused("switchover --from east --to west", "BTN-0272", &[FRAMEWORK])?;
        self.reporter.log("Genesys' switchback runbook works in both directions");
        for (to, label) in [(West, "switchover to west"), (East, "switchover back to east")] {
            self.reporter.chapter(&format!("Planned site {label}"));
            let line = format!(
                "switchover --from {} --to {} --runbook {FRAMEWORK}=switchback --runbook {MOVER}={} --reason drill",
                to.other().name(),
                to.name(),
                to.select(["switchback", "switchover"]),
            );
            self.move_site(&line, &ExpectedMove { label, to, since: Instant::now() }).await?;
        }
        Ok(())
    }

    async fn lose_east_and_fail_over(&mut self) -> Result<LostSite> {
        self.reporter.chapter("East loses power, including the leading coordinator");
        self.ship_chat_log()?;
        self.clients.wait_for_writes()?;
        let since = Instant::now();
        let lost = self.lab.crash(East)?;
        let leader = self.lab.cluster.wait_for_leader(EVENT_TIMEOUT)?;
        self.reporter.log(&format!("c{} is the new leader", leader + 1));
        let replicated = self.clients.read_stored(self.lab, West).await?;
        self.unreplicated = subtract(&self.clients.acknowledged(), &replicated);
        self.reporter.log(&format!("acknowledged writes that west lacks: {}", format_counts(&self.unreplicated)));

        self.reporter.chapter("Forced site failover to west");
        let line = "failover --from east --to west --accept-data-loss=east --override *:lease=off --reason fire";
        self.move_site(line, &ExpectedMove { label: "loss of east", to: West, since }).await?;
        Ok(lost)
    }

    async fn return_to_east(&mut self, lost: LostSite) -> Result<()> {
        self.reporter.chapter("East returns, and its PostgreSQL server rejoins");
        self.lab.boot(lost).await?;
        let accept = format!("--accept-data-loss={ORDERS}");
        let rejoin = ["run", ORDERS, "rejoin", "-i", "member=a1", &accept, "--reason", "repaired"];
        command::run(&self.lab.cluster, self.reporter, self.show, &rejoin)?;
        self.lab.database(West).wait_for_standbys(1).await?;

        self.reporter.chapter("Planned site switchover to the repaired east");
        self.reporter.log("the vendors' runbooks rejoin their old primaries, which overwrites east's databases");
        let line = format!(
            "switchover --from west --to east --runbook {FRAMEWORK}=switchback --runbook {CHAT}=failback \
             --runbook {MOVER}=switchback --accept-data-loss=west --reason repaired"
        );
        let expected = ExpectedMove { label: "return to east", to: East, since: Instant::now() };
        self.move_site(&line, &expected).await?;
        command::run_and_print(&self.lab.cluster, self.reporter, self.show, &["runs", "--sites"]).map(drop)
    }

    fn check_refused(&mut self, line: &str, code: &str, parts: &[&str]) -> Result<()> {
        let arguments = Vec::from_iter(line.split(' ').chain(["--yes"]));
        command::check_refused(&self.lab.cluster, self.reporter, &arguments, code, parts)
    }

    async fn move_site(&mut self, line: &str, expected: &ExpectedMove) -> Result<()> {
        command::move_site(&self.lab.cluster, self.reporter, self.show, &Vec::from_iter(line.split(' ')))?;
        self.clients.wait_for_writes()?;
        self.check_primaries(expected)?;
        self.check_application(expected)?;
        self.check_writes(expected.to).await?;
        for (group, downtime) in self.clients.downtimes(expected.since) {
            self.reporter.outage(&format!("{}: writes to {group}", expected.label), downtime);
        }
        Ok(())
    }

    fn check_primaries(&mut self, &ExpectedMove { to, since, .. }: &ExpectedMove) -> Result<()> {
        let overlapping = self.clients.postgres.outage(to.other().index(), to.index(), since)?.overlapping;
        let seen = format!("{overlapping} overlapping writes");
        self.reporter.check("only one PostgreSQL server accepted writes", overlapping == 0, seen);

        let (framework, site) = (&self.lab.genesys, to.select(GenesysSite::BOTH));
        let primaries = framework.instances.control().primaries(genesys::site::GROUP)?;
        let mut masters = GenesysSite::BOTH.map(GenesysSite::conf).to_vec();
        masters.retain(|machine| framework.fleet.is_running(machine, genesys::site::CONFIG));
        self.reporter.check(
            &format!("Genesys is active only at {}", to.name()),
            primaries == [site.instance()] && masters == [site.conf()],
            format!("primary {}, Configuration Server on {}", primaries.join(", "), masters.join(", ")),
        );

        let active = self.lab.chat.topology().active()?;
        let is_expected = active == to.select(PersistentChatSite::BOTH).chat();
        self.reporter.check(&format!("the active chat servers are at {}", to.name()), is_expected, active.join(", "));

        let idle = self.lab.mover.data_mover.running_on(to.other().select(DataMoverSite::BOTH));
        let periods = checker::check_single_active_side(&self.clients.mover.record().acknowledged);
        let is_expected = idle.is_empty() && periods.violations.is_empty();
        self.reporter.check(&format!("Data Mover is active only at {}", to.name()), is_expected, periods.summary());
        Ok(())
    }

    fn check_application(&mut self, &ExpectedMove { to, since, .. }: &ExpectedMove) -> Result<()> {
        let states = self.lab.web.database_states()?;
        ensure!(!states.is_empty(), "the application has logged no request");
        let wrong = Vec::from_iter(states.iter().filter(|state| **state != ObservedDatabaseState::Primary));
        let first = wrong.first().map(|state| format!(", first {state:?}")).unwrap_or_default();
        let seen = format!("{} requests and starts, {} without a primary{first}", states.len(), wrong.len());
        self.reporter.check("web has served only while its database was primary", wrong.is_empty(), seen);

        // The last order before the move shows where the application came from.
        let orders = self.clients.web.orders();
        let recent = &orders[orders.partition_point(|order| order.at < since).saturating_sub(1)..];
        let mut routes = Vec::from_iter(recent.iter().map(|order| (order.site, &order.database)));
        routes.dedup();
        let expected = [to.other(), to].map(|site| (site, &self.lab.database(site).address));
        let seen =
            Vec::from_iter(routes.iter().take(4).map(|(site, database)| format!("{} with {database}", site.name())));
        self.reporter.check(
            "web served at one site at a time, with its database",
            routes == expected,
            seen.join(", then "),
        );
        Ok(())
    }

    async fn check_writes(&mut self, site: LabSite) -> Result<()> {
        // The clients keep writing, so read their records before the servers' rows.
        let acknowledged = self.clients.acknowledged();
        let missing = subtract(&acknowledged, &self.clients.read_stored(self.lab, site).await?);
        let what = match self.unreplicated.is_empty() {
            true => "no acknowledged write is lost",
            false => "only the writes that west lacked at the power failure are lost",
        };
        self.reporter.check(
            what,
            subtract(&missing, &self.unreplicated).values().all(BTreeSet::is_empty),
            format!("acknowledged: {}; missing: {}", format_counts(&acknowledged), format_counts(&missing)),
        );
        // A write that arrived late and survived the failover must also survive the return.
        self.unreplicated.iter_mut().for_each(|(name, rows)| rows.retain(|row| missing[name].contains(row)));
        Ok(())
    }
}

fn format_counts(rows: &RowsByClient) -> String {
    let counts = rows.iter().filter(|(_, rows)| !rows.is_empty()).map(|(name, rows)| format!("{name} {}", rows.len()));
    let text = Vec::from_iter(counts).join(", ");
    if text.is_empty() { "none".to_owned() } else { text }
}
