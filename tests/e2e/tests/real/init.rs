//! Sets up a replicated pair of Debian PostgreSQL servers as `docs/postgresql.md` describes, with no file edited by
//! hand, and moves the primary under the generated policies.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    process::Output,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::poll_until,
    namespaces::network::{HOSTS, address},
};

use crate::{
    host::{AGENT, LOG},
    postgresql::CONFIGURATION,
    world::VirtualHostTestEnvironment,
};

const TIMEOUT: Duration = Duration::from_secs(90);
const POLICY: &str = "/etc/baton/policy.toml";
/// The cluster name, port and role differ from the product's defaults, so the test fails unless they are discovered.
const CLUSTER: &str = "shop";
const PORT: &str = "5544";
const ROLE: &str = "copier";
const PASSWORD: &str = "replication-password-7";
const UNIT: &str = "postgresql@15-shop";
/// The primary is listed last, so that choosing the first host would fail.
const PRIMARY: &str = HOSTS[1];
const STANDBY: &str = HOSTS[0];
const INIT: [&str; 6] = ["init", "postgresql", "--group", "orders", STANDBY, PRIMARY];

/// The hosts, and the operator's working directory.
struct PostgresSite<'a> {
    world: &'a VirtualHostTestEnvironment,
    directory: PathBuf,
}

impl PostgresSite<'_> {
    fn append(&self, host: &str, path: &str, text: &str) -> Result<()> {
        let mut file = OpenOptions::new().append(true).open(self.world.hosts[host].path(path))?;
        Ok(file.write_all(text.as_bytes())?)
    }

    fn run_as_postgres(&self, host: &str, arguments: &[&str]) -> Result<String> {
        self.world.run_on_host(host, &[&["runuser", "-u", "postgres", "--"], arguments].concat())
    }

    fn query(&self, host: &str, sql: &str) -> Result<String> {
        Ok(self.run_as_postgres(host, &["psql", "-XAt", "-p", PORT, "-c", sql])?.trim().to_owned())
    }

    /// Creates a primary and a streaming standby, as a DBA would before installing Baton.
    fn create_servers(&self) -> Result<()> {
        let (configuration, data) =
            (format!("/etc/postgresql/15/{CLUSTER}"), format!("/var/lib/postgresql/15/{CLUSTER}"));
        for host in HOSTS {
            let create = ["pg_createcluster", "--port", PORT, "15", CLUSTER, "--", "--no-sync", "--wal-segsize=1"];
            self.world.run_on_host(host, &create)?;
            let settings = format!("{CONFIGURATION}wal_log_hints = on\nwal_keep_size = 32MB\n");
            self.append(host, &format!("{configuration}/postgresql.conf"), &settings)?;
            let rule = format!("host replication,postgres {ROLE} 10.77.0.0/24 scram-sha-256\n");
            self.append(host, &format!("{configuration}/pg_hba.conf"), &rule)?;
            self.world.hosts[host].enable(&[AGENT, "postgresql.service"])?;
            self.world.run_on_host(host, &["systemctl", "daemon-reload"])?;
        }
        self.world.run_on_host(PRIMARY, &["systemctl", "start", UNIT])?;
        self.query(PRIMARY, &format!("CREATE ROLE {ROLE} LOGIN SUPERUSER REPLICATION PASSWORD '{PASSWORD}'"))?;
        self.query(PRIMARY, "CREATE TABLE writes (id serial)")?;
        self.world.run_on_host(STANDBY, &["rm", "-r", &data])?;
        let source = format!("host={} port={PORT} user={ROLE} password={PASSWORD}", address(PRIMARY));
        self.run_as_postgres(STANDBY, &["pg_basebackup", "-R", "--no-sync", "-c", "fast", "-D", &data, "-d", &source])?;
        self.world.run_on_host(STANDBY, &["systemctl", "start", UNIT])?;
        self.write_and_replicate(PRIMARY, STANDBY, 1)
    }

    /// Gives each agent a secrets directory as `baton-agent join` does, and stores the replication password in it.
    fn store_secret(&self) -> Result<()> {
        for host in HOSTS {
            self.world.hosts[host].write("/etc/baton/secrets/replication", PASSWORD)?;
            self.world.run_on_host(host, &["chmod", "-R", "go=", "/etc/baton/secrets"])?;
            self.append(host, "/etc/baton/agent.toml", "[secrets]\ndirectory = \"/etc/baton/secrets\"\n")?;
            self.world.run_on_host(host, &["systemctl", "restart", AGENT])?;
        }
        self.world.cluster.wait_for_agents(&HOSTS, TIMEOUT)
    }

    fn install_policy(&self, host: &str, text: &str) -> Result<()> {
        self.world.hosts[host].write(POLICY, text)?;
        self.world.run_on_host(host, &["systemctl", "reload", "baton-agent"]).map(drop)
    }

    fn run(&self, arguments: &[&str]) -> Result<Output> {
        Ok(self.world.cluster.command(arguments).current_dir(&self.directory).output()?)
    }

    /// Runs a command that must succeed, and returns its stdout. Repeats it while it is refused (exit code 5), because
    /// reloads and status reports arrive asynchronously. A refused command has changed nothing.
    fn baton(&self, arguments: &[&str]) -> Result<String> {
        let line = format!("baton {}", arguments.join(" "));
        let output = poll_until(TIMEOUT, &line, || {
            let output = self.run(arguments)?;
            ensure!(output.status.code() != Some(5), "{}", format_output(&output));
            Ok(output)
        })?;
        println!("$ {line}\n{}", format_output(&output));
        ensure!(output.status.success(), "{line}: {}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Writes the row with this number on `primary`, and waits until `standby` has all rows.
    fn write_and_replicate(&self, primary: &str, standby: &str, rows: usize) -> Result<()> {
        self.query(primary, "INSERT INTO writes DEFAULT VALUES")?;
        poll_until(TIMEOUT, &format!("{rows} rows on the standby {standby}"), || {
            let found = self.query(standby, "SELECT pg_is_in_recovery(), count(*) FROM writes")?;
            ensure!(found == format!("t|{rows}"), "{found}");
            Ok(())
        })
    }

    /// Repeats a command until its output contains `text` that many times.
    fn wait_for_output(&self, arguments: &[&str], text: &str, count: usize) -> Result<()> {
        poll_until(TIMEOUT, &format!("{text:?} in the output of baton {}", arguments.join(" ")), || {
            let output = format_output(&self.run(arguments)?);
            ensure!(output.matches(text).count() == count, "{output}");
            Ok(())
        })
    }

    /// Temporarily runs a second server, without Debian's tools, and a script named `patroni` on the standby's host.
    fn check_other_programs_are_reported(&self) -> Result<()> {
        let (bin, data) = ("/usr/lib/postgresql/15/bin", "/var/lib/postgresql/other");
        self.world.run_on_host(STANDBY, &["install", "-d", "-o", "postgres", data])?;
        self.run_as_postgres(STANDBY, &[&format!("{bin}/initdb"), "--no-sync", "--wal-segsize=1", data])?;
        self.append(STANDBY, &format!("{data}/postgresql.conf"), &format!("{CONFIGURATION}port = 5600\n"))?;
        let server = ["systemd-run", "--unit=other", "--uid=postgres", &format!("{bin}/postgres"), "-D", data];
        self.world.hosts[STANDBY].write("/opt/patroni", "sleep infinity\n")?;
        self.world.run_on_host(STANDBY, &["systemd-run", "--unit=patroni", "/bin/sh", "/opt/patroni"])?;
        self.world.run_on_host(STANDBY, &server)?;
        self.wait_for_output(&INIT, "runs several PostgreSQL servers", 1)?;
        self.wait_for_output(&INIT, &format!("{STANDBY}: PostgreSQL 15 in {data} on port 5600, primary"), 1)?;
        let selected = [&INIT[..], &["--set", "cluster=shop"]].concat();
        self.wait_for_output(&selected, &format!("patroni is running on {STANDBY}"), 1)?;
        self.world.run_on_host(STANDBY, &["systemctl", "stop", "other", "patroni"]).map(drop)
    }

    /// Runs `baton init`, first with policies from before the `discovery` key, then with the policy of a new agent.
    fn init(&self) -> Result<()> {
        self.wait_for_output(&INIT, "discovery = true", HOSTS.len())?;
        ensure!(fs::read_dir(&self.directory)?.next().is_none(), "a refused init wrote a file");
        HOSTS.iter().try_for_each(|host| self.install_policy(host, "probes = true\ndiscovery = true\n"))?;
        self.check_other_programs_are_reported()?;
        self.baton(&INIT)?;
        let file = read(&self.directory.join("orders.yaml"))?;
        println!("{file}");
        ensure!(!file.contains(PASSWORD), "the group file contains the password");
        Ok(())
    }
}

fn format_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

#[test]
fn generated_group_and_policies_support_switchover_failover_and_rejoin() {
    let Some(world) = VirtualHostTestEnvironment::build(&[]) else { return };
    world.run_scenario(|world| {
        let directory = tempfile::tempdir()?;
        let site = PostgresSite { world, directory: directory.path().to_owned() };
        site.create_servers()?;
        site.store_secret()?;

        site.init()?;
        for host in HOSTS {
            let policy = site.baton(&["policy", "orders.yaml", "--host", host])?;
            ensure!(policy == read(&site.directory.join(format!("policy/{host}.toml")))?, "init wrote another policy");
            site.install_policy(host, &policy)?;
        }
        // The generated policies do not allow discovery, so its refusal shows that both agents have loaded them.
        site.wait_for_output(&INIT, "BTN-0413", HOSTS.len())?;
        site.baton(&["apply", "orders.yaml", "--reason", "first definition"])?;

        site.baton(&["switchover", "orders", "--yes", "--reason", "a test"])?;
        site.write_and_replicate(STANDBY, PRIMARY, 2)?;
        site.baton(&["switchover", "orders", "--yes", "--reason", "a test"])?;
        site.write_and_replicate(PRIMARY, STANDBY, 3)?;

        world.run_on_host(PRIMARY, &["systemctl", "kill", "--signal=KILL", UNIT])?;
        site.baton(&["failover", "orders", "--yes", "--reason", "the primary was killed"])?;
        let member = format!("member={PRIMARY}");
        site.baton(&["run", "orders", "rejoin", "-i", &member, "--accept-data-loss=orders", "--yes", "-r", "a test"])?;
        site.write_and_replicate(STANDBY, PRIMARY, 4)?;

        site.baton(&["status", "orders"])?;
        for host in HOSTS {
            let log = read(&world.hosts[host].path(LOG))?;
            ensure!(!log.contains("policy does not allow"), "the policy of {host} lacks an entry");
            ensure!(!log.contains(PASSWORD), "the log of {host} contains the password");
        }
        Ok(())
    });
}
