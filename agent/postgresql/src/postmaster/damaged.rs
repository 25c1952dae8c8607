//! Decides whether a server whose files are unreadable, for example after a disk failure, can still be running.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_agent_host::system::{
    blocking::{self, BlockingCallHandle},
    files::if_found,
    ownership,
    processes::{self, ProcessInfo, ProcessMatcher},
};
use baton_model::{
    action::{pg::PgServer, process::ProcessSelector},
    outcome::Fault,
};

use super::{
    LocalPgServer, LocalPgServerStatus, PgControlData, SERVER_PROGRAM_NAMES, installation::configured_directory,
    read_control_file,
};

/// Finds a running server whose inspection failed with `fault`, because `pg_control` or `PG_VERSION` is lost. The result
/// serves to log in and to send signals, and proves nothing about the server's WAL.
pub async fn find_running(
    server: &PgServer,
    fault: &Fault,
    io_timeout: Duration,
) -> Option<(LocalPgServer, LocalPgServerStatus)> {
    // Any other error may pass, and must not make a standby count as writable.
    fn read_control(data: &Path) -> std::io::Result<PgControlData> {
        Ok(if_found(read_control_file(data))?.unwrap_or(PgControlData::MISSING))
    }

    // A hung disk must not cost a second timeout.
    if fault.code != btn::PG_NO_PERMISSION && fault.code != btn::PG_SERVER_MISSING {
        return None;
    }
    let server = LocalPgServer::find_directory(server, io_timeout).await.ok()?;
    let status = server.read_snapshot(read_control, super::ProcessListing::All, io_timeout).await.ok()?;
    (!status.processes.is_empty()).then_some((server, status))
}

/// Succeeds if every PostgreSQL process of this host belongs to another server. Otherwise says why that is uncertain.
pub async fn check_not_running(server: &PgServer, io_timeout: Duration) -> Result<(), String> {
    let running = find_server_processes().await?;
    if running.is_empty() {
        return Ok(());
    }

    let server = server.clone();
    let check = move |call: &BlockingCallHandle| check_all_foreign(&server, &running, call);
    blocking::run_blocking_call(io_timeout, check).await.map_err(|error| Fault::from(error).message)?
}

async fn find_server_processes() -> Result<Vec<ProcessInfo>, String> {
    if ownership::effective_uid() != 0 {
        return Err("the agent cannot see all processes, because it does not run as root".to_owned());
    }

    let mut running = Vec::new();
    for program in SERVER_PROGRAM_NAMES {
        let selector = ProcessSelector { program: Some(program.to_owned()), ..ProcessSelector::default() };
        let matcher = ProcessMatcher::new(&selector).map_err(|error| error.to_string())?;
        let found = processes::find(&matcher).await.map_err(|error| error.to_string())?;
        if let Some(hung) = found.unreadable.first() {
            return Err(format!("{hung} is hung in the kernel"));
        }
        running.extend(found.matching.into_iter().chain(found.in_containers));
    }
    Ok(running)
}

fn check_all_foreign(server: &PgServer, running: &[ProcessInfo], call: &BlockingCallHandle) -> Result<(), String> {
    // After pg_upgrade or a move of the data directory, the group file may still have the old name of a running server.
    let misnamed = "another PostgreSQL server runs here: if it is this one, correct the group file";
    let data = configured_directory(server, call).map_err(|_| misnamed)?;
    call.enter(&data).map_err(|error| error.to_string())?;
    if matches!(server, PgServer::Installation(_)) && matches!(data.try_exists(), Ok(false)) {
        return Err(format!("{misnamed}, otherwise create the empty directory"));
    }

    // Sessions come and go, so a process that has exited since the scan does not count.
    let may_be_own = |process: &&ProcessInfo| {
        !belongs_to_other_server(process.pid, &data) && processes::read_process(process.pid).is_some()
    };
    running.iter().find(may_be_own).map_or(Ok(()), |process| Err(format!("{process} may belong to this server")))
}

/// Whether the process works in a data directory other than `data`, and that directory is still where its server
/// started. The latter rules out a server whose directory was renamed, deleted or unmounted while it ran.
fn belongs_to_other_server(pid: i32, data: &Path) -> bool {
    let working_directory = PathBuf::from(format!("/proc/{pid}/cwd"));
    let Ok(lock) = fs::read_to_string(working_directory.join("postmaster.pid")) else { return false };
    let Some(started_in) = lock.lines().nth(1) else { return false };

    let inode = |path: &Path| path.metadata().ok().map(|found| (ownership::device(&found), ownership::inode(&found)));
    let current = inode(&working_directory);
    let is_in_place = current.is_some() && current == inode(Path::new(&format!("/proc/{pid}/root{started_in}")));
    is_in_place && Path::new(started_in) != data && current != inode(data)
}

#[cfg(all(test, unix))]
mod tests {
    use std::process::{Command, Stdio};

    use baton_model::action::pg::PgInstallation;

    use super::*;

    #[tokio::test]
    async fn only_process_in_another_intact_directory_is_foreign() {
        let root = tempfile::tempdir().unwrap();
        let (used, empty) = (root.path().join("used"), root.path().join("empty"));
        fs::create_dir(&used).unwrap();
        fs::create_dir(&empty).unwrap();
        fs::write(used.join("postmaster.pid"), format!("1\n{}\n", used.display())).unwrap();
        let mut child = Command::new("cat").stdin(Stdio::piped()).current_dir(&used).spawn().unwrap();
        let process = processes::read_process(child.id().try_into().unwrap()).unwrap();
        let check = async |data: &Path| {
            let data = data.display().to_string();
            let server = PgServer::Installation(PgInstallation { data, service: "postgresql".to_owned() });
            let running = [process.clone()];
            let check = move |call: &BlockingCallHandle| check_all_foreign(&server, &running, call);
            blocking::run_blocking_call(Duration::from_secs(30), check).await.unwrap()
        };

        assert_eq!(check(&empty).await, Ok(()));
        assert!(check(&used).await.unwrap_err().contains("may belong to this server"));
        assert!(check(&root.path().join("missing")).await.unwrap_err().contains("correct the group file"));

        fs::rename(&used, root.path().join("renamed")).unwrap();
        fs::create_dir(&used).unwrap();
        assert!(check(&used).await.unwrap_err().contains("may belong to this server"));

        drop(child.stdin.take());
        child.wait().unwrap();
        assert_eq!(check(&used).await, Ok(()));
    }
}
