//! The harm test: faults of Baton's own parts never interrupt a group without a lease. A group with a lease serves again
//! without an operator. `BATON_MINUTES` sets the duration of the long tests.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use baton_lab::{cluster::TestBatonCluster, group_file::LabGroupFile, processes::TestProcessRegistry};

use self::baton_faults::{BatonFaults, BatonProcess, HarmLab};
use super::{
    closing::check_reopening,
    fixture::{HOSTS, HealingGroup, HealingOptions, with_group},
};

mod baton_faults;

impl HarmLab for HealingGroup {
    const GROUP_FILE_SLIPS: &[&str] = &[
        "primary: a2",
        "vars: { prot: 5432 }",
        "vars: { port: 5433 }",
        "vars: { bin_dir: /usr/lib/postgresql/51/bin }",
        "vars: { program: postgers }",
        "vars: { replicator: postgers }",
        "hosts: { pg1: { address: 10.77.0.111 } }",
        "hosts: { pg1: { vars: { local_server: { data: /nonexistent } } } }",
        "hosts: { pg1: { vars: { local_server: { service: postgers } } } }",
        "members: { a1: { hosts: { database: pg2 } }, a2: { hosts: { database: pg1 } } }",
    ];

    fn cluster(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.cluster, &self.registry)
    }

    fn group_file(&self) -> LabGroupFile {
        self.group_file.clone()
    }

    fn set_links(&mut self, process: &BatonProcess, is_up: bool) -> Result<()> {
        let host = match process {
            BatonProcess::Agent(name) => HOSTS.iter().position(|host| host == name).context("an unknown host")?,
            BatonProcess::Coordinator(number) => *number,
        };
        self.set_baton_links(host, is_up)
    }
}

fn check_no_harm(options: &HealingOptions, stream: u64, duration: Duration) {
    with_group(options, |group| {
        // The outer check covers the preparation, and the time between the rounds.
        group.expect_no_harm(|group| {
            let mut faults = BatonFaults::prepare(group, stream)?;
            let deadline = Instant::now() + duration;
            while Instant::now() < deadline {
                group.expect_no_harm(|group| {
                    faults.inject(group, HOSTS[0])?;
                    group.wait_for_writer().context("commits are blocked while the faults last")?;
                    faults.end(group)?;
                    group.wait_until_healthy().map(drop)
                })?;
            }
            Ok(())
        })
    });
}

fn without_automatic_failover() -> HealingOptions {
    HealingOptions { is_automatic: false, ..HealingOptions::default() }
}

#[test]
fn closed_primary_reopens_after_its_agent_is_killed() {
    with_group(&without_automatic_failover(), |group| {
        check_reopening(group, |group| group.cluster.kill_agent(HOSTS[0]))?;
        group.start_agent(0)?;
        group.wait_until_healthy().map(drop)
    });
}

mod long {
    use std::{fs, thread};

    use baton_test_kit::poll::poll_until;

    use super::*;
    use crate::healing::{
        availability::REACTION_TIME,
        fixture::{RECOVERY_TIMEOUT, minutes_or},
        unattended::RAISED_LIMITS,
    };

    const DEFAULT_MINUTES: f64 = 4.0;

    fn check_service_returns(options: &HealingOptions, stream: u64) {
        with_group(options, |group| {
            let mut faults = BatonFaults::prepare(group, stream)?;
            let deadline = Instant::now() + minutes_or(DEFAULT_MINUTES) / 4;
            let mut primary = group.wait_until_healthy()?;
            while Instant::now() < deadline {
                let started = Instant::now();
                faults.inject(group, HOSTS[primary])?;
                faults.end(group)?;
                primary = group.wait_until_healthy()?;
                println!("  write outage {:.2?}", group.clients.longest_outage(started));
            }
            Ok(())
        });
    }

    #[test]
    fn baton_faults_fail_no_write_with_automatic_failover() {
        check_no_harm(&HealingOptions::default(), 2, minutes_or(DEFAULT_MINUTES));
    }

    #[test]
    fn baton_faults_fail_no_write_without_automatic_failover() {
        check_no_harm(&without_automatic_failover(), 3, minutes_or(DEFAULT_MINUTES) / 2);
        check_no_harm(&HealingOptions::bare_pair(), 4, minutes_or(DEFAULT_MINUTES) / 2);
    }

    /// The random rounds need most of an hour to reach them all.
    #[test]
    fn no_slip_in_group_file_fails_a_write() {
        with_group(&HealingOptions::with_overrides("automatic: { grace: 3s }"), |group| {
            let correct = fs::read_to_string(group.group_file.path())?;
            HealingGroup::GROUP_FILE_SLIPS.iter().try_for_each(|slip| {
                println!("{slip}");
                group.expect_no_harm(|group| {
                    // A timeout is no refusal.
                    let answer = poll_until(RECOVERY_TIMEOUT, "an answer", || match group.reconfigure(slip) {
                        Err(error) if error.to_string().contains("BTN-0805") => Err(error),
                        answer => Ok(answer),
                    });
                    match answer? {
                        Ok(()) => thread::sleep(REACTION_TIME / 2),
                        Err(refusal) => println!("  {refusal}"),
                    }
                    group.wait_for_writer()?;

                    group.group_file.write(&correct)?;
                    group.group_file.apply(&group.cluster, "correct the slip")?;
                    group.wait_until_healthy().map(drop)
                })
            })
        });
    }

    #[test]
    fn group_with_lease_serves_again_with_automatic_failover() {
        check_service_returns(&HealingOptions::version_2(&format!("automatic: {{ {RAISED_LIMITS} }}")), 5);
    }

    #[test]
    fn group_with_lease_serves_again_without_automatic_failover() {
        check_service_returns(&HealingOptions { product_version: 2, ..HealingOptions::bare_pair() }, 6);
    }
}
