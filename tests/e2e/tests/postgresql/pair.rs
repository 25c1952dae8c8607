//! A test fixture with two PostgreSQL servers managed by Baton, each on its own disk, and a simulated operator.
//!
//! Whether a test passes depends only on the writes that the clients recorded, not on Baton's reports. The simulated
//! operator follows the manual: it repairs the fault, retries or aborts a halted run, and repeats a refused command.

use std::{
    cell::Cell,
    collections::BTreeSet,
    env, fs,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    cluster::BatonBinaries,
    packages::{self, DatabaseBinaries},
    postgresql::{
        HOSTS, MEMBERS, NAME, PRODUCT_VERSION, PostgresServer, PostgresServersWithBaton, PostgresTestServers,
        PostgresWriteClients,
    },
    story::command,
};
use baton_system_tests::{
    seed,
    small_disk::{self, SizeLimitedTmpfs},
};
use baton_test_kit::poll::poll_until;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

/// The timeout for every wait. For comparison, a failover from a lost host takes 15 seconds, and a base backup takes
/// less.
const TIMEOUT: Duration = Duration::from_secs(240);
const REASON: &str = "the long test";
/// The size of each server's disk. Data and WAL need a third of it, and a base backup another third.
const DISK_SIZE_MIB: u32 = 1_536;
/// How long clients write before a fault is injected.
const WARM_UP: Duration = Duration::from_millis(300);
/// If a standby is not streaming within this time, the fixture runs the `rejoin` runbook for it.
const STREAMING_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times a halted run is retried before it is aborted.
const RETRIES: u32 = 3;
/// How many lines of a command's output an error message includes.
const OUTPUT_TAIL_LINES: usize = 6;

/// A primary and a standby managed by Baton, with the simulated operator's state.
pub struct PostgresPairFixture {
    // Drop order matters: first the processes, then their disks.
    pub lab: PostgresServersWithBaton,
    pub disks: [SizeLimitedTmpfs; 2],
    _directory: tempfile::TempDir,
    /// All acknowledged writes, except those whose loss was accepted.
    acknowledged: BTreeSet<i64>,
    /// Seeded from `BATON_SEED`, so that a run can be replayed.
    pub rng: StdRng,
    /// How many times the current run has been retried.
    retried: Cell<u32>,
}

/// One test round, in which the primary moves from server `old` to server `new`.
#[derive(Debug, Clone, Copy)]
pub struct PrimaryChangeRound {
    pub old: usize,
    pub new: usize,
    pub begun: Instant,
}

/// Reads the number of rounds from an environment variable.
pub fn round_count(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// Runs a scenario on a new pair, and prints diagnostics if it fails. Does nothing without root.
pub fn run_scenario(scenario: impl AsyncFnOnce(&mut PostgresPairFixture) -> Result<()>) {
    run_scenario_on_version(PRODUCT_VERSION, scenario);
}

/// Like [`run_scenario`], with this version of the product.
pub fn run_scenario_on_version(
    product_version: u32,
    scenario: impl AsyncFnOnce(&mut PostgresPairFixture) -> Result<()>,
) {
    if !small_disk::can_mount() {
        return;
    }
    // Create the runtime on this thread, so that its worker threads inherit this thread's mounts.
    let runtime = tokio::runtime::Runtime::new().expect("create a Tokio runtime");
    runtime.block_on(async {
        let programs = packages::ensure(&packages::POSTGRESQL, |line| println!("{line}")).await;
        let programs = programs.unwrap_or_else(|error| panic!("{error:#}"));
        let mut pair =
            PostgresPairFixture::build(&programs, product_version).await.unwrap_or_else(|error| panic!("{error:#}"));
        let mut result = scenario(&mut pair).await;
        if result.is_ok() {
            result = pair.verify_all_writes().await;
        }
        if let Err(error) = result {
            eprintln!("{}", pair.diagnostics());
            panic!("{error:#}");
        }
    });
}

impl PostgresPairFixture {
    /// Builds a pair of PostgreSQL servers from these binaries, and installs Baton.
    pub async fn build(programs: &DatabaseBinaries, product_version: u32) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        // The postgres user needs access to the directory.
        let open = fs::Permissions::from_mode(0o755);
        let directory = tempfile::Builder::new().prefix("baton-pair-").permissions(open).tempdir()?;
        let [one, other] = HOSTS.map(|host| directory.path().join(host));
        fs::create_dir(&one)?;
        fs::create_dir(&other)?;
        let disks = [SizeLimitedTmpfs::over(&one, DISK_SIZE_MIB), SizeLimitedTmpfs::over(&other, DISK_SIZE_MIB)];
        let mut world = PostgresTestServers::build(directory.path(), programs).await?;
        world.product_version = product_version;
        let print_line = |line: &str| println!("{line}");
        let lab = PostgresServersWithBaton::take_over(world, directory.path(), BatonBinaries::locate()?, print_line)?;
        let seed = seed::seed();
        println!("BATON_SEED={seed}");
        let rng = StdRng::seed_from_u64(seed);
        Ok(Self { lab, disks, _directory: directory, acknowledged: BTreeSet::new(), rng, retried: Cell::new(0) })
    }

    pub fn set_automatic_mode(&self, mode: &str) -> Result<()> {
        let overrides = format!("automatic: {{ mode: {mode} }}");
        self.lab.group_file.apply_overrides(&self.lab.cluster, &overrides)
    }

    /// Chooses the faults for `count` rounds: each fault once, then random ones.
    pub fn choose_faults<T: Copy, const N: usize>(&mut self, all: [T; N], count: usize) -> Vec<T> {
        let random_choices = std::iter::repeat_with(|| all[self.rng.random_range(0..N)]);
        all.into_iter().chain(random_choices).take(count).collect()
    }

    pub fn servers(&self) -> &[PostgresServer] {
        &self.lab.world.servers
    }

    /// Waits until the standby is streaming, starts the clients and begins the next round.
    pub async fn begin_round(&self) -> Result<(PrimaryChangeRound, PostgresWriteClients)> {
        let servers = self.servers();
        let old = usize::from(!servers[0].is_writable().await.unwrap_or(false));
        servers[old].wait_for_standbys(1).await?;
        let writer = PostgresWriteClients::start(servers, old).await?;
        tokio::time::sleep(WARM_UP).await;
        Ok((PrimaryChangeRound { old, new: 1 - old, begun: Instant::now() }, writer))
    }

    /// Runs `baton` with these arguments. Returns whether it succeeded, and the end of its output.
    pub fn run_cli(&self, args: &[&str]) -> Result<(bool, String)> {
        let output = self.lab.cluster.baton(args)?;
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let last = lines[lines.len().saturating_sub(OUTPUT_TAIL_LINES)..].join(" | ");
        Ok((output.status.success(), format!("baton {}: {}: {last}", args.join(" "), output.status)))
    }

    /// Returns the group's status, or an error if a run is still unfinished. If that run is halted, this function also
    /// retries it, or aborts it when no retries are left.
    fn idle_group(&self) -> Result<Value> {
        let group = command::group(&self.lab.cluster, NAME)?;
        let open = &group["open_run"];
        let Some(run) = open["id"].as_str() else {
            self.retried.set(0);
            return Ok(group);
        };
        let mut output = String::new();
        if open["phase"].as_str().is_some_and(|phase| phase.ends_with("halted")) {
            let retried = self.retried.replace(self.retried.get() + 1);
            let subcommand = if retried < RETRIES { "retry" } else { "abort" };
            output = self.run_cli(&[subcommand, run, "--reason", REASON])?.1;
        }
        bail!("{run} is {}: {} {output}", open["phase"], open["why"])
    }

    pub fn wait_until_idle(&self) -> Result<()> {
        poll_until(TIMEOUT, "end of the open run", || self.idle_group().map(drop))
    }

    /// Polls a server until the query returns true.
    pub async fn wait_for_sql(&self, server: usize, sql: &str) -> Result<()> {
        let client = self.servers()[server].client().await?;
        let end = Instant::now() + TIMEOUT;
        while !client.query_one(sql, &[]).await?.get::<_, bool>(0) {
            ensure!(Instant::now() < end, "timed out on {} waiting for: {sql}", HOSTS[server]);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Waits until `new` is primary and no run is in progress. Meanwhile keeps repeating the switchover or failover
    /// command given in `args`. Pass `None` to wait for an automatic failover.
    pub fn wait_for_primary(&self, new: usize, args: Option<&[&str]>) -> Result<()> {
        let is_there = || self.idle_group().map(|group| group["primary"] == MEMBERS[new]);
        poll_until(TIMEOUT, &format!("primary on {}", HOSTS[new]), || {
            if is_there()? {
                return Ok(());
            }
            let Some(args) = args else { bail!("no failover has begun") };
            let (_, output) = self.run_cli(args)?;
            ensure!(is_there()?, "{output}");
            Ok(())
        })
    }

    /// Repeats a command until it succeeds.
    pub fn run_until_success(&self, args: &[&str]) -> Result<()> {
        let args = [args, &["--yes", "--reason", REASON][..]].concat();
        poll_until(TIMEOUT, &format!("success of baton {}", args.join(" ")), || {
            self.idle_group()?;
            let (succeeded, output) = self.run_cli(&args)?;
            ensure!(succeeded, "{output}");
            Ok(())
        })
    }

    pub fn rejoin(&self, server: usize) -> Result<()> {
        // After a forced failover, the old primary may hold commits that pg_rewind discards, so accept the data loss.
        let (member, accepted) = (format!("member={}", MEMBERS[server]), format!("--accept-data-loss={NAME}"));
        self.run_until_success(&["run", NAME, "rejoin", "-i", &member, &accepted])
    }

    /// Turns synchronous replication on or off.
    pub fn set_synchronous(&self, on: bool) -> Result<()> {
        self.run_until_success(&["run", NAME, "synchronous", "-i", &format!("on={on}")])
    }

    /// Waits until `standby` streams from the other server. Runs `rejoin` if it does not reconnect automatically.
    pub async fn ensure_streaming(&self, standby: usize) -> Result<()> {
        let primary = &self.servers()[1 - standby];
        if primary.wait_for_standbys_within(STREAMING_TIMEOUT, 1).await.is_err() {
            self.rejoin(standby)?;
        }
        primary.wait_for_standbys(1).await
    }

    /// Ends a round and returns its downtime. Fails on split brain, or if the new primary lacks an acknowledged write.
    /// `accepted_losses` are the writes whose loss the operator accepted.
    pub async fn verify_round(
        &mut self,
        round: PrimaryChangeRound,
        writer: PostgresWriteClients,
        accepted_losses: &BTreeSet<i64>,
    ) -> Result<Duration> {
        let PrimaryChangeRound { old, new, begun } = round;
        writer.wait_for_ack(new, begun, TIMEOUT).await?;
        self.servers()[new].wait_for_standbys(1).await?;
        ensure!(!self.servers()[old].is_writable().await?, "split brain: {} still accepts writes", HOSTS[old]);
        let outage = writer.outage(old, new, begun)?;
        ensure!(
            outage.overlapping == 0,
            "split brain: the old primary accepted {} writes after the new one took over",
            outage.overlapping
        );
        let taken = [old, new].map(|server| writer.acknowledged_by(server));
        // Clients have stopped, so each acknowledged write is either present or lost.
        drop(writer);
        let first = taken.iter().flatten().min().copied().unwrap_or_default();
        self.acknowledged.extend(taken.iter().flatten().filter(|number| !accepted_losses.contains(*number)));
        self.verify_writes_from(new, first).await?;
        self.remove_old_data_directories()?;
        // Switch to a new WAL segment so that the disk does not fill up. Each promotion makes a copy of the current
        // segment, and the copies are kept until that segment is recycled. Without a switch that would not happen,
        // because the test clients write too little to fill a segment.
        self.servers()[new].run("SELECT pg_switch_wal()").await?;
        Ok(outage.duration)
    }

    /// Fails unless the server has every acknowledged write numbered `first` or higher.
    async fn verify_writes_from(&self, server: usize, first: i64) -> Result<()> {
        let client = self.servers()[server].client().await?;
        let rows = client.query("SELECT number FROM writes WHERE number >= $1", &[&first]).await?;
        let present: BTreeSet<i64> = rows.iter().map(|row| row.get(0)).collect();
        let lost: Vec<&i64> = self.acknowledged.range(first..).filter(|number| !present.contains(*number)).collect();
        ensure!(lost.is_empty(), "{} acknowledged writes are lost: {:?}", lost.len(), &lost[..lost.len().min(5)]);
        Ok(())
    }

    /// Checks at the end of a scenario that no later round has lost writes of an earlier one.
    async fn verify_all_writes(&self) -> Result<()> {
        // With zero rounds, the table was never created.
        if self.acknowledged.is_empty() {
            return Ok(());
        }
        let primary = usize::from(!self.servers()[0].is_writable().await?);
        self.verify_writes_from(primary, 0).await?;
        println!("all {} acknowledged writes are present", self.acknowledged.len());
        Ok(())
    }

    /// Removes the old data directories that a new base backup leaves behind, as an operator must.
    fn remove_old_data_directories(&self) -> Result<()> {
        for server in self.servers() {
            for entry in fs::read_dir(&server.home)?.flatten() {
                if entry.file_name().to_string_lossy().starts_with("data.") && entry.path().is_dir() {
                    fs::remove_dir_all(entry.path()).with_context(|| format!("remove {}", entry.path().display()))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the server logs, the group's status and its latest run, for a failed scenario.
    pub fn diagnostics(&self) -> String {
        let mut text = self.lab.world.log_tails();
        let newest = command::newest_run(&self.lab.cluster, NAME).ok().flatten().unwrap_or_default();
        for args in [["status", NAME], ["show", newest.as_str()]] {
            let output =
                self.lab.cluster.baton(&args).map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
            text += &format!("\n$ baton {}\n{}", args.join(" "), output.unwrap_or_default());
        }
        text
    }
}
