//! The machines of the tutorials: three virtual hosts with Baton's packages installed, and the operator's workstation.
//!
//! The hosts run no SSH server. The workstation's `ssh` is a script that runs its command in the named host. A site of
//! bare hosts has neither that script nor Baton.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    net::Ipv4Addr,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::{BatonBinaries, record_installation},
    namespaces::{
        LinuxNamespaceNetwork,
        network::{OUTSIDE, address},
    },
    virtual_host::VirtualHost,
};
use baton_system_tests::{CommandOutput, code_blocks::ManualCodeBlock};
use baton_test_kit::poll::poll_until;

pub const TIMEOUT: Duration = Duration::from_secs(90);
/// The password in the tutorials. It is also typed into every command on a host.
pub const PASSWORD: &str = "change-me";
pub const DATABASE_HOSTS: [&str; 2] = ["db1", "db2"];
/// Each host, and its node in the test network.
const NODES: [(&str, &str); 4] = [("db1", "h1"), ("db2", "h2"), ("witness", "c1"), (SPARE_HOST, "c2")];
/// A host that exists only in a site of bare hosts or of three servers.
pub const SPARE_HOST: &str = "db3";
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const EXIT_HALTED: i32 = 3;
const EXIT_REFUSED: i32 = 5;

const POSTINST: &str = include_str!("../../../../../deploy/package/scripts/postinst");
const AGENT_UNIT: &str = include_str!("../../../../../deploy/systemd/baton-agent.service");
const COORDINATOR_UNIT: &str = include_str!("../../../../../deploy/systemd/baton-coordinator.service");
const CONSOLE_UNIT: &str = include_str!("../../../../../deploy/systemd/baton-console.service");
/// Turns the agent's watchdog off, because its device belongs to the real machine.
const NO_WATCHDOG: &str = r#"[Service]
ExecStartPre=/bin/sed -i -e '/^watchdog/d' -e '1i watchdog = { mode = "off" }' /etc/baton/agent.toml
"#;

pub struct TutorialSite {
    // Dropped in this order: the hosts, the network, the files.
    pub hosts: BTreeMap<&'static str, VirtualHost>,
    network: LinuxNamespaceNetwork,
    /// The operator's home and working directory.
    home: tempfile::TempDir,
}

impl TutorialSite {
    /// Boots the hosts and runs the test. Prints the hosts' journals if it fails.
    pub fn run_scenario(scenario: impl FnOnce(&mut Self) -> Result<()>) {
        Self::run_with(false, false, scenario);
    }

    pub fn run_with_three_servers(scenario: impl FnOnce(&mut Self) -> Result<()>) {
        Self::run_with(false, true, scenario);
    }

    pub fn run_on_bare_hosts(scenario: impl FnOnce(&mut Self) -> Result<()>) {
        Self::run_with(true, true, scenario);
    }

    fn run_with(is_bare: bool, has_spare: bool, scenario: impl FnOnce(&mut Self) -> Result<()>) {
        let mut site = Self::build(is_bare, has_spare).unwrap_or_else(|error| panic!("{error:#}"));
        if let Err(error) = scenario(&mut site) {
            site.hosts.iter().for_each(|(name, host)| eprintln!("--- {name}\n{}", host.journal()));
            panic!("{error:#}");
        }
    }

    fn build(is_bare: bool, has_spare: bool) -> Result<Self> {
        record_installation()?;
        let (binaries, network) = (BatonBinaries::locate()?, LinuxNamespaceNetwork::create()?);
        let mut site = Self { hosts: BTreeMap::new(), network, home: tempfile::tempdir()? };
        let mut ssh = format!("#!/bin/sh\ntarget=$1\nshift\nexport PATH={PATH}\ncase $target in\n");
        for (name, node) in NODES.into_iter().filter(|(name, _)| has_spare || *name != SPARE_HOST) {
            let host = install_host(name, site.network.file(node), (!is_bare).then_some(&binaries))?;
            ssh += &format!("root@{name}) exec {} \"$*\" ;;\n", host.command(&["sh", "-c"]).join(" "));
            site.hosts.insert(name, host);
        }
        fs::create_dir(site.path(".bin"))?;
        if !is_bare {
            fs::write(site.path(".bin/ssh"), ssh + "esac\necho \"unknown host $target\" >&2\nexit 255\n")?;
            fs::set_permissions(site.path(".bin/ssh"), Permissions::from_mode(0o755))?;
        }
        symlink(&binaries.baton, site.path(".bin/baton"))?;
        fs::write(site.path(".hosts"), format_hosts_file("workstation"))?;
        fs::write(site.path(".typed"), format!("{PASSWORD}\n"))?;
        Ok(site)
    }

    /// Returns the path of a file in the operator's working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// The network namespace of the workstation.
    pub fn workstation_network(&self) -> PathBuf {
        self.network.file(OUTSIDE)
    }

    /// Does what a block tells the reader to do: runs its commands on the machines that it names, or saves its file.
    pub fn follow(&self, block: &ManualCodeBlock) -> Result<()> {
        if let Some(name) = block.file_name() {
            return Ok(fs::write(self.path(name), with_test_addresses(&block.text))?);
        }
        match (block.language.as_str(), &block.machines()[..]) {
            ("sh", []) => block.commands().iter().try_for_each(|line| self.run(line).map(drop)),
            ("sh", hosts) => hosts.iter().try_for_each(|host| self.run_on(host, &block.text).map(drop)),
            _ => Ok(()),
        }
    }

    /// Runs a script as root on a host, and returns its stdout. It must succeed.
    pub fn run_on(&self, host: &str, script: &str) -> Result<String> {
        let arguments = self.hosts.get(host).context("unknown host")?.command(&["sh", "-ec", script]);
        let mut command = Command::new("timeout");
        command.arg("300").args(arguments).env_clear().env("PATH", PATH).env("LC_ALL", "C.UTF-8");
        let output = CommandOutput::of(command.stdin(File::open(self.path(".typed"))?).output()?);
        ensure!(output.code == 0, "on {host}: {script}: {}{}", output.stdout, output.stderr);
        Ok(output.stdout.trim().to_owned())
    }

    /// Runs a command line on the workstation, whatever its result.
    pub fn try_run(&self, line: &str) -> Result<CommandOutput> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network.file(OUTSIDE).display()));
        // The workstation has its own mount namespace, and therefore its own /etc/hosts.
        let script = format!("mount --bind .hosts /etc/hosts\n{line}");
        command.args(["unshare", "--mount", "timeout", "1200", "sh", "-ec", &script]).current_dir(self.home.path());
        command.env_clear().env("HOME", self.home.path()).env("LANG", "C.UTF-8");
        command.env("PATH", format!("{}:{PATH}", self.path(".bin").display()));
        Ok(CommandOutput::of(command.output()?))
    }

    /// Runs a command line on the workstation, and returns its stdout. It must succeed, or halt if it ends with the
    /// comment `# halts`. A refused command has changed nothing and is repeated, because the test is faster than a
    /// reader: connections, reloads and status reports arrive asynchronously.
    pub fn run(&self, line: &str) -> Result<String> {
        let output = poll_until(TIMEOUT, line, || {
            let output = self.try_run(line)?;
            ensure!(output.code != EXIT_REFUSED, "{}{}", output.stdout, output.stderr);
            Ok(output)
        })?;
        println!("$ {line}\n{}{}", output.stdout, output.stderr);
        let expected = if line.ends_with("# halts") { EXIT_HALTED } else { 0 };
        ensure!(output.code == expected, "{line}: exit code {}", output.code);
        Ok(output.stdout)
    }

    /// Repeats a command line on the workstation until its output contains `text`.
    pub fn wait_for_output(&self, line: &str, text: &str) -> Result<()> {
        poll_until(TIMEOUT, &format!("{text:?} in the output of {line}"), || {
            let CommandOutput { stdout, stderr, .. } = self.try_run(line)?;
            ensure!(stdout.contains(text) || stderr.contains(text), "{stdout}{stderr}");
            Ok(())
        })
    }

    /// Checks that no agent has logged a refusal by its policy, other than that of a discovery, or the password.
    pub fn check_agent_logs(&self) -> Result<()> {
        for host in DATABASE_HOSTS {
            let log = self.run_on(host, "journalctl --no-pager -u baton-agent")?;
            let refusal = log.lines().find(|line| line.contains("policy does not allow") && !line.contains("BTN-0413"));
            ensure!(refusal.is_none(), "the policy of {host} lacks an entry: {refusal:?}");
            ensure!(!log.contains(PASSWORD), "the log of {host} contains the password");
        }
        Ok(())
    }
}

/// Replaces the tutorials' example addresses, as the reader is told to.
pub fn with_test_addresses(text: &str) -> String {
    text.replace("10.0.0.11", &address(NODES[0].1).to_string()).replace("10.0.0.12", &address(NODES[1].1).to_string())
}

pub fn address_of(host: &str) -> Ipv4Addr {
    address(NODES.iter().find(|(name, _)| *name == host).map_or(OUTSIDE, |(_, node)| node))
}

/// Returns `/etc/hosts` for a machine. As on Debian, its own name resolves to a loopback address.
fn format_hosts_file(own: &str) -> String {
    let others =
        NODES.iter().filter(|(name, _)| *name != own).map(|(name, node)| format!("{} {name}\n", address(node)));
    format!("127.0.0.1 localhost\n127.0.1.1 {own}\n{}", others.collect::<String>())
}

/// Boots a host, and installs the programs, units and directories of Baton's packages on it if `binaries` are given.
fn install_host(name: &str, network: PathBuf, binaries: Option<&BatonBinaries>) -> Result<VirtualHost> {
    let mut host = VirtualHost::make(Some(network))?;
    host.write("/etc/hostname", &format!("{name}\n"))?;
    host.write("/etc/hosts", &format_hosts_file(name))?;
    // Hide the real machine's servers and configuration.
    for directory in ["/etc/baton", "/etc/postgresql", "/var/lib/postgresql"] {
        host.create_opaque_dir(directory)?;
    }
    let mut services = Vec::from_iter(binaries.map(|own| ("baton-coordinator", &own.coordinator, COORDINATOR_UNIT)));
    match binaries {
        Some(binaries) if DATABASE_HOSTS.contains(&name) || name == SPARE_HOST => {
            services.push(("baton-agent", &binaries.agent, AGENT_UNIT));
            host.write("/etc/systemd/system/baton-agent.service.d/watchdog.conf", NO_WATCHDOG)?;
        }
        Some(binaries) => {
            host.share(&binaries.baton, "/usr/bin/baton")?;
            host.write("/etc/systemd/system/baton-console.service", CONSOLE_UNIT)?;
        }
        None => host.create_opaque_dir("/root")?,
    }
    for (service, program, unit) in &services {
        host.share(program, &format!("/usr/bin/{service}"))?;
        host.write(&format!("/etc/systemd/system/{service}.service"), unit)?;
    }
    host.boot().with_context(|| format!("boot {name}"))?;
    // Hide the real machine's /dev/shm, which may hold the test's files. When a unit with RemoveIPC= stops, such as
    // Redis, systemd deletes everything there that belongs to the unit's user.
    host.run(60, &["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"])?;
    for (service, ..) in services {
        host.run(60, &["sh", "-c", &POSTINST.replace("@service@", service), "postinst", "configure"])?;
    }
    Ok(host)
}
