//! Two servers at each of two sites: each loss ends as forecast, before and after a site move. The outcomes are
//! those of `docs/how-to/two-data-centres.md`.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;

use super::{
    fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, with_group},
    forecast::run_printed_command,
};

/// West has two of the three coordinators.
const SITES: [&str; 4] = ["east", "west", "west", "east"];
const NO_COOLDOWN: &str = "automatic: { cooldown: 1s, grace: 3s }";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Loss {
    Host,
    Site,
    /// The link between the sites.
    Link,
}

fn hosts_at(site: &str) -> impl Iterator<Item = usize> {
    (0..SITES.len()).filter(move |&host| SITES[host] == site)
}

/// Waits until all standbys stream, and those at the wanted site are the synchronous ones. Returns the primary.
fn wait_until_protected(group: &HealingGroup, wanted: &str) -> Result<usize> {
    poll_until(RECOVERY_TIMEOUT * 2, "a protected group", || {
        let status = group.status()?;
        let diverged = status["replication"]["possibly_diverged"].as_array().into_iter().flatten();
        for member in diverged.filter_map(|member| member.as_str()).filter(|_| status["open_run"].is_null()) {
            group.run("rejoin", &["-i", &format!("member={member}"), &format!("--accept-data-loss={NAME}")])?;
        }
        let primary = group.clients.current_writer().context("no server acknowledges commits")?;
        let state = |host: usize| {
            let is_wanted = wanted == "any" || (SITES[host] == SITES[primary]) == (wanted == "same");
            format!("{} {}", HOSTS[host], if is_wanted { "quorum" } else { "async" })
        };
        let expected = Vec::from_iter((0..SITES.len()).filter(|&host| host != primary).map(state)).join(", ");
        let standbys = "SELECT string_agg(application_name || ' ' || sync_state, ', ' ORDER BY application_name) \
                        FROM pg_stat_replication WHERE state = 'streaming'";
        let standbys = group.query(primary, standbys)?;
        ensure!(standbys == expected, "{} has the standbys {standbys}", HOSTS[primary]);
        ensure!(
            status["open_run"].is_null() && status["automatic"]["limited"].is_null() && status["matters"].is_null(),
            "{}",
            status["matters"]
        );
        Ok(primary)
    })
}

fn check_loss(group: &mut HealingGroup, wanted: &str, loss: Loss) -> Result<()> {
    let primary = wait_until_protected(group, wanted)?;
    let (scope, is_lossless) = if loss == Loss::Host { ("host", true) } else { ("site", wanted == "other") };
    // With the link, the site that lacks a majority of the coordinators is lost.
    let is_primary_lost = loss != Loss::Link || SITES[primary] == "east";
    let forecast = poll_until(RECOVERY_TIMEOUT, "forecast", || {
        let status = group.status()?;
        let forecast = status["forecast"].as_array().into_iter().flatten().find(|own| own["loss"] == scope);
        let forecast = forecast.context("no forecast")?;
        let expected = if is_lossless { ["automatic", "none"] } else { ["manual", "possible"] };
        ensure!(!is_primary_lost || [&forecast["recovery"], &forecast["data_loss"]] == expected, "{forecast}");
        Ok(forecast.clone())
    })?;
    match loss {
        Loss::Host => group.power_off(primary)?,
        Loss::Site => hosts_at(SITES[primary]).try_for_each(|host| group.power_off(host))?,
        Loss::Link => {
            for (east, west) in hosts_at("east").flat_map(|east| hosts_at("west").map(move |west| (east, west))) {
                group.cut(east, west)?;
            }
        }
    }
    let lost = Instant::now();
    if is_primary_lost && !is_lossless {
        group.wait_for_output("status", "should have failed over and could not")?;
        // The command vouches for this. The primary could otherwise keep committing with its site's standby.
        ensure!(
            forecast["reason"].to_string().contains(&format!("make sure that {} is off", HOSTS[primary])),
            "{forecast}"
        );
        group.power_off(primary)?;
        run_printed_command(group, &forecast, &["--yes", "--reason", "test"])?;
        group.clients.accept_loss_of(primary)?;
    }
    let expected = if is_primary_lost { forecast["to"].as_str().context("no target")? } else { MEMBERS[primary] };
    let writer = poll_until(RECOVERY_TIMEOUT * 2, expected, || {
        let writer = group.clients.writer_since(lost)?;
        ensure!(MEMBERS[writer] == expected, "{} acknowledges commits", MEMBERS[writer]);
        Ok(writer)
    })?;
    println!("{wanted}, {scope}: {expected} commits after {:.1?}", lost.elapsed());
    group.check_commits(writer)?;
    if loss != Loss::Host && wanted == "other" {
        group.wait_for_output("status", "not at the site that the group file asks for")?;
    }
    group.end_faults()?;
    group.check_commits(wait_until_protected(group, wanted)?)
}

/// Moves the primary to the other site.
fn move_primary(group: &HealingGroup, wanted: &str) -> Result<()> {
    let primary = wait_until_protected(group, wanted)?;
    let to = (0..SITES.len()).find(|&host| SITES[host] != SITES[primary]).context("another site")?;
    group.run("switchover", &["--to", MEMBERS[to]])
}

fn with_sites(wanted: &str, test: impl FnOnce(&mut HealingGroup) -> Result<()> + Send) {
    let options = HealingOptions { sites: SITES.to_vec(), ..HealingOptions::with_overrides(NO_COOLDOWN) };
    with_group(&options, |group| {
        let setting = &read_code_blocks("how-to/two-data-centres.md")[0].text;
        group.reconfigure(&setting.replace("site: other", &format!("site: {wanted}")))?;
        test(group)
    });
}

/// A host and the link are lost with the primary at either site. Only east can be lost as a whole.
fn check_every_loss(wanted: &str) {
    with_sites(wanted, |group| {
        for (site, loss) in [
            ("east", Loss::Site),
            ("west", Loss::Link),
            ("east", Loss::Link),
            ("west", Loss::Host),
            ("east", Loss::Host),
        ] {
            if SITES[wait_until_protected(group, wanted)?] != site {
                move_primary(group, wanted)?;
            }
            check_loss(group, wanted, loss).with_context(|| format!("{loss:?} lost, with the primary at {site}"))?;
        }
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn losses_end_as_forecast_with_standbys_at_any_site() {
        check_every_loss("any");
    }

    #[test]
    fn losses_end_as_forecast_with_standbys_at_the_same_site() {
        check_every_loss("same");
    }

    #[test]
    fn losses_end_as_forecast_with_standbys_at_the_other_site() {
        check_every_loss("other");
    }

    mod release {
        use super::*;

        #[test]
        fn lost_site_ends_as_forecast() {
            with_sites("other", |group| {
                check_loss(group, "other", Loss::Site)?;
                move_primary(group, "other")?;
                check_loss(group, "other", Loss::Site)
            });
        }
    }
}
