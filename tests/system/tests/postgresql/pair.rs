//! Two servers that Baton has taken over, each on its own disk, and the operator who looks after them.
//!
//! Only the clients' records decide whether a round went well, and not what Baton reports. The operator follows the
//! manual: he removes the cause, retries or aborts a run that has halted, and repeats a command that was refused.

use std::{
    cell::Cell,
    collections::BTreeSet,
    env, fs,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    cluster::{Binaries, until},
    packages::{self, Programs},
    postgresql::{HOSTS, Installation, MEMBERS, NAME, Server, World, Writer},
    story::command,
};
use baton_system_tests::{
    chance,
    small_disk::{self, SmallDisk},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

/// The time limit for every condition. A failover from a lost host takes ten seconds, and a copy of a server less.
const PATIENCE: Duration = Duration::from_secs(240);
const REASON: &str = "the long test";
/// The size of each server's disk. Data and log need a third of it, and a copy beside them as much.
const MEBIBYTES: u32 = 1_536;
/// How long clients write before anything happens.
const WARM_UP: Duration = Duration::from_millis(300);
/// A standby that does not follow within this time needs help.
const TO_FOLLOW: Duration = Duration::from_secs(5);
/// How often a halted run is retried before it is aborted.
const RETRIES: u32 = 3;
/// How many lines of a command's output a message contains.
const LINES: usize = 6;

/// The servers with Baton, and what the operator must remember.
pub struct Pair {
    // These are dropped in this order: first the processes, then their disks.
    pub lab: Installation,
    pub disks: [SmallDisk; 2],
    _directory: tempfile::TempDir,
    /// All acknowledged writes, except those whose loss was accepted.
    promised: BTreeSet<i64>,
    /// The source of random choices. `BATON_SEED` repeats them.
    pub chance: StdRng,
    /// How often the open run was retried.
    retried: Cell<u32>,
}

/// One round: the old primary, the new one, and when it began.
#[derive(Debug, Clone, Copy)]
pub struct Round {
    pub old: usize,
    pub new: usize,
    pub begun: Instant,
}

/// The number of rounds from this environment variable, or a few.
pub fn times(variable: &str) -> usize {
    env::var(variable).map_or(3, |text| text.parse().expect("a number"))
}

/// Runs a story with a pair, and prints the state of everything if it fails. Does nothing without root's rights.
pub fn tell(story: impl AsyncFnOnce(&mut Pair) -> Result<()>) {
    if !small_disk::can_mount() {
        return;
    }
    // This thread creates the runtime's threads, so they see the same mounts.
    let runtime = tokio::runtime::Runtime::new().expect("this machine has threads");
    runtime.block_on(async {
        let programs = packages::ensure(&packages::POSTGRESQL, |line| println!("{line}")).await;
        let programs = programs.unwrap_or_else(|error| panic!("{error:#}"));
        let mut pair = Pair::build(&programs).await.unwrap_or_else(|error| panic!("{error:#}"));
        let mut told = story(&mut pair).await;
        if told.is_ok() {
            told = pair.keeps_all_promises().await;
        }
        if let Err(error) = told {
            eprintln!("{}", pair.whereabouts());
            panic!("{error:#}");
        }
    });
}

impl Pair {
    /// Builds a pair of PostgreSQL servers from these programs, and installs Baton.
    pub async fn build(programs: &Programs) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        // The user postgres must be able to enter.
        let open = fs::Permissions::from_mode(0o755);
        let directory = tempfile::Builder::new().prefix("baton-pair-").permissions(open).tempdir()?;
        let [one, other] = HOSTS.map(|host| directory.path().join(host));
        fs::create_dir(&one)?;
        fs::create_dir(&other)?;
        let disks = [SmallDisk::over(&one, MEBIBYTES), SmallDisk::over(&other, MEBIBYTES)];
        let world = World::build(directory.path(), programs).await?;
        let say = |line: &str| println!("{line}");
        let lab = Installation::take_over(world, directory.path(), Binaries::beside_this()?, say)?;
        let seed = chance::seed();
        println!("BATON_SEED={seed}");
        let chance = StdRng::seed_from_u64(seed);
        Ok(Self { lab, disks, _directory: directory, promised: BTreeSet::new(), chance, retried: Cell::new(0) })
    }

    /// Chooses what happens in `count` rounds: first each thing once, then random ones.
    pub fn plan<T: Copy, const N: usize>(&mut self, all: [T; N], count: usize) -> Vec<T> {
        let by_chance = std::iter::repeat_with(|| all[self.chance.random_range(0..N)]);
        all.into_iter().chain(by_chance).take(count).collect()
    }

    pub fn servers(&self) -> &[Server] {
        &self.lab.world.servers
    }

    /// Waits until the standby follows, starts the clients, and begins the next round.
    pub async fn begin(&self) -> Result<(Round, Writer)> {
        let servers = self.servers();
        let old = usize::from(!servers[0].writes().await.unwrap_or(false));
        servers[old].is_followed_by(1).await?;
        let writer = Writer::start(servers, old).await?;
        tokio::time::sleep(WARM_UP).await;
        Ok((Round { old, new: 1 - old, begun: Instant::now() }, writer))
    }

    /// Runs `baton` with these words. Returns whether it succeeded, and the end of its output.
    pub fn say(&self, words: &[&str]) -> Result<(bool, String)> {
        let ended = self.lab.cluster.baton(words)?;
        let text = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let last = lines[lines.len().saturating_sub(LINES)..].join(" | ");
        Ok((ended.status.success(), format!("baton {}: {}: {last}", words.join(" "), ended.status)))
    }

    /// The group, if it has no open run. A halted run is retried, and aborted if that does not help.
    fn at_rest(&self) -> Result<Value> {
        let group = command::group(&self.lab.cluster, NAME)?;
        let open = &group["open_run"];
        let Some(run) = open["id"].as_str() else {
            self.retried.set(0);
            return Ok(group);
        };
        let mut said = String::new();
        if open["phase"].as_str().is_some_and(|phase| phase.ends_with("halted")) {
            let retried = self.retried.replace(self.retried.get() + 1);
            let word = if retried < RETRIES { "retry" } else { "abort" };
            said = self.say(&[word, run, "--reason", REASON])?.1;
        }
        bail!("{run} is {}: {} {said}", open["phase"], open["why"])
    }

    pub fn until_at_rest(&self) -> Result<()> {
        until(PATIENCE, "end of the open run", || self.at_rest().map(drop))
    }

    /// Asks a server until the answer is true.
    pub async fn until_true(&self, server: usize, question: &str) -> Result<()> {
        let client = self.servers()[server].client().await?;
        let end = Instant::now() + PATIENCE;
        while !client.query_one(question, &[]).await?.get::<_, bool>(0) {
            ensure!(Instant::now() < end, "{} never says yes to: {question}", HOSTS[server]);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Waits until `new` is primary and no run is open. `words` is the command that moves the role, if it does not move
    /// by itself.
    pub fn until_moved(&self, new: usize, words: Option<&[&str]>) -> Result<()> {
        let is_there = || self.at_rest().map(|group| group["primary"] == MEMBERS[new]);
        until(PATIENCE, &format!("primary on {}", HOSTS[new]), || {
            if is_there()? {
                return Ok(());
            }
            let Some(words) = words else { bail!("no failover has begun") };
            let (_, said) = self.say(words)?;
            ensure!(is_there()?, "{said}");
            Ok(())
        })
    }

    /// Repeats a command until it succeeds.
    pub fn carry_out(&self, words: &[&str]) -> Result<()> {
        let words = [words, &["--yes", "--reason", REASON][..]].concat();
        until(PATIENCE, &format!("success of baton {}", words.join(" ")), || {
            self.at_rest()?;
            let (went_well, said) = self.say(&words)?;
            ensure!(went_well, "{said}");
            Ok(())
        })
    }

    pub fn rejoin(&self, server: usize) -> Result<()> {
        // After `force`, the old primary may hold commits that a rewind discards.
        let (member, accepted) = (format!("member={}", MEMBERS[server]), format!("--accept-data-loss={NAME}"));
        self.carry_out(&["run", NAME, "rejoin", "-i", &member, &accepted])
    }

    /// Sets whether commits wait for the standby.
    pub fn synchronous(&self, on: bool) -> Result<()> {
        self.carry_out(&["run", NAME, "synchronous", "-i", &format!("on={on}")])
    }

    /// Waits until `standby` follows the other server. If it does not do so by itself, a runbook helps.
    pub async fn until_followed(&self, standby: usize) -> Result<()> {
        let primary = &self.servers()[1 - standby];
        if primary.is_followed_within(TO_FOLLOW, 1).await.is_err() {
            self.rejoin(standby)?;
        }
        primary.is_followed_by(1).await
    }

    /// Ends a round. Fails if the old primary accepted writes after the new one had begun to, or if the new one lacks
    /// an acknowledged write. Returns how long clients could write nowhere. `given_up` are the writes whose loss an
    /// operator has accepted.
    pub async fn judge(&mut self, round: Round, writer: Writer, given_up: &BTreeSet<i64>) -> Result<Duration> {
        let Round { old, new, begun } = round;
        writer.served_by(new, begun, PATIENCE).await?;
        self.servers()[new].is_followed_by(1).await?;
        ensure!(!self.servers()[old].writes().await?, "{} takes writes, too", HOSTS[old]);
        let outage = writer.outage(old, new, begun)?;
        ensure!(outage.overlapping == 0, "{} writes were taken by the old primary, too", outage.overlapping);
        let taken = [old, new].map(|server| writer.taken_by(server));
        // No client writes from here on, so acknowledged writes are either there or lost.
        drop(writer);
        let first = taken.iter().flatten().min().copied().unwrap_or_default();
        self.promised.extend(taken.iter().flatten().filter(|number| !given_up.contains(*number)));
        self.keeps_promises_from(new, first).await?;
        self.tidy_up()?;
        // Each promotion copies the present segment of the log, and all copies stay while that segment is kept. These clients
        // write too little to leave it before the disk is full.
        self.servers()[new].run("SELECT pg_switch_wal()").await?;
        Ok(outage.lasted)
    }

    /// Fails unless this server has all acknowledged writes from this number on.
    async fn keeps_promises_from(&self, server: usize, first: i64) -> Result<()> {
        let client = self.servers()[server].client().await?;
        let rows = client.query("SELECT number FROM writes WHERE number >= $1", &[&first]).await?;
        let there: BTreeSet<i64> = rows.iter().map(|row| row.get(0)).collect();
        let lost: Vec<&i64> = self.promised.range(first..).filter(|number| !there.contains(*number)).collect();
        ensure!(lost.is_empty(), "{} acknowledged writes are lost: {:?}", lost.len(), &lost[..lost.len().min(5)]);
        Ok(())
    }

    /// Checks at the end of a story that no later round has lost writes of an earlier one.
    async fn keeps_all_promises(&self) -> Result<()> {
        // With a number of 0 there was no round, and nobody has created the table.
        if self.promised.is_empty() {
            return Ok(());
        }
        let primary = usize::from(!self.servers()[0].writes().await?);
        self.keeps_promises_from(primary, 0).await?;
        println!("{} acknowledged writes, and all of them are there", self.promised.len());
        Ok(())
    }

    /// Removes the old data that a new copy leaves beside a server's directory, as an operator has to.
    fn tidy_up(&self) -> Result<()> {
        for server in self.servers() {
            for entry in fs::read_dir(&server.home)?.flatten() {
                if entry.file_name().to_string_lossy().starts_with("data.") && entry.path().is_dir() {
                    fs::remove_dir_all(entry.path()).with_context(|| format!("remove {}", entry.path().display()))?;
                }
            }
        }
        Ok(())
    }

    /// The servers' logs, the group's status and its newest run, for a story that has failed.
    pub fn whereabouts(&self) -> String {
        let mut text = self.lab.world.last_words();
        let newest = command::newest_run(&self.lab.cluster, NAME).ok().flatten().unwrap_or_default();
        for words in [["status", NAME], ["show", newest.as_str()]] {
            let said = self.lab.cluster.baton(&words).map(|said| String::from_utf8_lossy(&said.stdout).into_owned());
            text += &format!("\n$ baton {}\n{}", words.join(" "), said.unwrap_or_default());
        }
        text
    }
}
