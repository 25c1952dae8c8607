//! An Ethernet segment between two new network namespaces: the agent's host and a neighbor.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd,
    path::Path,
    process::{self, Command},
};

use async_trait::async_trait;
use baton_action_kit::is_root;
use baton_test_kit::poll::until;

use crate::case::SystemUnderTest;

pub const HOST_MAC: &str = "02:00:00:00:00:01";
pub const NEIGHBOR_MAC: &str = "02:00:00:00:00:02";

/// While this value exists, the thread that created it is in the host's namespace. So are the threads and processes
/// that this thread starts.
pub struct NetworkSegment {
    original: File,
    host: File,
    neighbor: File,
}

impl NetworkSegment {
    /// The host has 10.0.0.11 and fd00::11 on `eth0`, and the neighbor 10.0.0.12 and fd00::12. Needs root.
    pub async fn create() -> Option<Self> {
        if !is_root() {
            return None;
        }
        let segment = Self { original: current_namespace(), neighbor: new_namespace(), host: new_namespace() };
        let peer = format!("/proc/{}/fd/{}", process::id(), segment.neighbor.as_raw_fd());
        segment.host_ip(&format!(
            "link add eth0 address {HOST_MAC} type veth peer name eth0 address {NEIGHBOR_MAC} netns {peer}"
        ));
        for (namespace, number) in [(&segment.host, 11), (&segment.neighbor, 12)] {
            segment.run_ip(namespace, "link set lo up");
            segment.run_ip(namespace, "link set eth0 up");
            segment.run_ip(namespace, &format!("address add 10.0.0.{number}/24 dev eth0"));
            segment.run_ip(namespace, &format!("address add fd00::{number}/64 dev eth0 nodad"));
        }
        // An interface gets its link-local address when it is ready to send.
        let is_ready = |namespace| segment.run_ip(namespace, "address show eth0").contains("fe80::");
        until("both interfaces are ready", || is_ready(&segment.host) && is_ready(&segment.neighbor)).await;
        Some(segment)
    }

    /// Runs `ip` on the host, and returns its output.
    pub fn host_ip(&self, arguments: &str) -> String {
        self.run_ip(&self.host, arguments)
    }

    pub fn neighbor_ip(&self, arguments: &str) -> String {
        self.run_ip(&self.neighbor, arguments)
    }

    /// The host's global addresses, each as `INTERFACE ADDRESS/PREFIX`.
    pub fn host_addresses(&self) -> Vec<String> {
        let describe = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            format!("{} {}", fields[1], fields[3])
        };
        self.host_ip("-oneline address show scope global").lines().map(describe).collect()
    }

    fn run_ip(&self, namespace: &File, arguments: &str) -> String {
        enter(namespace);
        let output = Command::new("ip").args(arguments.split(' ')).output().expect("ip is installed");
        enter(&self.host);
        assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }
}

impl Drop for NetworkSegment {
    fn drop(&mut self) {
        enter(&self.original);
    }
}

#[async_trait]
impl SystemUnderTest for NetworkSegment {
    async fn snapshot(&self, _kept: &Path) -> String {
        self.host_addresses().join("\n")
    }
}

fn current_namespace() -> File {
    File::open("/proc/thread-self/ns/net").expect("this thread's network namespace")
}

fn new_namespace() -> File {
    // SAFETY: the call takes no pointers, and affects only this thread.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "{}", io::Error::last_os_error());
    current_namespace()
}

fn enter(namespace: &File) {
    // SAFETY: the call takes no pointers, and affects only this thread.
    assert_eq!(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) }, 0, "{}", io::Error::last_os_error());
}
