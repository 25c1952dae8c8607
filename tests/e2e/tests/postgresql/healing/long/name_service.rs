//! The hosts' addresses are names, and the first of two name servers goes silent. Each lookup then takes five seconds.

use std::{fs, net::UdpSocket, os::unix::fs::PermissionsExt as _, path::Path, thread};

use anyhow::{Result, ensure};
use baton_lab::namespaces::network::{self, COORDINATORS, OUTSIDE};
use baton_system_tests::small_disk::{self, BindMount};

use crate::healing::{
    availability::REACTION_TIME,
    fixture::{HOSTS, HealingOptions, SERVERS, with_group},
};

const HEADER_BYTES: usize = 12;

/// Answers queries for the IPv4 address of `pgN.*`. Other queries get an empty response.
async fn serve_names(socket: UdpSocket) -> Result<()> {
    socket.set_nonblocking(true)?;
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    let mut buffer = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut buffer).await?;
        let mut message = buffer[..length].to_vec();
        let host = HOSTS[..SERVERS].iter().position(|host| message[HEADER_BYTES + 1..].starts_with(host.as_bytes()));
        let is_type_a = message.ends_with(&[0, 1, 0, 1]);

        // The flags of a response without an error.
        message[2..4].copy_from_slice(&[0x81, 0x80]);
        if let Some(host) = host.filter(|_| is_type_a) {
            // One answer: the name in the question, type A, class IN, no TTL, and four bytes.
            message[7] = 1;
            message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            message.extend(network::address(COORDINATORS[host]).octets());
        }
        socket.send_to(&message, client).await?;
    }
}

#[test]
fn silent_name_server_stops_no_primary() -> Result<()> {
    if !small_disk::can_mount() {
        return Ok(());
    }
    let addresses = [OUTSIDE, network::HOSTS[0]].map(network::address);
    let file = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o644)).tempfile()?;
    fs::write(&file, addresses.map(|address| format!("nameserver {address}\n")).concat())?;
    // Only this test's mount namespace sees the file.
    let _resolver = BindMount::over(Path::new("/etc/resolv.conf"), file.path());

    with_group(&HealingOptions { is_applied: false, ..HealingOptions::default() }, |group| {
        // The socket outlives its task, so that queries time out instead of being refused.
        let socket = UdpSocket::bind((addresses[0], 53))?;
        let first = group.runtime.spawn(serve_names(socket.try_clone()?));
        group.runtime.spawn(serve_names(group.on_host(SERVERS, || Ok(UdpSocket::bind((addresses[1], 53))?))?));
        for host in &HOSTS[..SERVERS] {
            group.group_file.merge(&format!("hosts: {{ {host}: {{ address: {host}.db.test }} }}"))?;
        }
        group.group_file.apply(&group.cluster, "test")?;
        group.wait_until_healthy()?;
        group.wait_for_clean_status()?;

        group.expect_no_harm(|group| {
            ensure!(!first.is_finished(), "the name server has failed");
            first.abort();
            thread::sleep(REACTION_TIME * 2);
            group.wait_for_writer()?;

            group.runtime.spawn(serve_names(socket));
            group.wait_until_healthy().map(drop)
        })
    });
    Ok(())
}
