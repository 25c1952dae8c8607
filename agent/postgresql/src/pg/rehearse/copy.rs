//! Fills a rehearsal's directory, with `pg_basebackup` or the user's restore program.

use std::{fs, io, path::Path};

use baton_agent_host::{
    secrets::Secret,
    system::{
        files::directory_size,
        program::{OutputCaptureMode, ProgramError, ProgramSpec},
        sandbox::Sandbox,
    },
};
use baton_model::{outcome::Fault, rehearsal::RehearsalResult};

use super::{Rehearsal, failed};
use crate::pg::server::progress::{with_progress, without_progress};

impl Rehearsal<'_> {
    /// A program that runs in the sandbox as the server's user, and whose errors are in English.
    pub(super) fn program(&self, sandbox: &Sandbox, argv: Vec<String>, variables: &[(&str, &Path)]) -> ProgramSpec {
        let temporary = self.workspace.temporary();
        let shared = [("TMPDIR", temporary.as_path()), ("LC_MESSAGES", Path::new("C"))];
        let variable = |(name, value): &(&str, &Path)| ((*name).to_owned(), Secret::new(value.display().to_string()));
        ProgramSpec {
            argv,
            environment: shared.iter().chain(variables).map(variable).collect(),
            user: Some(self.source.server.owner.clone()),
            capture: OutputCaptureMode::Copy,
            sandbox: Some(sandbox.clone()),
            ..ProgramSpec::default()
        }
    }

    pub(super) async fn copy(&self, result: &mut RehearsalResult) -> Result<(), Fault> {
        let (workspace, context) = (self.workspace, self.context);
        context.progress(if result.is_restore { "restoring the backup" } else { "copying the standby" }, None);
        let argv = if result.is_restore { self.restore_arguments() } else { self.base_backup_arguments()? };
        let name = argv.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default().to_owned();
        let program = self.program(&workspace.sandbox, argv, &[("PGDATA", &workspace.data)]);
        let exit = with_progress(context, &workspace.root, program.run(context)).await.map_err(ProgramError::fault)?;
        if !exit.is_success() {
            let output = without_progress(if exit.stderr.is_empty() { &exit.stdout } else { &exit.stderr });
            let output = String::from_utf8_lossy(&output);
            let is_error = |line: &&str| line.to_lowercase().contains("error");
            let line = output.lines().find(is_error).or(output.lines().next_back()).unwrap_or_default();
            return Err(failed(format!("{name} ended with {}: {}", exit.format_status(), line.trim())));
        }
        let (root, data) = (workspace.root.clone(), workspace.data.clone());
        let inspect = move || check_self_contained(&root, &data).map(|()| directory_size(&root));
        let inspected = tokio::task::spawn_blocking(inspect).await.map_err(failed)?;
        result.bytes = inspected.map_err(|error| failed(format!("{name} made an unusable copy: {error}")))?;
        Ok(())
    }

    fn restore_arguments(&self) -> Vec<String> {
        let [data, tablespaces] =
            [&self.workspace.data, &self.workspace.tablespaces].map(|path| path.to_string_lossy());
        let replace = |argument: &String| argument.replace("{data}", &data).replace("{tablespaces}", &tablespaces);
        self.params.restore.iter().map(replace).collect()
    }

    fn base_backup_arguments(&self) -> Result<Vec<String>, Fault> {
        let (source, workspace) = (self.source, self.workspace);
        let mut argv = vec![source.server.program("pg_basebackup")?, format!("--pgdata={}", workspace.data.display())];
        argv.extend(source.connection_arguments());
        // The copy need not survive a crash.
        argv.extend(["--checkpoint=fast", "--no-sync", "--no-manifest", "--no-slot", "--progress"].map(str::to_owned));
        argv.extend(self.params.max_rate.map(|rate| format!("--max-rate={}k", rate.0 / 1024)));
        let escape = |path: &Path| path.to_string_lossy().replace('=', "\\=");
        for (number, old) in source.server.tablespaces().iter().enumerate() {
            let new = workspace.tablespaces.join(number.to_string());
            argv.push(format!("--tablespace-mapping={}={}", escape(old), escape(&new)));
        }
        Ok(argv)
    }
}

/// Checks that the copy has all its files inside `root`. Otherwise its server would read those of production.
fn check_self_contained(root: &Path, data: &Path) -> io::Result<()> {
    if fs::metadata(data.join("tablespace_map")).is_ok_and(|map| map.len() > 0) {
        return Err(io::Error::other("its tablespace_map names the original tablespaces"));
    }
    let tablespaces = fs::read_dir(data.join("pg_tblspc")).into_iter().flatten().flatten().map(|link| link.path());
    for path in ["global/pg_control", "base", "pg_wal"].map(|name| data.join(name)).into_iter().chain(tablespaces) {
        let name = path.strip_prefix(data).unwrap_or(&path).display();
        let real = path.canonicalize().map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        if !real.starts_with(root) {
            return Err(io::Error::other(format!("{name} leads to {}, outside the copy", real.display())));
        }
    }
    Ok(())
}
