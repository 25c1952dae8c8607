//! Tests that a coordinator whose disk blocks all writes raises an alert.

use std::{fs::File, path::PathBuf, process::Command};

use baton_system_tests::{TestInstallation, eventually, procedure::define, small_disk::can_mount};

use crate::clocks::make_leader;

/// A file system on a loop device. Dropping it thaws and unmounts it.
struct FreezableDisk(PathBuf);

impl FreezableDisk {
    /// Mounts a copy of the directory over it. No process may have its files open.
    fn over(directory: PathBuf) -> Self {
        let image = directory.with_extension("ext4");
        File::create(&image).and_then(|file| file.set_len(128 << 20)).expect("an image file");
        run(Command::new("mkfs.ext4").args(["-q", "-d"]).arg(&directory).arg(&image));
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&directory));
        let disk = Self(directory);
        run(Command::new("chmod").arg("700").arg(&disk.0));
        disk
    }

    fn fsfreeze(&self, option: &str) -> Command {
        let mut command = Command::new("fsfreeze");
        command.arg(option).arg(&self.0);
        command
    }
}

impl Drop for FreezableDisk {
    fn drop(&mut self) {
        // The exit status is not checked, because the disk may not be frozen.
        self.fsfreeze("--unfreeze").output().expect("fsfreeze runs");
        run(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

#[test]
fn stalled_disk_of_leader_or_follower_raises_alert() {
    if !can_mount() {
        return;
    }
    let mut world = TestInstallation::start(&[]);
    world.cluster.kill_coordinator(2);
    let disk = FreezableDisk::over(world.cluster.coordinator_directory(2).join("data"));
    world.cluster.start_coordinator(&world.registry, 2).expect("started");
    let wait_for_alert = |is_expected: bool| {
        eventually("the alert follows the disk", || {
            let alerts = world.json(&["status"])["matters"].to_string();
            if alerts.contains("the disk of coordinator c3 has stalled") == is_expected { Ok(()) } else { Err(alerts) }
        });
    };
    for leader in [2, 0] {
        make_leader(&world, leader);
        run(&mut disk.fsfreeze("--freeze"));
        define(
            &world,
            &[("move", &format!("runbook: move\ndescription: '{leader}'\nsteps:\n  - role.transfer: {{}}\n"))],
        );
        wait_for_alert(true);
        let members = world.baton(&["cluster", "members"]).stdout;
        assert!(members.lines().any(|line| line.starts_with("c3") && line.contains("disk stalled")), "{members}");
        run(&mut disk.fsfreeze("--unfreeze"));
        wait_for_alert(false);
    }
}
