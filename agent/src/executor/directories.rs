//! Run and task directories on this host.
//!
//! This is the only place where names from messages become paths. Names are encoded first to prevent path traversal out
//! of the run's directory.

use std::{
    borrow::Cow,
    fs, io,
    path::{Path, PathBuf},
};

use baton_model::ids::{GroupName, RunId, TaskId};
use baton_platform::private_files;

use crate::{
    action::context::is_valid_file_name,
    ledger::JournalContents,
    system::{paths::directory_name, scratch::ScratchDirectory},
};

/// Number of recent runs per group whose files are always retained, because they may contain backups.
pub const RETAINED_RUNS: u64 = 20;
/// Maximum number of runs per group whose files are kept. The newest [`RETAINED_RUNS`] are always kept. Older runs are
/// kept only while their files total at most [`OLDER_BYTES_MAX`].
///
/// The coordinators' run history can list this many runs, but only this host has their full output.
pub const RETAINED_OLDER_RUNS: u64 = 60;
const OLDER_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Files that list rows lost in a failover are kept for this many runs, because the coordinators refer operators to
/// them long afterwards.
pub const RETAINED_RUNS_WITH_LOST_ROWS: u64 = 500;
/// File name prefix of the lists written by `slony.lost_rows`.
const LOST_ROWS_PREFIX: &str = "lost-rows-";
/// Marks the directory of a repair.
const REPAIR_FILE: &str = "repair";

#[derive(Debug, Clone)]
pub struct RunDirectories {
    root: PathBuf,
    /// The function that escapes directory names. It is a field so that tests can replace it, because
    /// [`directory_name`] does nothing on Linux.
    directory_name: fn(&str) -> Cow<'_, str>,
}

impl RunDirectories {
    pub fn new(state_directory: PathBuf) -> Self {
        Self { root: state_directory.join("runs"), directory_name }
    }
    pub fn group_directory(&self, group: &GroupName) -> PathBuf {
        self.root.join(&*(self.directory_name)(group.as_str()))
    }
    /// Returns the run's directory, `STATE/runs/GROUP/NUMBER`.
    pub fn run_directory(&self, run: &RunId) -> PathBuf {
        self.group_directory(&run.group).join(run.number.to_string())
    }
    /// `STATE/runs/GROUP/NUMBER/tasks/STEP@ATTEMPT`. Characters in the step name other than letters, digits and hyphens
    /// are hex-encoded.
    pub fn task_directory(&self, task: &TaskId) -> PathBuf {
        let mut name = String::new();
        for byte in task.step.0.bytes() {
            match byte {
                b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' => name.push(byte as char),
                other => name.push_str(&format!("_{other:02x}")),
            }
        }
        // File names are limited to 255 bytes. Truncate a long name and append a digest to keep it unique.
        if name.len() > 150 {
            let digest = baton_model::digest::Digest::of(&task.step).to_string();
            name.truncate(100);
            name.push_str(&digest);
        }
        self.run_directory(&task.run).join("tasks").join(format!("{}@{}", (self.directory_name)(&name), task.attempt))
    }
    /// Creates the task's directory, which only the agent can read.
    pub fn create(&self, task: &TaskId) -> io::Result<PathBuf> {
        let directory = self.task_directory(task);
        private_files::create_dir_all(&directory)?;
        Ok(directory)
    }
    pub fn mark_as_repair(&self, run: &RunId) {
        let directory = self.run_directory(run);
        if let Err(error) =
            private_files::create_dir_all(&directory).and_then(|()| fs::write(directory.join(REPAIR_FILE), ""))
        {
            tracing::warn!(%error, %run, "cannot mark the files of a repair");
        }
    }
    /// Deletes the copies that an earlier agent process has left, in the background. Call this before any task starts.
    pub fn remove_leftover_copies(&self) {
        let groups = fs::read_dir(&self.root).into_iter().flatten().flatten();
        for leftover in groups.flat_map(|group| ScratchDirectory::list_leftovers(&group.path())) {
            tokio::task::spawn_blocking(move || {
                if let Err(error) = leftover.remove() {
                    tracing::warn!(%error, "the copy of an interrupted rehearsal remains");
                }
            });
        }
    }

    /// Removes the files of old runs. This reads many directories, so it is called once for each new run.
    pub fn prune(&self, ledger: &JournalContents) {
        for (group, floor) in &ledger.floors {
            let Ok(runs) = fs::read_dir(self.group_directory(group)) else { continue };
            let numbered = |run: fs::DirEntry| {
                let number: u64 = run.file_name().to_str()?.parse().ok()?;
                Some((number, run.path()))
            };
            let mut runs: Vec<(u64, PathBuf)> = runs.flatten().filter_map(numbered).collect();
            runs.sort_unstable();

            // The number of runs and the bytes that are kept so far, separately for repairs, which can be frequent.
            let mut kept: [(u64, u64); 2] = Default::default();
            // Visit the newest runs first, so that the oldest runs are the ones deleted when the disk budget runs out.
            for (number, path) in runs.into_iter().rev().filter(|(number, _)| number < floor) {
                let (count, used) = &mut kept[usize::from(path.join(REPAIR_FILE).exists())];
                *count += 1;
                let is_within = |retained: u64| *count <= retained;
                let is_open =
                    || ledger.unacknowledged().any(|(task, _)| task.run.group == *group && task.run.number == number);
                if is_within(RETAINED_RUNS) || is_open() {
                    continue;
                }
                if is_within(RETAINED_OLDER_RUNS) {
                    let bytes = directory_size(&path);
                    if *used + bytes <= OLDER_BYTES_MAX {
                        *used += bytes;
                        continue;
                    }
                }
                if number + RETAINED_RUNS_WITH_LOST_ROWS >= *floor && has_lost_rows(&path) {
                    continue;
                }
                if let Err(error) = fs::remove_dir_all(&path) {
                    tracing::warn!(%error, path = %path.display(), "cannot remove an old run's files");
                }
            }
        }
    }
}

/// Total size in bytes of the files under a directory, ignoring unreadable ones.
fn directory_size(directory: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(bytes).sum()
}

fn has_lost_rows(run: &Path) -> bool {
    let inside = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let is_list = |file: fs::DirEntry| file.file_name().to_str().is_some_and(|name| name.starts_with(LOST_ROWS_PREFIX));
    inside(&run.join("tasks")).any(|task| inside(&task.path()).any(is_list))
}

/// The path of a task's file. None if the name is not a plain file name.
pub fn task_file_path(directory: &Path, name: &str) -> Option<PathBuf> {
    is_valid_file_name(name).then(|| directory.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_model::ids::StepId;

    /// Creates a file of `bytes` bytes in a task directory of the given run.
    fn write(directories: &RunDirectories, run: &str, file: &str, bytes: u64) {
        let task = TaskId {
            run: run.parse().expect("a run"),
            step: StepId("1".into()),
            host: "h".parse().expect("a host"),
            attempt: 1,
        };
        let file = fs::File::create(directories.create(&task).expect("made").join(file)).expect("made");
        file.set_len(bytes).expect("create a sparse file");
    }

    /// Prunes as if run number `floor` had just begun, and returns whether each of `runs` still has files.
    fn retained_after_prune<const N: usize>(directories: &RunDirectories, floor: u64, runs: [&str; N]) -> [bool; N] {
        let newest = runs.last().and_then(|run| run.parse::<u64>().ok()).expect("a number");
        (newest + 1..floor).for_each(|number| write(directories, &format!("g-{number}"), "output.txt", 0));
        let floors = [("g".parse().expect("a group"), floor)].into();
        directories.prune(&JournalContents { floors, ..JournalContents::default() });
        runs.map(|run| directories.root.join("g").join(run).exists())
    }

    #[test]
    fn directories_of_runs_that_saved_lost_rows_are_kept_longer() {
        let state = tempfile::tempdir().expect("a directory");
        let directories = RunDirectories::new(state.path().to_owned());
        for (run, file) in [("g-1", "lost-rows-fdb.csv"), ("g-2", "output.txt"), ("g-70", "output.txt")] {
            write(&directories, run, file, 1);
        }
        assert_eq!(retained_after_prune(&directories, 130, ["1", "2", "70"]), [true, false, true]);
        assert_eq!(retained_after_prune(&directories, 600, ["1", "2", "70"]), [false, false, false]);
    }

    #[test]
    fn repairs_displace_only_other_repairs() {
        let state = tempfile::tempdir().expect("a directory");
        let directories = RunDirectories::new(state.path().to_owned());
        write(&directories, "g-1", "output.txt", 1);
        (2..200).for_each(|number| directories.mark_as_repair(&format!("g-{number}").parse().expect("a run")));
        assert_eq!(retained_after_prune(&directories, 200, ["1", "2", "199"]), [true, false, true]);
    }

    #[test]
    fn older_run_directories_are_kept_while_they_fit_disk_budget() {
        let state = tempfile::tempdir().expect("a directory");
        let directories = RunDirectories::new(state.path().to_owned());
        for (run, bytes) in [("g-1", 1), ("g-2", OLDER_BYTES_MAX), ("g-3", OLDER_BYTES_MAX), ("g-4", 0)] {
            write(&directories, run, "output.txt", bytes);
        }
        let runs = ["1", "2", "3", "4"];
        assert_eq!(
            retained_after_prune(&directories, 22, runs),
            [true; 4],
            "only run 1 counts against the disk budget"
        );
        assert_eq!(
            retained_after_prune(&directories, 30, runs),
            [false, false, true, true],
            "the newest runs get the disk budget"
        );
        assert_eq!(retained_after_prune(&directories, 64, runs), [false, false, false, true]);
    }

    /// Directory names must be escaped because Windows treats `POM` and `pom` as the same directory, and rejects
    /// reserved names such as `aux`.
    #[test]
    fn group_and_step_directory_names_are_escaped() {
        let own = RunDirectories::new("/state".into());
        let directories = RunDirectories { directory_name: |name| Cow::Owned(format!("{name}-apart")), ..own };
        let task = TaskId {
            run: "g-1".parse().expect("a run"),
            step: StepId("A".into()),
            host: "h".parse().expect("a host"),
            attempt: 2,
        };
        assert_eq!(directories.task_directory(&task), Path::new("/state/runs/g-apart/1/tasks/A-apart@2"));
    }

    #[test]
    fn task_directories_are_unique_and_inside_run_directory() {
        let directories = RunDirectories::new("/state".into());
        let of = |step: &str| {
            directories.task_directory(&TaskId {
                run: "g-1".parse().expect("a run"),
                step: StepId(step.into()),
                host: "h".parse().expect("a host"),
                attempt: 1,
            })
        };
        let long = "x".repeat(256);
        let steps = ["4/undo", "4_2fundo", "..", "../../x", "5[edb]", "5(edb)", long.as_str(), &long[1..]];
        let paths: std::collections::BTreeSet<PathBuf> = steps.iter().map(|step| of(step)).collect();
        assert_eq!(paths.len(), steps.len());
        for path in paths {
            assert_eq!(path.parent(), Some(Path::new("/state/runs/g/1/tasks")), "{path:?}");
        }
    }
}
