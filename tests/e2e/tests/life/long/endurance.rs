//! A soak test: an hour of runs, leader changes and restarts. The processes' memory, file descriptor and disk usage
//! must not grow.
//!
//! `BATON_MINUTES=10` is quicker, but finds only larger leaks.

use std::{
    env, fs,
    path::Path,
    time::{Duration, Instant},
};

use baton_system_tests::{
    TestInstallation, eventually,
    fault_target::ProcessUnderTest,
    growth::TimeSeries,
    procedure::{HOSTS, define},
    search::files,
    world::TestInstallationOptions,
};

/// Snapshot often, so that the Raft log is compacted many times even in ten minutes.
const TIMINGS: &str = "[raft]\nsnapshot_every = 300\n\n[delivery]\nunreachable_after_ms = 5000\n";
/// A runbook that leaves four kilobytes of output on two hosts each time it runs.
const WORK: &str = "runbook: work
steps:
  - name: Say much
    on: [app, \"host:db1\"]
    exec.run: { argv: [/bin/sh, -c, \"printf '%04096d' 1\"], repeatable: true }
  - name: Note it
    on: host:db2
    exec.run: { argv: [/bin/sh, -c, 'echo noted >\"$0/note\"', \"${vars.files}\"], repeatable: true }
";
/// The number of process restarts during the test. The next two constants are the numbers of leader changes and of
/// resource measurements.
const RESTARTS: u32 = 36;
const LEADER_CHANGES: u32 = 60;
const READINGS: u32 = 300;
/// Processes that are never restarted, so their leaks accumulate. They are measured throughout.
const LONG_LIVED: [ProcessUnderTest<'static>; 2] = [ProcessUnderTest::Coordinator(0), ProcessUnderTest::Agent("db1")];
/// Processes that are restarted during the test. They are measured only just before each restart. After a restart their
/// caches fill up again, and more frequent measurements would make that look like a leak.
const RESTARTED: [ProcessUnderTest<'static>; 4] = [
    ProcessUnderTest::Coordinator(1),
    ProcessUnderTest::Agent("app1"),
    ProcessUnderTest::Coordinator(2),
    ProcessUnderTest::Agent("db2"),
];
/// Directories that are expected to grow, because their files are retained for days or forever.
const RETAINED_DIRS: [&str; 2] = ["audit", "backups"];

/// The resource usage of one process over time.
#[derive(Default)]
struct ResourceUsage {
    memory_kib: TimeSeries,
    descriptors: TimeSeries,
    disk_kib: TimeSeries,
}

impl ResourceUsage {
    fn record(&mut self, world: &TestInstallation, process: ProcessUnderTest<'_>, at: Duration) {
        let status =
            fs::read_to_string(format!("/proc/{}/status", process.process(world))).expect("the process is running");
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("its memory");
        let memory = memory.trim().trim_end_matches(" kB").parse().expect("a number");
        self.memory_kib.record(at, memory);
        self.descriptors.record(at, process.open_files(world) as u64);
        let dir = match process {
            ProcessUnderTest::Coordinator(number) => world.cluster.coordinator_directory(number).join("data"),
            ProcessUnderTest::Agent(host) => world.cluster.agent_directory(host).join("state"),
        };
        self.disk_kib.record(at, disk_usage(&dir) / 1024);
    }

    /// Returns a message for each resource whose usage grows.
    fn leaks(&self, process: ProcessUnderTest<'_>) -> Vec<String> {
        let all = [
            ("KiB of memory", &self.memory_kib, 2_048),
            ("descriptors", &self.descriptors, 3),
            ("KiB on disk", &self.disk_kib, 1_024),
        ];
        let results = all.map(|(unit, readings, slack)| {
            let message = format!("{process:?}: {} {unit}, growing by {:.0}", readings.last(), readings.growth());
            println!("{message}");
            (message, readings.is_flat(slack))
        });
        results.into_iter().filter(|(_, is_flat)| !is_flat).map(|(message, _)| message).collect()
    }
}

fn disk_usage(dir: &Path) -> u64 {
    let is_kept =
        |path: &Path| path.components().any(|part| RETAINED_DIRS.iter().any(|kept| part.as_os_str() == *kept));
    let counted = files(dir).into_iter().filter(|path| !path.strip_prefix(dir).is_ok_and(is_kept));
    // Skip files that have disappeared since the directory was listed. This can happen when a journal file is replaced.
    counted.filter_map(|path| path.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// Schedules an event a given number of times over the test's duration.
struct PeriodicSchedule {
    every: Duration,
    next: Duration,
}

impl PeriodicSchedule {
    fn times(times: u32, duration: Duration) -> Self {
        Self { every: duration / times, next: Duration::ZERO }
    }

    fn is_due(&mut self, at: Duration) -> bool {
        let is_now = at >= self.next;
        if is_now {
            self.next = at + self.every;
        }
        is_now
    }
}

#[test]
fn soak_test_leaks_no_memory_disk_or_file_descriptors() {
    let minutes: u64 = env::var("BATON_MINUTES").map_or(10, |text| text.parse().expect("a number of minutes"));
    let duration = Duration::from_secs(60 * minutes);
    let mut world = TestInstallation::with(
        &HOSTS,
        &TestInstallationOptions { timings: Some(TIMINGS.to_owned()), ..TestInstallationOptions::default() },
    );
    define(&world, &[("work", WORK)]);
    let mut long_lived = LONG_LIVED.map(|process| (process, ResourceUsage::default()));
    let mut restarted = RESTARTED.map(|process| (process, ResourceUsage::default()));
    let mut restarts = PeriodicSchedule::times(RESTARTS, duration);
    let mut changes = PeriodicSchedule::times(LEADER_CHANGES, duration);
    let mut readings = PeriodicSchedule::times(READINGS, duration);
    let (started, mut runs) = (Instant::now(), 0);
    let mut next = (0..RESTARTED.len()).cycle();
    while started.elapsed() < duration {
        if restarts.is_due(started.elapsed()) {
            let (process, usage) = &mut restarted[next.next().expect("the cycle never ends")];
            usage.record(&world, *process, started.elapsed());
            process.kill(&mut world);
            process.start(&mut world);
            world.wait_for_agents(&HOSTS);
        }
        if changes.is_due(started.elapsed()) {
            eventually("leadership is transferred", || {
                let results = world.baton(&["cluster", "transfer"]);
                if results.code == 0 { Ok(()) } else { Err(results.stderr) }
            });
        }
        let run = world.start_run(&["run", "shop", "work"]);
        world.wait_for_end(&run, "succeeded");
        runs += 1;
        if readings.is_due(started.elapsed()) {
            for (process, usage) in &mut long_lived {
                usage.record(&world, *process, started.elapsed());
            }
        }
    }
    println!("{runs} runs in {minutes} minutes");
    let faults: Vec<String> =
        long_lived.iter().chain(&restarted).flat_map(|(process, usage)| usage.leaks(*process)).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
