//! Tests that `virtual-ip@1` keeps its address assigned and announced. The whole installation runs in a new network
//! namespace, whose `eth0` leads to a neighbor in another.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd as _,
    process::{self, Command},
};

use baton_lab::cluster::TestAgentConfig;
use baton_system_tests::{TestInstallation, eventually};

use crate::routes::{AUTOMATIC, wait_for_alert, wait_for_no_alert, write_runbooks};

const ADDRESS: &str = "10.0.0.10/24";
const HOST_MAC: &str = "02:00:00:00:00:01";

/// Moves this thread, and the processes that it starts, to a new network namespace.
fn enter_new_namespace() -> File {
    // SAFETY: the call takes no pointers, and affects only this thread.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "{}", io::Error::last_os_error());
    File::open("/proc/thread-self/ns/net").expect("this thread's network namespace")
}

fn path_of(namespace: &File) -> String {
    format!("/proc/{}/fd/{}", process::id(), namespace.as_raw_fd())
}

fn ip(namespace: &File, arguments: &str) -> String {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", path_of(namespace))).arg("ip").args(arguments.split(' '));
    let output = command.output().expect("nsenter is installed");
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn wait_for_output(namespace: &File, arguments: &str, expected: &str) {
    eventually(expected, || {
        let output = ip(namespace, arguments);
        if output.contains(expected) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn virtual_ip_stays_assigned_and_announced() {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "network namespaces need root");
        eprintln!("NOT TRIED: network namespaces need root");
        return;
    }
    let (neighbor, host) = (enter_new_namespace(), enter_new_namespace());
    ip(&host, &format!("link add eth0 address {HOST_MAC} type veth peer name eth0 netns {}", path_of(&neighbor)));
    for (namespace, number) in [(&host, 11), (&neighbor, 12)] {
        for command in ["link set lo up", "link set eth0 up", &format!("address add 10.0.0.{number}/24 dev eth0")] {
            ip(namespace, command);
        }
    }
    ip(&host, &format!("address add {ADDRESS} dev eth0"));
    // The standby has no agent, which would share the namespace and remove the address.
    let mut world = TestInstallation::start(&[]);
    let agent = TestAgentConfig { policy: "virtual_ips = ['10.0.0.10']\n".to_owned(), ..TestAgentConfig::default() };
    world.cluster.add_agent(&world.registry, "db1", &agent).expect("an agent");
    world.wait_for_agents(&["db1"]);
    write_runbooks(&world);
    let group = format!(
        "group: orders
use: virtual-ip@1
primary: a1
members: {{ a1: {{ hosts: {{ database: db1 }} }}, a2: {{ hosts: {{ database: db2 }} }} }}
hosts: {{ db1: {{ address: 10.0.0.11 }}, db2: {{ address: 10.0.0.12 }} }}
vars: {{ virtual_ip: {ADDRESS} }}
{AUTOMATIC}"
    );
    world.write("orders.yaml", &group);
    world.apply("orders");

    check_neighbor_gets_another_announcement(&neighbor);
    check_duplicate_address_raises_alert(&world, &host, &neighbor);
    check_repair_restores_removed_address(&world, &host);
}

fn check_neighbor_gets_another_announcement(neighbor: &File) {
    for _ in 0..2 {
        ip(neighbor, "neighbor replace 10.0.0.10 lladdr 02:00:00:00:00:99 nud stale dev eth0");
        wait_for_output(neighbor, "neighbor show 10.0.0.10", HOST_MAC);
    }
}

fn check_duplicate_address_raises_alert(world: &TestInstallation, host: &File, neighbor: &File) {
    ip(neighbor, &format!("address add {ADDRESS} dev eth0"));
    wait_for_alert(world, "virtual-ip", "in use by another machine");
    ip(neighbor, &format!("address del {ADDRESS} dev eth0"));
    wait_for_no_alert(world, "virtual-ip");
    wait_for_output(host, "address show eth0", ADDRESS);
    assert_eq!(world.json(&["runs", "orders"]), serde_json::json!([]), "no repair can remove a duplicate");
}

fn check_repair_restores_removed_address(world: &TestInstallation, host: &File) {
    world.json(&["auto", "pause", "orders", "--reason", "to see the alert"]);
    ip(host, &format!("address del {ADDRESS} dev eth0"));
    wait_for_alert(world, "virtual-ip", "10.0.0.10 is not assigned");
    world.json(&["auto", "resume", "orders", "--reason", "a test"]);
    wait_for_output(host, "address show eth0", ADDRESS);
    wait_for_no_alert(world, "virtual-ip");
}
