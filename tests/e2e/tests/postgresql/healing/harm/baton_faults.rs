//! Random faults of Baton's own processes, links and files. None touches the managed service.
//!
//! `BATON_SEED` chooses the faults. `BATON_HARM` selects some kinds, as in `FullDisk,PolicySlip`. Data Mover's harm test
//! uses this file too.

use std::{
    env, fs, iter,
    path::PathBuf,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{cluster::TestBatonCluster, group_file::LabGroupFile, processes::TestProcessRegistry};
use baton_platform::{
    ca::{CertificateAuthority, CertificateOptions},
    clock::{Clock as _, ManualClock, SystemClock},
};
use baton_system_tests::{
    seed,
    small_disk::{self, SizeLimitedTmpfs},
};
use baton_test_kit::{poll::poll_until, postgresql::run};
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_secs(90);
/// From an election to beyond the 15 seconds after which an unconfirmed primary stops.
const FAULT_SECONDS: [u64; 4] = [3, 6, 10, 20];
const DISK_MIB: u32 = 256;
/// A starved process runs for this long in each period.
const STARVED_SHARE: Duration = Duration::from_millis(50);
const STARVED_PERIOD: Duration = Duration::from_secs(1);

/// Pairs of a text and its replacement. An empty text stands for the start of the file.
type Slips = &'static [(&'static str, &'static str)];
const AGENT_SLIPS: Slips =
    &[("identity =", "identiy ="), ("policy.toml", "policy.tml"), ("/state\"", "/stat\""), ("/secrets\"", "/secret\"")];
const COORDINATOR_SLIPS: Slips =
    &[("listen =", "listen"), ("id = ", "id = 1"), ("", "cluster = \"typo\"\n"), ("name = \"c2\"", "name = \"c22\"")];
const POLICY_SLIPS: Slips = &[
    (" = [", " = "),
    ("", "# "),
    ("services =", "# services ="),
    ("secrets =", "# secrets ="),
    ("programs =", "# programs ="),
];

/// An installation that [`BatonFaults`] can harm.
pub trait HarmLab {
    /// Mistakes to merge into the group file.
    const GROUP_FILE_SLIPS: &[&str];
    const CAN_CUT_LINKS: bool = true;

    fn cluster(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry);
    fn group_file(&self) -> LabGroupFile;
    fn set_links(&mut self, process: &BatonProcess, is_up: bool) -> Result<()>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatonProcess {
    Agent(String),
    Coordinator(usize),
}

impl BatonProcess {
    fn agents(cluster: &TestBatonCluster) -> Vec<Self> {
        cluster.agents().into_iter().map(Self::Agent).collect()
    }

    fn coordinators(cluster: &TestBatonCluster) -> Vec<Self> {
        (0..cluster.coordinator_count()).map(Self::Coordinator).collect()
    }

    fn path(&self, cluster: &TestBatonCluster, of_agent: &str, of_coordinator: &str) -> PathBuf {
        match self {
            Self::Agent(host) => cluster.agent_directory(host).join(of_agent),
            Self::Coordinator(number) => cluster.coordinator_directory(*number).join(of_coordinator),
        }
    }

    fn signal(&self, cluster: &TestBatonCluster, signal: Signal) {
        match self {
            Self::Agent(host) => cluster.signal_agent(host, signal),
            Self::Coordinator(number) => cluster.signal_coordinator(*number, signal),
        };
    }

    fn has_exited(&self, cluster: &mut TestBatonCluster) -> bool {
        match self {
            Self::Agent(host) => cluster.agent_exit_status(host).is_some(),
            Self::Coordinator(number) => cluster.coordinator_exit_status(*number).is_some(),
        }
    }

    fn stop(&self, cluster: &mut TestBatonCluster, signal: Signal) -> Result<()> {
        self.signal(cluster, signal);
        poll_until(TIMEOUT, &format!("exit of {self:?}"), || self.has_exited(cluster).then_some(()).context("running"))
    }

    /// Starts the process unless it is running, as systemd would.
    fn start(&self, cluster: &mut TestBatonCluster, registry: &TestProcessRegistry) -> Result<()> {
        match self {
            _ if !self.has_exited(cluster) => Ok(()),
            Self::Agent(host) => cluster.start_agent(registry, host),
            Self::Coordinator(number) => cluster.start_coordinator(registry, *number),
        }
    }

    fn replace_certificate(&self, cluster: &TestBatonCluster, expires_in: Duration) -> Result<()> {
        // A certificate is valid for at least a minute, so it is backdated.
        let clock = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() - 60_000);
        let options = CertificateOptions { validity: expires_in + Duration::from_secs(60) };
        let authority = CertificateAuthority::open(&cluster.directory().join("ca"))?;

        let issued = match self {
            Self::Agent(host) => authority.issue_agent(&host.parse().expect("a name"), &options, &clock),
            Self::Coordinator(number) => {
                let name = format!("c{}", number + 1).parse().expect("a name");
                let address = cluster.coordinator_address(*number).ip().to_string();
                authority.issue_coordinator(&name, &[address], &options, &clock)
            }
        };
        issued?.replace(&self.path(cluster, "identity", "identity"))?;
        Ok(())
    }
}

/// The faults of a pair begin in this order, so that the second does not undo or prevent the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FaultKind {
    GroupFileSlip,
    PolicySlip,
    FullDisk,
    CutLinks,
    /// In `agent.toml` or `coordinator.toml`, followed by a restart.
    ConfigSlip,
    ExpiredCertificate,
    /// Restarted as by a package upgrade. The program stays the same: no earlier release can run the newest products.
    Upgraded,
    Stopped,
    Killed,
    Starved,
    Frozen,
}

impl FaultKind {
    const ALL: [Self; 11] = [
        Self::GroupFileSlip,
        Self::PolicySlip,
        Self::FullDisk,
        Self::CutLinks,
        Self::ConfigSlip,
        Self::ExpiredCertificate,
        Self::Upgraded,
        Self::Stopped,
        Self::Killed,
        Self::Starved,
        Self::Frozen,
    ];
}

/// Injects one round of faults at a time.
pub struct BatonFaults {
    rng: StdRng,
    kinds: Vec<FaultKind>,
    /// The kinds that lead the next rounds. Each has its turn before any repeats.
    upcoming: Vec<FaultKind>,
    disks: Vec<(BatonProcess, SizeLimitedTmpfs)>,
    active: Vec<(FaultKind, BatonProcess)>,
    /// The correct text of the files that have a slip.
    originals: Vec<(PathBuf, String)>,
}

impl BatonFaults {
    /// Moves the state of each process to a disk of its own. Tests with another `stream` get other faults.
    pub fn prepare<Lab: HarmLab>(lab: &mut Lab, stream: u64) -> Result<Self> {
        ensure!(small_disk::can_mount(), "cannot mount Baton's disks");
        let (cluster, registry) = lab.cluster();
        let mut disks = Vec::new();
        for process in [BatonProcess::agents(cluster), BatonProcess::coordinators(cluster)].concat() {
            let state = process.path(cluster, "state", "data");
            let moved = state.with_extension("moved");
            process.stop(cluster, Signal::KILL)?;
            fs::rename(&state, &moved)?;
            fs::create_dir(&state)?;
            let disk = SizeLimitedTmpfs::over(&state, DISK_MIB);
            run(Command::new("cp").arg("--archive").arg(moved.join(".")).arg(&state))?;
            process.start(cluster, registry)?;
            disks.push((process, disk));
        }

        let mut kinds = FaultKind::ALL.to_vec();
        if let Ok(names) = env::var("BATON_HARM") {
            kinds.retain(|kind| names.split(',').any(|name| name == format!("{kind:?}")));
            ensure!(kinds.len() == names.split(',').count(), "BATON_HARM: the faults are {:?}", FaultKind::ALL);
        }
        kinds.retain(|kind| *kind != FaultKind::CutLinks || Lab::CAN_CUT_LINKS);
        println!("BATON_SEED={}", seed::seed());
        let rng = StdRng::seed_from_u64(seed::seed() ^ (stream << 32));

        let faults = Self { rng, kinds, upcoming: Vec::new(), disks, active: Vec::new(), originals: Vec::new() };
        faults.start_all(lab)?;
        Ok(faults)
    }

    /// Starts one fault or two, and returns after a random time. They last until [`Self::end`].
    pub fn inject(&mut self, lab: &mut impl HarmLab, primary_host: &str) -> Result<()> {
        let seconds = self.pick(&FAULT_SECONDS);
        println!("for {seconds} s, with the primary on {primary_host}:");
        for kind in self.choose_kinds() {
            self.begin(lab, kind, primary_host)?;
        }

        let (cluster, _) = lab.cluster();
        let starved = || self.active.iter().filter(|(kind, _)| *kind == FaultKind::Starved);
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < deadline {
            for (signal, time) in [(Signal::CONT, STARVED_SHARE), (Signal::STOP, STARVED_PERIOD - STARVED_SHARE)] {
                starved().for_each(|(_, process)| process.signal(cluster, signal));
                thread::sleep(time);
            }
        }
        Ok(())
    }

    /// Removes the causes, and waits until Baton's processes are connected again. It starts no run.
    pub fn end(&mut self, lab: &mut impl HarmLab) -> Result<()> {
        let group_file = lab.group_file();
        let has_group_slip = self.originals.iter().any(|(path, _)| path == group_file.path());
        self.originals.drain(..).try_for_each(|(path, text)| fs::write(path, text))?;

        while let Some((kind, process)) = self.active.pop() {
            let (cluster, _) = lab.cluster();
            match kind {
                FaultKind::PolicySlip => process.signal(cluster, Signal::HUP),
                FaultKind::FullDisk => self.disk(&process).free(),
                FaultKind::CutLinks => lab.set_links(&process, true)?,
                FaultKind::ConfigSlip => process.stop(cluster, Signal::TERM)?,
                FaultKind::ExpiredCertificate => {
                    process.replace_certificate(cluster, CertificateOptions::default().validity / 2)?;
                    process.signal(cluster, Signal::HUP);
                }
                FaultKind::Starved | FaultKind::Frozen => process.signal(cluster, Signal::CONT),
                FaultKind::GroupFileSlip | FaultKind::Upgraded | FaultKind::Stopped | FaultKind::Killed => {}
            }
        }

        self.start_all(lab)?;
        if has_group_slip {
            poll_until(TIMEOUT, "the corrected group file", || group_file.apply(lab.cluster().0, "correct the slip"))?;
        }
        Ok(())
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).expect("there is a choice")
    }

    fn disk(&self, process: &BatonProcess) -> &SizeLimitedTmpfs {
        &self.disks.iter().find(|(owner, _)| owner == process).expect("each process has a disk").1
    }

    fn choose_kinds(&mut self) -> Vec<FaultKind> {
        if self.upcoming.is_empty() {
            self.upcoming.clone_from(&self.kinds);
            self.upcoming.shuffle(&mut self.rng);
        }
        let second = self.kinds.choose(&mut self.rng).copied().filter(|_| self.rng.random_ratio(2, 3));
        let mut kinds = Vec::from_iter(self.upcoming.pop().into_iter().chain(second));
        kinds.sort();
        kinds.dedup();
        kinds
    }

    /// Returns the primary's agent, some agents, or some coordinators.
    fn choose_processes(
        &mut self,
        cluster: &TestBatonCluster,
        kind: FaultKind,
        primary_host: &str,
    ) -> Vec<BatonProcess> {
        let mut processes = match self.rng.random_range(0..if kind == FaultKind::PolicySlip { 2 } else { 4 }) {
            0 => vec![BatonProcess::Agent(primary_host.to_owned())],
            1 => BatonProcess::agents(cluster),
            _ => BatonProcess::coordinators(cluster),
        };
        processes.shuffle(&mut self.rng);
        processes.truncate(self.rng.random_range(1..=processes.len()));
        processes
    }

    fn begin<Lab: HarmLab>(&mut self, lab: &mut Lab, kind: FaultKind, primary_host: &str) -> Result<()> {
        if kind == FaultKind::GroupFileSlip {
            let file = lab.group_file();
            let slip = self.pick(Lab::GROUP_FILE_SLIPS);
            self.originals.push((file.path().to_owned(), fs::read_to_string(file.path())?));
            file.merge(slip)?;
            println!("  {kind:?} {slip}; accepted: {}", file.apply(lab.cluster().0, "a slip").is_ok());
            return Ok(());
        }

        let processes = self.choose_processes(lab.cluster().0, kind, primary_host);
        println!("  {kind:?} {processes:?}");
        for process in &processes {
            let (cluster, registry) = lab.cluster();
            match kind {
                FaultKind::PolicySlip => {
                    self.edit(process.path(cluster, "policy.toml", ""), POLICY_SLIPS)?;
                    process.signal(cluster, Signal::HUP);
                }
                FaultKind::FullDisk => self.disk(process).fill(),
                FaultKind::CutLinks => lab.set_links(process, false)?,
                FaultKind::ConfigSlip => {
                    let slips = if matches!(process, BatonProcess::Agent(_)) { AGENT_SLIPS } else { COORDINATOR_SLIPS };
                    self.edit(process.path(cluster, "agent.toml", "coordinator.toml"), slips)?;
                    process.stop(cluster, Signal::TERM)?;
                    process.start(cluster, registry)?;
                }
                FaultKind::ExpiredCertificate => {
                    // After a reload, open connections would keep the old certificate.
                    process.stop(cluster, Signal::KILL)?;
                    process.replace_certificate(cluster, Duration::from_secs(2))?;
                    process.start(cluster, registry)?;
                }
                FaultKind::Upgraded => {
                    process.stop(cluster, Signal::TERM)?;
                    process.start(cluster, registry)?;
                }
                FaultKind::Stopped => process.stop(cluster, Signal::TERM)?,
                FaultKind::Killed => process.stop(cluster, Signal::KILL)?,
                FaultKind::Starved | FaultKind::Frozen => process.signal(cluster, Signal::STOP),
                FaultKind::GroupFileSlip => unreachable!("it hits no process"),
            }
        }
        self.active.extend(iter::repeat(kind).zip(processes));
        Ok(())
    }

    fn edit(&mut self, path: PathBuf, slips: Slips) -> Result<()> {
        let (from, to) = self.pick(slips);
        let text = fs::read_to_string(&path)?;
        ensure!(text.contains(from), "{} lacks {from:?}", path.display());
        println!("    {from:?} becomes {to:?}");
        fs::write(&path, text.replacen(from, to, 1))?;
        self.originals.push((path, text));
        Ok(())
    }

    fn start_all(&self, lab: &mut impl HarmLab) -> Result<()> {
        let (cluster, registry) = lab.cluster();
        let hosts = cluster.agents();
        poll_until(TIMEOUT, "recovery of Baton", || {
            self.disks.iter().try_for_each(|(process, _)| process.start(cluster, registry))?;
            cluster.wait_for_agents(&Vec::from_iter(hosts.iter().map(String::as_str)), Duration::ZERO)
        })
    }
}
