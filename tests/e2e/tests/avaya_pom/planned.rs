//! Tests that a planned switchover never sends a statement to a database while Avaya POM is running.

use baton_lab::{
    pom::{AvayaPomLab, POM_SERVERS, SERVERS, SERVICE},
    story::pom::milliseconds,
};

use crate::driver::{drive, start_switchover, track_orders};

/// Returns the time in milliseconds at which each POM server last stopped, according to its journal.
fn last_stops(pom: &AvayaPomLab) -> Vec<i64> {
    let stops = |machine: &str| {
        let effects = pom.fleet.effects(machine).expect("its journal");
        effects.iter().filter(|effect| effect.verb == "stop").map(milliseconds).max()
    };
    POM_SERVERS.iter().map(|server| stops(server.0).expect("it was stopped")).collect()
}

/// Moves the role to db2.
pub async fn switchover_changes_databases_only_after_all_pom_servers_stop(pom: &mut AvayaPomLab) {
    // Make one POM server hang, so that it stops late. Its stop script kills it after ten seconds.
    assert!(pom.fleet.freeze("pom3", SERVICE, true));
    let mut orders = track_orders(pom);
    let run = start_switchover(pom, "db2");
    let outcome = drive(pom, &mut orders, &run, async |_, _| {}, async |_, reason| panic!("{reason}")).await;
    assert_eq!(outcome.view["phase"], "succeeded", "{outcome:#?}");
    let stops = last_stops(pom);
    let (first, last) = (*stops.iter().min().expect("three"), *stops.iter().max().expect("three"));
    assert!(last - first > 5_000, "one server hung: {stops:?}");
    let mut statements = 0;
    for (_, name, _) in SERVERS {
        let by_baton = pom
            .instances
            .requests_containing(name, "alter ")
            .into_iter()
            .filter(|request| request.login == "baton" && !request.text.contains("has_perms_by_name"));
        for request in by_baton {
            assert!(
                request.at > last,
                "{name} received {:?} {} ms before the last POM server stopped",
                request.text,
                last - request.at
            );
            statements += 1;
        }
    }
    assert_eq!(statements, 1, "the failover itself");
}
