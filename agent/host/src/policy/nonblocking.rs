//! Policy checks that never block the caller's thread, so that they cannot delay heartbeats, lease renewals or the
//! supervisor. Paths are resolved on separate threads.
//!
//! If a path is on an unresponsive network share, it is checked as written, without resolving symlinks. The action that
//! uses the path reports the I/O error later.

use std::{path::PathBuf, sync::Arc, time::Duration};

use baton_model::outcome::Fault;

use super::{Policy, PolicyRequirement, is_ancestor, lists_program};
use crate::system::{
    blocking::{BlockingCallHandle, run_skipping_hung_paths},
    paths,
};

impl Policy {
    /// Checks the policy like [`Policy::check`], without blocking the caller's thread. Waits at most once, for up to
    /// the timeout, for each unresponsive network share.
    pub async fn check_with_timeout(
        self: &Arc<Self>,
        needs: Vec<PolicyRequirement>,
        timeout: Duration,
    ) -> Result<(), Fault> {
        // Check on the current thread if no path needs resolving. This lets the supervisor stop a service even when no
        // more threads are available.
        if !needs.iter().any(|need| self.needs_disk_access(need)) {
            return self.check(&needs);
        }
        self.run_blocking(timeout, move |policy, call| policy.check_with_hook(&needs, &|location| call.enter(location)))
            .await
    }

    /// Checks a path like [`Policy::check_path`], on a separate thread and with a timeout.
    pub async fn check_path_with_timeout(self: &Arc<Self>, path: &str, timeout: Duration) -> Result<PathBuf, Fault> {
        let path = path.to_owned();
        self.run_blocking(timeout, move |policy, call| {
            policy.check_path_with_hook(&path, &|location| call.enter(location))
        })
        .await
    }

    fn needs_disk_access(&self, need: &PolicyRequirement) -> bool {
        match need {
            PolicyRequirement::Path(_) => true,
            PolicyRequirement::Command(command) => {
                !self.lists_command(command) && !lists_program(&self.programs, command.program())
            }
            PolicyRequirement::Process(program) => {
                paths::has_directory(program) && !lists_program(&self.processes, program)
            }
            PolicyRequirement::Directory { directory, program } => !is_ancestor(directory, program),
            PolicyRequirement::SearchPath { variable, value, .. } => self.needs_directory_check(variable, value),
            PolicyRequirement::Service(_)
            | PolicyRequirement::Database { .. }
            | PolicyRequirement::InstanceDatabase { .. }
            | PolicyRequirement::WindowsAuthHost(_)
            | PolicyRequirement::User(_)
            | PolicyRequirement::Secret(_)
            | PolicyRequirement::Variable(_)
            | PolicyRequirement::WindowsVariable(_)
            | PolicyRequirement::Cmdlet(_)
            | PolicyRequirement::Url(_)
            | PolicyRequirement::VirtualIp(_)
            | PolicyRequirement::DnsName(_)
            | PolicyRequirement::Postgres(_) => false,
        }
    }

    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        timeout: Duration,
        check: impl Fn(&Policy, &BlockingCallHandle) -> Result<T, Fault> + Clone + Send + 'static,
    ) -> Result<T, Fault> {
        let policy = self.clone();
        run_skipping_hung_paths(timeout, move |call| check(&policy, call)).await?
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, path::Path, time::Instant};

    use super::*;
    use crate::system::blocking::{BlockingCallError, run_blocking_call};

    #[tokio::test]
    async fn policy_check_on_unresponsive_share_does_not_block() {
        const SHORT: Duration = Duration::from_millis(50);
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("real");
        let (share, pipe) = (root.join("share"), root.join("pipe"));
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).expect("a pipe");
        // Simulate an unresponsive network share with a FIFO: opening it hangs while its other end is not open.
        let (location, opened) = (share.clone(), pipe.clone());
        let hangs =
            run_blocking_call(SHORT, move |call| call.enter(&location).map(|()| File::open(opened).is_ok())).await;
        assert_eq!(hangs.map(drop), Err(BlockingCallError::Hung(share.clone())));

        let policy = format!("paths = ['{}/**']", share.display());
        let policy = Arc::new(Policy::parse(Path::new("policy"), &policy).expect("a policy"));
        let started = Instant::now();
        let path = share.join("logs/a.trn");
        let found = policy.check_path_with_timeout(path.to_str().expect("text"), SHORT).await;
        assert_eq!(found.expect("allowed"), path);
        let other = root.join("other");
        let refused = policy.check_path_with_timeout(other.to_str().expect("text"), Duration::from_secs(60)).await;
        assert_eq!(refused.expect_err("the path is outside the policy").code, "BTN-0402");
        assert!(started.elapsed() < Duration::from_secs(60), "the check waited for the hung share");
        drop(File::options().read(true).write(true).open(&pipe).expect("opened"));
    }
}
