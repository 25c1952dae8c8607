//! The life cycle of a host certificate, from invitation to revocation.

use std::{fs, process::Command};

use baton_lab::cluster::BatonBinaries;
use baton_platform::tls::TlsMaterial;
use baton_system_tests::{TestInstallation, eventually, world::in_background};

/// Leaves the host's agent stopped.
pub fn assert_revocation_closes_session_of_enrolled_host(world: &mut TestInstallation, host: &str) {
    let directory = world.cluster.agent_directory(host);
    world.cluster.kill_agent(host);
    fs::remove_dir_all(world.cluster.agent_identity(host)).expect("remove the agent identity");

    let ca = world.cluster.directory().join("ca").display().to_string();
    let invitation = world.json(&["ca", "invite", "agent", host, "--ca", &ca]);
    let mut join = Command::new(BatonBinaries::locate().expect("the programs are built").agent);
    join.arg("--config").arg(directory.join("agent.toml")).args(["join", invitation["line"].as_str().expect("a line")]);
    let mut joining = in_background(join, &world.path("join"));
    eventually("the agent's certificate request is signed", || {
        let output = world.baton(&["ca", "sign", "--ca", &ca]);
        if output.stdout == format!("signed baton://agent/{host}\n") { Ok(()) } else { Err(format!("{output:?}")) }
    });
    assert!(joining.wait().expect("the join command exits").success(), "{}", world.read("join"));
    world.cluster.start_agent(&world.registry, host).expect("the agent starts");
    world.wait_for_agents(&[host]);

    let output = world.baton(&["revoke", &format!("agent/{host}"), "--reason", "its disk was sold"]);
    assert_eq!(output.code, 0, "{output:?}");
    eventually("the agent logs why its session was refused", || {
        let log = fs::read_to_string(directory.join("log")).expect("a log");
        if log.contains("BTN-0335") { Ok(()) } else { Err(log) }
    });
    eventually("no coordinator is connected to the agent", || {
        let hosts = world.json(&["hosts"]);
        let mut views = hosts.as_array().expect("a list").iter();
        let is_reached = views.any(|view| view["name"] == host && !view["reached_by"][0].is_null());
        if is_reached { Err(hosts.to_string()) } else { Ok(()) }
    });
    world.cluster.kill_agent(host);
}

mod long {
    use super::*;

    /// This test is slow and mostly idle, because agents and coordinators poll for CA changes at intervals of up to a
    /// minute.
    #[test]
    fn ca_rotation_completes_without_interrupting_cluster() {
        let mut world = TestInstallation::start(&["db1"]);
        let directory = world.cluster.directory().to_owned();
        let [old, new] = ["ca", "new"].map(|name| directory.join(name).display().to_string());
        let authorities = |owner: &str| {
            let material = TlsMaterial::load(&directory.join(owner).join("identity")).expect("an identity");
            material.authorities().to_vec()
        };
        let before = authorities("db1");
        let wait = |description: &str, owner: &[&str], condition: &dyn Fn(Vec<String>) -> bool| {
            eventually(description, || {
                let late: Vec<&&str> = owner.iter().filter(|owner_name| !condition(authorities(owner_name))).collect();
                if late.is_empty() { Ok(()) } else { Err(format!("not {late:?}")) }
            });
        };
        let replace = |more: &[&str]| {
            let mut arguments = vec!["ca", "replace", old.as_str(), new.as_str()];
            arguments.extend(more);
            let output = world.baton(&arguments);
            if output.code == 0 { Ok(()) } else { Err(format!("{output:?}")) }
        };

        replace(&[]).expect_err("no process trusts the new CA yet");
        wait("all processes trust both CAs", &["db1", "c1", "c2", "c3"], &|now| now.len() == 2);
        eventually("db1 has a certificate from the new CA", || replace(&[]));
        assert_ne!(authorities("db1")[0], before[0]);
        replace(&["--finish"]).expect_err("coordinators come last");
        wait("the coordinators have certificates from the new CA", &["c1", "c2", "c3"], &|now| now[0] != before[0]);
        eventually("the old CA is retired", || replace(&["--finish"]));
        wait("no process trusts the old CA", &["db1", "c1", "c2", "c3"], &|now| now.len() == 1 && now != before);

        world.cluster.kill_agent("db1");
        world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
        world.wait_for_agents(&["db1"]);
    }
}
