//! The primary's host is partitioned from all coordinators. It fences itself, and only then does the standby start.

use baton_lab::namespaces::network::COORDINATORS;

use crate::{UnwrapWithErrorChain, build_default_lab, env_count, member, other};

#[test]
fn isolated_primary_stops_before_standby_starts() {
    let mut world = build_default_lab();
    let runs = env_count("BATON_RUNS", 2);
    let mut primary = "h1";
    let mut epoch = world.until_active(primary).or_panic();
    let mut gaps = Vec::new();
    for run in 0..runs {
        for coordinator in COORDINATORS {
            world.network.cut(primary, coordinator).or_panic();
        }
        let next = other(primary);
        let new_epoch = world.until_taken_over(next, epoch).or_panic();
        assert_eq!(new_epoch, epoch + 1, "exactly one failover");
        gaps.push(*world.check_invariants().or_panic().gaps.last().expect("the primary has changed"));
        world.network.heal().or_panic();
        let status = world.until_settled().or_panic();
        assert!(status["automatic"]["limited"].is_object(), "{status}");
        // Re-enable automatic failover, alternating between two ways: switch back to the old primary, or run `auto
        // rearm` and keep the new one.
        if run % 2 == 0 {
            world.run("switchback", &["--to", member(primary)]).or_panic();
        } else {
            world.run_baton(&["auto", "rearm", "svc", "--reason", "the next one"]).or_panic();
            primary = next;
        }
        epoch = world.until_active(primary).or_panic();
        world.until_acknowledged(primary, epoch, 20).or_panic();
        world.check_invariants().or_panic();
    }
    let verdict = world.check_invariants().or_panic();
    gaps.sort();
    println!(
        "{runs} partitions: gap from the old primary's last write to the new primary's first: min {:?}, \
         median {:?}, max {:?}; {} role changes in total, smallest gap {:?}",
        gaps[0],
        gaps[runs / 2],
        gaps[runs - 1],
        verdict.gaps.len(),
        verdict.smallest_gap().expect("the primary has changed"),
    );
}
