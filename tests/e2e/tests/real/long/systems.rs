//! Tests Baton's Debian packages on fresh systems. The packages are installed as `docs/how-to/install.md` describes,
//! upgraded while the host is primary and holds a lease, and then removed and purged.
//!
//! `tests/long systems` builds the systems and two revisions of the packages.

use std::{
    env, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use baton_lab::{
    cluster::record_installation,
    namespaces::network::HOSTS,
    virtual_host::{self, VirtualHost},
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::{
    group,
    service::{ClientWriteProtocol, PackagedService},
};

const TIMEOUT: Duration = Duration::from_secs(120);
const PACKAGES: [&str; 3] = ["baton", "baton-agent", "baton-coordinator"];
const SERVICE: PackagedService =
    PackagedService { name: "worker", unit: "worker", protocol: ClientWriteProtocol::PostgreSql };
const WORKER: &str = "[Service]\nExecStart=/bin/sleep infinity\n";

const COORDINATOR: &str = "id = 1\nlisten = \"127.0.0.1:7400\"\nidentity = \"/etc/baton/identity\"\n\
                           data = \"/var/lib/baton-coordinator\"\n\
                           [members.1]\nname = \"c1\"\naddress = \"127.0.0.1:7400\"\n";
/// The agent's configuration. The watchdog is disabled, because its device belongs to the real machine.
const AGENT: &str = "identity = \"/etc/baton/agent-identity\"\ncoordinators = [\"127.0.0.1:7400\"]\n\
                     state = \"/var/lib/baton-agent\"\npolicy = \"/etc/baton/policy.toml\"\n[watchdog]\nmode = \"off\"\n";
const OPERATOR: &str = "coordinators = [\"127.0.0.1:7400\"]\nidentity = \"identity\"\n";
/// A script that creates the identity directories. Its argument `$1` is the host's name.
const IDENTITIES: &str = "
cd /root
baton ca init
baton ca coordinator c1 --address 127.0.0.1
baton ca agent $1
baton ca operator ana --role admin
cp -r coordinator-c1 /etc/baton/identity
chown -R baton: /etc/baton/identity
cp -r agent-$1 /etc/baton/agent-identity
cp -r operator-ana .config/baton/identity
echo BATON_OPTIONS=--bootstrap >/etc/default/baton-coordinator
systemctl enable baton-coordinator baton-agent
systemctl start baton-coordinator baton-agent
rm /etc/default/baton-coordinator
";

struct PackageTestHost(VirtualHost);

impl PackageTestHost {
    /// Runs a script as root, which must succeed. Returns its output and errors.
    fn shell(&self, script: &str) -> Result<String> {
        self.0.run(300, &["env", "HOME=/root", "sh", "-ec", &format!("exec 2>&1\n{script}"), "sh", HOSTS[0]])
    }

    fn install(&self, revision: u32) -> Result<String> {
        let files = PACKAGES.map(|package| format!("/root/{package}-{revision}.deb")).join(" ");
        self.shell(&format!("DEBIAN_FRONTEND=noninteractive dpkg --install {files}"))
    }

    /// Returns a property of a systemd unit, as printed by `systemctl show`.
    fn property(&self, unit: &str, name: &str) -> Result<String> {
        let shown = self.shell(&format!("systemctl show --property={name} {unit}"))?;
        Ok(shown.trim().trim_start_matches(name).trim_start_matches('=').to_owned())
    }

    fn json(&self, command: &str) -> Result<Value> {
        let output = self.shell(&format!("baton {command} -o json"))?;
        serde_json::from_str(&output).with_context(|| format!("baton {command}: {output}"))
    }

    /// Applies the group file of the test service `worker`. The argument `lease` replaces the line that configures the
    /// lease. Pass an empty string for a group without a lease.
    fn apply(&self, lease: &str) -> Result<()> {
        let file = group::write(&self.0.path("/root/files"), &SERVICE, "off")?;
        let text = fs::read_to_string(&file)?;
        let lines = text.lines().map(|line| if line.starts_with("lease:") { lease } else { line });
        fs::write(&file, lines.collect::<Vec<_>>().join("\n") + "\n")?;
        self.shell("baton apply /root/files/worker/group.yaml --reason trial").map(drop)
    }

    fn wait_for_agent(&self) -> Result<()> {
        poll_until(TIMEOUT, "connected agent", || {
            let hosts = self.json("hosts")?;
            ensure!(hosts[0]["reached_by"].as_array().is_some_and(|reached| !reached.is_empty()), "{hosts}");
            Ok(())
        })
    }

    /// Waits until a check such as `baton-agent --may-restart` succeeds.
    fn wait_for_consent(&self, flag: &str) -> Result<()> {
        // The check also succeeds before a starting agent has locked its state.
        self.wait_for_agent()?;
        poll_until(TIMEOUT, flag, || self.shell(&format!("baton-agent {flag}")).map(drop))
    }

    fn run_scenario(&self) -> Result<()> {
        self.install(1)?;
        self.shell("systemctl start baton-agent baton-coordinator")?;
        for unit in ["baton-agent", "baton-coordinator"] {
            let seen = [self.property(unit, "ActiveState")?, self.property(unit, "ConditionResult")?];
            ensure!(seen == ["inactive", "no"], "{unit} is not set up yet: {seen:?}");
        }

        self.0.write("/etc/baton/coordinator.toml", COORDINATOR)?;
        self.0.write("/etc/baton/agent.toml", AGENT)?;
        self.0.write("/etc/baton/policy.toml", "services = [\"worker\"]\n")?;
        self.0.write("/root/.config/baton/config.toml", OPERATOR)?;
        self.shell(IDENTITIES)?;
        self.wait_for_agent()?;
        self.shell("systemctl reload baton-agent baton-coordinator")?;
        // Use a lease that outlasts the coordinator's restart during the package upgrade.
        self.apply("lease: { lasts: 60s, stop_within: 5s }")?;
        self.shell("baton run worker start --yes --reason trial")?;
        self.wait_for_consent("--may-restart")?;

        let seen =
            || Ok::<_, anyhow::Error>((self.property("baton-agent", "MainPID")?, self.property("worker", "MainPID")?));
        let files = || self.shell("sha256sum /etc/baton/*.toml");
        let (before, configuration) = (seen()?, files()?);
        ensure!(before.1 != "0", "the worker runs");
        let output = self.install(2)?;
        self.wait_for_consent("--may-restart")?;
        let after = seen()?;
        ensure!(
            after.0 != before.0 && after.1 == before.1,
            "only the agent must restart: {before:?} {after:?} {output}"
        );
        ensure!(files()? == configuration, "an upgrade must not change a file");
        let refusal = self.shell("! dpkg --remove baton-agent")?;
        ensure!(refusal.contains("BTN-0485") && seen()? == after, "a primary's agent is not removed: {refusal}");

        // Without a lease, no failover relies on the agent.
        self.apply("")?;
        self.wait_for_consent("--may-remove")?;
        self.shell("dpkg --remove baton-agent")?;
        let output = self.install(2)?;
        let start = "systemctl enable --now baton-agent";
        ensure!(output.contains(start) && self.property("baton-agent", "MainPID")? == "0", "{output}");
        self.shell(start)?;
        self.wait_for_consent("--may-remove")?;
        self.shell(&format!("dpkg --remove {}", PACKAGES.join(" ")))?;
        ensure!(
            files()? == configuration && self.property("worker", "MainPID")? == before.1,
            "removing the packages must keep the configuration and the service"
        );
        let output = self.shell(&format!("dpkg --purge {}", PACKAGES.join(" ")))?;
        let left = self.shell("find /etc/baton /var/lib/baton-* -type f | sort")?;
        for path in
            ["/etc/baton/identity", "/etc/baton/agent-identity", "/var/lib/baton-agent", "/var/lib/baton-coordinator"]
        {
            ensure!(output.contains(path) && left.contains(path), "purge must keep and list {path}: {output}\n{left}");
        }
        ensure!(!left.contains(".toml"), "{left}");
        Ok(())
    }
}

/// Finds the file of the named package in a directory.
fn find_package(directory: &Path, name: &str) -> Result<PathBuf> {
    let prefix = format!("{name}_");
    for entry in fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix)) {
            return Ok(path);
        }
    }
    bail!("there is no package {name} in {}", directory.display())
}

/// Boots a host with `system` as its root file system. Both revisions of Baton's packages are placed in `/root`.
fn boot(system: &Path, packages: &Path) -> Result<PackageTestHost> {
    record_installation()?;
    let mut host = VirtualHost::with_root(system.to_owned(), None)?;
    host.write("/etc/systemd/system/worker.service", WORKER)?;
    for revision in ["1", "2"] {
        for name in PACKAGES {
            host.share(&find_package(&packages.join(revision), name)?, &format!("/root/{name}-{revision}.deb"))?;
        }
    }
    host.boot()?;
    Ok(PackageTestHost(host))
}

#[test]
#[ignore = "needs the systems and packages that tests/long systems builds"]
fn package_install_upgrade_and_removal_never_interrupt_primary() {
    if !virtual_host::is_supported() {
        return;
    }
    let directory = |name: &str| {
        let given = env::var_os(name).map(PathBuf::from);
        given.ok_or_else(|| anyhow!("{name} is missing: run \"tests/long systems\"")).expect("a folder")
    };
    let (systems, packages) = (directory("BATON_SYSTEMS"), directory("BATON_PACKAGES"));
    for system in fs::read_dir(systems).expect("a folder").map(|entry| entry.expect("an entry").path()) {
        println!("{}", system.display());
        let host = boot(&system, &packages).unwrap_or_else(|error| panic!("{}: {error:#}", system.display()));
        if let Err(error) = host.run_scenario() {
            eprintln!("{}", host.0.journal());
            panic!("{}: {error:#}", system.display());
        }
    }
}
