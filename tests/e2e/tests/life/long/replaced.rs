//! Tests cluster membership changes. Every coordinator is replaced by one at a new address, then two are added and
//! removed again. A failover happens during each change.

use baton_system_tests::namespaces::UnwrapWithErrorChain;

use crate::{build_lab, define, fail_over_by_partition, groups, name, retry_until_accepted, voters};

mod release {
    use super::*;

    #[test]
    fn replacing_all_coordinators_during_failovers_loses_no_data() {
        let (mut world, mut serving) = build_lab();
        for old in 0..3 {
            let new = world.add_coordinator().or_panic();
            let [leaving, joining] = [old, new].map(name);
            serving = fail_over_by_partition(&mut world, serving, |world| {
                retry_until_accepted(world, &["cluster", "replace", &leaving, &joining, "--yes"]);
                world.cluster.kill_coordinator(old);
                define(world, &format!("without-{leaving}"));
            });
        }
        assert_eq!(voters(&world), ["c4", "c5", "c6"]);
        let more = [world.add_coordinator().or_panic(), world.add_coordinator().or_panic()];
        let [one, other] = more.map(name);
        serving = fail_over_by_partition(&mut world, serving, |world| {
            retry_until_accepted(world, &["cluster", "add", &one, &other, "--yes"]);
            define(world, "of-five");
        });
        assert_eq!(voters(&world), ["c4", "c5", "c6", "c7", "c8"]);
        serving = fail_over_by_partition(&mut world, serving, |world| {
            retry_until_accepted(world, &["cluster", "remove", &one, &other, "--down-to", "3", "--yes"]);
            more.into_iter().for_each(|gone| world.cluster.kill_coordinator(gone));
            define(world, "of-three");
        });
        assert_eq!(voters(&world), ["c4", "c5", "c6"]);
        assert_eq!(groups(&world), ["of-five", "of-three", "svc", "without-c1", "without-c2", "without-c3"]);
        // Also check that no lease expired unexpectedly. The service must have run exactly once in each epoch. An expired
        // lease would have stopped it, causing a repeated or missing epoch in the list.
        let verdict = world.check_invariants().or_panic();
        let epochs: Vec<u64> = verdict.run_periods.iter().map(|one| one.epoch).collect();
        assert_eq!(epochs, (serving.epoch - 5..=serving.epoch).collect::<Vec<_>>(), "{verdict:?}");
        println!("smallest time between two primaries: {:?}", verdict.smallest_gap());
    }
}
