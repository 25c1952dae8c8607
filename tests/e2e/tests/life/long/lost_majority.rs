//! Tests the loss of two of three coordinators. The operator runs `baton cluster force-quorum` on the third, which is
//! missing the latest Raft entries. The two lost coordinators then return, and must be fenced.

use std::fs;

use anyhow::{Context as _, ensure};
use baton_lab::namespaces::{group::GROUP, world::until};
use baton_system_tests::namespaces::UnwrapWithErrorChain;

use crate::{
    build_lab, count_orders, define, fail_over_by_partition, groups, name, rejoin_with_empty_disks,
    resume_after_recovery, retry_until_accepted, run_coordinator_binary, wait_until_component_stops,
};

const LOST: [usize; 2] = [0, 1];

mod release {
    use super::*;

    #[test]
    fn lost_coordinators_are_fenced_when_they_return_after_force_quorum() {
        let (mut world, first) = build_lab();
        until("c1 is the leader, and the audit trail is enabled", || {
            // Make c1 the leader. Ignore the exit code, because the command is refused if c1 is already the leader.
            world.cluster.baton(&["cluster", "transfer", "--to", "c1"])?;
            let view = world.cluster.json(&["cluster", "members"])?;
            ensure!(view["leader"] == "c1" && view["audit"].is_object(), "{view}");
            Ok(())
        })
        .or_panic();
        define(&world, "kept");
        until("c3 has caught up", || {
            let view = world.cluster.json(&["cluster", "members"])?;
            ensure!(view["members"][2]["matched"].as_u64() >= view["applied"].as_u64(), "{view}");
            Ok(())
        })
        .or_panic();
        // Partition c3 from the other two coordinators. They then perform two switchovers and commit another change, all of
        // which c3 misses.
        for lost in LOST {
            world.network.cut("c3", &name(lost)).or_panic();
        }
        for member in ["b", "a"] {
            world.run("switchback", &["--to", member]).or_panic();
        }
        define(&world, "lost");
        assert_eq!(world.until_active("h1").or_panic(), first.epoch + 2);
        LOST.into_iter().for_each(|lost| world.cluster.kill_coordinator(lost));
        world.network.heal().or_panic();
        wait_until_component_stops(&world);

        retry_until_accepted(&world, &["cluster", "force-quorum", "c3", "--gone", "c1,c2", "--cluster", "baton"]);
        assert_eq!(groups(&world), ["kept", "svc"]);
        let serving = resume_after_recovery(&world);
        assert!(serving.epoch > first.epoch + 2, "the epoch must exceed any that the hosts have seen: {serving:?}");

        let before = count_orders(&world, LOST);
        for lost in LOST {
            world.cluster.start_coordinator(&world.registry, lost).or_panic();
        }
        for lost in LOST {
            until(&format!("{} exits", name(lost)), || {
                let log = fs::read_to_string(world.cluster.coordinator_log(lost))?;
                let last = log.lines().last().unwrap_or_default();
                ensure!(world.cluster.coordinator_exit_status(lost).is_some() && log.contains("BTN-0166"), "{last}");
                Ok(())
            })
            .or_panic();
        }
        assert_eq!(count_orders(&world, LOST), before);
        assert_eq!(world.until_active("h1").or_panic(), serving.epoch);

        let record = world.cluster.baton(&["audit", "export"]).expect("baton runs").stdout;
        let record = String::from_utf8_lossy(&record).into_owned();
        let last_recovered_entry = record.split_once("up to entry ").and_then(|(_, rest)| rest.split_once(','));
        let (last_recovered_entry, _) = last_recovered_entry
            .with_context(|| format!("the audit export does not name the last recovered entry: {record}"))
            .or_panic();
        let data = world.cluster.coordinator_directory(LOST[0]).join("data").display().to_string();
        let listed =
            run_coordinator_binary(&world, LOST[0], &["--lost-entries", &data, "--after", last_recovered_entry]);
        assert_eq!(listed.matches("switchback from").count(), 2, "{listed}");
        assert!(listed.contains("define group lost") && !listed.contains("define group kept"), "{listed}");

        rejoin_with_empty_disks(&mut world, LOST);
        world.run_baton(&["auto", "resume", GROUP]).or_panic();
        let last = fail_over_by_partition(&mut world, serving, |_| {});
        println!("{last:?}: {:?}", world.check_invariants().or_panic());
    }
}
