//! Disaster recovery from a backup: all coordinators lose their disks and one is restored. Later the old coordinators
//! unexpectedly return with their disks intact.

use std::time::Duration;

use baton_lab::namespaces::group::GROUP;
use baton_system_tests::namespaces::UnwrapWithErrorChain;

use crate::{
    build_lab, count_orders, define, fail_over_by_partition, groups, move_data_aside, rejoin_with_empty_disks,
    resume_after_recovery, run_coordinator_binary, wait_until_component_stops,
};

/// The index of the coordinator that is restored from the backup on an empty machine. The other coordinators later
/// return with their old disks.
const RESTORED: usize = 1;
const OLD: [usize; 2] = [0, 2];

mod release {
    use super::*;

    #[test]
    fn cluster_restored_from_backup_fences_old_coordinators() {
        let (mut world, first) = build_lab();
        define(&world, "kept");
        let backup = world.cluster.directory().join("last.baton").display().to_string();
        world.run_baton(&["cluster", "backup", &backup]).or_panic();
        for member in ["b", "a"] {
            world.run("switchback", &["--to", member]).or_panic();
        }
        define(&world, "lost");
        assert_eq!(world.until_active("h1").or_panic(), first.epoch + 2);
        (0..3).for_each(|number| world.cluster.kill_coordinator(number));
        wait_until_component_stops(&world);

        let directory = world.cluster.coordinator_directory(RESTORED);
        move_data_aside(&directory);
        let config = directory.join("coordinator.toml").display().to_string();
        let output = run_coordinator_binary(&world, RESTORED, &["--config", &config, "--restore", &backup]);
        assert!(output.contains("baton cluster add NAME"), "{output}");
        world.cluster.start_coordinator(&world.registry, RESTORED).or_panic();
        assert_eq!(groups(&world), ["kept", "svc"]);
        let serving = resume_after_recovery(&world);
        assert!(serving.epoch > first.epoch + 2, "the epoch must exceed any that the hosts have seen: {serving:?}");

        // Start the two old coordinators. They form a majority of the old cluster and elect their own leader, which must
        // not be able to start a failover.
        let before = count_orders(&world, OLD);
        for old in OLD {
            world.cluster.start_coordinator(&world.registry, old).or_panic();
        }
        world.until_served("h1", serving.epoch, Duration::from_secs(20)).or_panic();
        assert_eq!(count_orders(&world, OLD), before);

        rejoin_with_empty_disks(&mut world, OLD);
        world.run_baton(&["auto", "resume", GROUP]).or_panic();
        let last = fail_over_by_partition(&mut world, serving, |_| {});
        println!("{last:?}: {:?}", world.check_invariants().or_panic());
    }
}
