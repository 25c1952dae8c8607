//! The wall clocks of agents and coordinators jump by an hour in both directions. This must have no effect.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::ensure;
use baton_lab::namespaces::{
    NamespaceLabOptions,
    network::{COORDINATORS, HOSTS},
};
use baton_test_kit::poll::poll_until;

use crate::{UnwrapWithErrorChain, build_namespace_lab};

/// Returns the path of the shared library from Debian's `libfaketime` package.
fn library() -> PathBuf {
    let directories = fs::read_dir("/usr/lib").expect("list /usr/lib").flatten();
    let mut found = directories.map(|directory| directory.path().join("faketime/libfaketimeMT.so.1"));
    found.find(|path| path.is_file()).expect("libfaketime is installed; tests/run does so")
}

#[test]
fn wall_clock_jumps_do_not_affect_leases_or_failover() {
    let mut world =
        build_namespace_lab(&NamespaceLabOptions { clocks: Some(library()), ..NamespaceLabOptions::default() });
    let epoch = world.until_active("h1").or_panic();
    let leader = world.leader().or_panic();
    let all: Vec<&str> = COORDINATORS.into_iter().chain(HOSTS).collect();
    let jumps: [(&[&str], &str); 6] = [
        (&all, "+3600"),
        (&all, "+0"),
        (&["h1"], "-3600"),
        (&[leader], "+3600"),
        (&["h1", "h2"], "+3600"),
        (&all, "-3600"),
    ];
    for (nodes, offset) in jumps {
        for node in nodes {
            world.set_clock(node, offset).or_panic();
        }
        let pause = world.until_served("h1", epoch, Duration::from_secs(5)).or_panic();
        println!("{offset} on {nodes:?}: longest time without a write {pause:?}");
    }
    // Verify that the clocks really jump: a run gets a timestamp an hour ahead. Then reset the clocks.
    for node in &all {
        world.set_clock(node, "+3600").or_panic();
    }
    // Timestamps follow the majority of the clocks, so they jump only when the leader next reads its peers' clocks.
    poll_until(Duration::from_secs(60), "a run that starts an hour ahead", || {
        world.run("note", &[]).or_panic();
        let runs = world.cluster.json(&["runs", "svc"])?;
        let started = runs[0]["started"]["when"].as_u64().expect("a start timestamp");
        let ahead = i128::from(started) - i128::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
        ensure!((3_500_000..3_610_000).contains(&ahead), "ahead by {ahead} ms: {}", runs[0]);
        Ok(())
    })
    .or_panic();
    for node in &all {
        world.set_clock(node, "+0").or_panic();
    }
    world.until_served("h1", epoch, Duration::from_secs(3)).or_panic();
    assert_eq!(world.check_invariants().or_panic().run_periods.len(), 1, "the component was never stopped");
    // The group must still fail over. Fail over twice, to also exercise the cooldown between failovers.
    for (from, to, offset) in [("h1", "h2", "-3600"), ("h2", "h1", "+3600")] {
        let epoch = world.epoch();
        for coordinator in COORDINATORS {
            world.network.cut(from, coordinator).or_panic();
        }
        world.set_clock(leader, offset).or_panic();
        let new_epoch = world.until_taken_over(to, epoch).or_panic();
        world.network.heal().or_panic();
        world.until_settled().or_panic();
        world.until_served(to, new_epoch, Duration::from_secs(2)).or_panic();
        world.run_baton(&["auto", "rearm", "svc", "--reason", "the next one"]).or_panic();
    }
    println!("gap {:?}", world.check_invariants().or_panic().smallest_gap());
}
