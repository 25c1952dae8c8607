//! Three sites with 80 ms round trips between them. The links drop packets and flap, and the primary must not move.
//! Then one site is lost.

use std::{thread, time::Duration};

use baton_lab::namespaces::{
    NamespaceLabOptions,
    group::GroupFailoverTimings,
    network::OUTSIDE,
    wan::{WanLinkProfile, WanSimulator},
};
use baton_system_tests::{
    namespaces::{UnwrapWithErrorChain, build_namespace_lab},
    seed,
};

const SITES: [&[&str]; 3] = [&["c1", "h1"], &["c2", "h2"], &["c3", OUTSIDE]];
const WAN_LINK: WanLinkProfile = WanLinkProfile { latency: Duration::from_millis(40), loses_one_in: 100 };
/// Raft timings for WAN links. The election timeout is ten network round trips, as the manual recommends.
const WAN_TIMINGS: &str = "[raft]\nheartbeat_ms = 250\nelection_min_ms = 800\nelection_max_ms = 1600\n\n\
                     [delivery]\nheartbeat_ms = 1000\nunreachable_after_ms = 4000\n";
/// How many times each WAN link goes down. The next two constants set how long it stays down and up each time.
const FLAP_COUNT: usize = 8;
const LINK_DOWN_TIME: Duration = Duration::from_millis(700);
const LINK_UP_TIME: Duration = Duration::from_millis(1_300);

#[test]
fn flapping_wan_links_do_not_trigger_failover() {
    let timings = GroupFailoverTimings {
        lease: "{ lasts: 12s, stop_within: 1s }".to_owned(),
        automatic: "for: 1s, grace: 1s, cooldown: 1s".to_owned(),
        ..GroupFailoverTimings::default()
    };
    let world = build_namespace_lab(&NamespaceLabOptions {
        pace: timings,
        times: Some(WAN_TIMINGS.to_owned()),
        ..NamespaceLabOptions::default()
    });
    let epoch = world.until_active("h1").or_panic();
    let seed = seed::seed();
    println!("BATON_SEED={seed}");
    let links = WanSimulator::between(&world.network, &SITES, WAN_LINK, seed).or_panic();
    for [one, other] in [[0, 1], [0, 2], [1, 2]] {
        for _ in 0..FLAP_COUNT {
            // Take the link down and bring it back up. The sleeps set how long each state lasts, and do not wait for
            // any condition.
            links.set_link_up(one, other, false);
            thread::sleep(LINK_DOWN_TIME);
            links.set_link_up(one, other, true);
            thread::sleep(LINK_UP_TIME);
        }
        assert_eq!(
            world.check_invariants().or_panic().run_periods.len(),
            1,
            "line {one} to {other}: {}",
            world.diagnostics()
        );
    }
    let pause = world.until_served("h1", epoch, Duration::from_secs(5)).or_panic();
    println!("longest time without a write: {pause:?}");

    for other in [1, 2] {
        links.set_link_up(0, other, false);
    }
    let new_epoch = world.until_taken_over("h2", epoch).or_panic();
    assert_eq!(new_epoch, epoch + 1, "exactly one failover");
    for other in [1, 2] {
        links.set_link_up(0, other, true);
    }
    world.until_settled().or_panic();
    world.until_served("h2", new_epoch, Duration::from_secs(5)).or_panic();
    let verdict = world.check_invariants().or_panic();
    assert_eq!(verdict.run_periods.len(), 2, "{verdict:?}");
    println!("failover gap between sites: {:?}", verdict.smallest_gap());
}
