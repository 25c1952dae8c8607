//! Builds one copy of the source tree with all mutation patches applied.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};
use baton_test_kit::repository;

pub(super) struct MutatedTree {
    root: PathBuf,
    /// Cargo's target directory, which the copy shares with the repository.
    target: PathBuf,
}

impl MutatedTree {
    /// Creates the copy inside cargo's target directory. Only changed files are written, to keep rebuilds fast.
    pub(super) fn create(patches: &[PathBuf]) -> Result<Self> {
        let program = env::current_exe().context("find this program")?;
        let target = program.parent().and_then(Path::parent).context("find cargo's target directory")?.to_owned();
        let (staging, tree) = (target.join("mutations/staging"), target.join("mutations/tree"));
        if staging.exists() {
            fs::remove_dir_all(&staging).context("remove an older copy")?;
        }
        let files = copy(&staging)?;
        for patch in patches {
            // The copied source tree is not a git repository, so stop git from finding the enclosing one.
            run(Command::new("git")
                .args(["apply"])
                .arg(patch)
                .current_dir(&staging)
                .env("GIT_CEILING_DIRECTORIES", &target))
            .with_context(|| format!("patch {} no longer applies: regenerate it", patch.display()))?;
        }
        rename_version(&staging.join("Cargo.toml"))?;
        for file in &files {
            let (from, to) = (staging.join(file), tree.join(file));
            let text = fs::read(&from).with_context(|| format!("read {}", from.display()))?;
            if fs::read(&to).is_ok_and(|old| old == text) {
                continue;
            }
            fs::create_dir_all(to.parent().context("the file has no parent directory")?)
                .context("create a directory in the copy")?;
            fs::write(&to, text).with_context(|| format!("write {}", to.display()))?;
        }
        Ok(Self { root: tree, target })
    }

    pub(super) fn cargo(&self, subcommand: &str) -> Command {
        let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.args([subcommand, "--target-dir"]).arg(&self.target).current_dir(&self.root);
        command
    }

    /// Returns the path of the mutated binary.
    pub(super) fn build_simulation(&self) -> Result<PathBuf> {
        let options = ["--quiet", "--profile", "simulation", "--workspace", "--bin", "baton-simulation"];
        run(self.cargo("build").args(options)).context("build the mutated tree")?;

        // Copy the binary, because the next regular build overwrites it.
        let mutated = self.target.join("mutations/baton-simulation");
        fs::copy(self.target.join("simulation/baton-simulation"), &mutated).context("copy the mutated binary")?;
        Ok(mutated)
    }
}

/// Gives the mutated packages a different version number. Cargo identifies packages by workspace path and version, so
/// they would otherwise collide with the real packages in the shared target directory.
fn rename_version(manifest: &Path) -> Result<()> {
    let text = fs::read_to_string(manifest).with_context(|| format!("read {}", manifest.display()))?;
    let line = |version: &str| format!("\nversion = \"{version}\"\n");
    let (real, mutated) = (env!("CARGO_PKG_VERSION"), concat!(env!("CARGO_PKG_VERSION"), "-mutated"));
    if text.matches(&line(real)).count() != 1 {
        bail!("{} must contain version {real} exactly once", manifest.display());
    }
    fs::write(manifest, text.replace(&line(real), &line(mutated)))
        .with_context(|| format!("write {}", manifest.display()))
}

fn copy(to: &Path) -> Result<BTreeSet<PathBuf>> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "-co", "--exclude-standard"])
        .current_dir(repository::root())
        .output();
    let listed = listed.context("list the repository's files")?;
    if !listed.status.success() {
        bail!("list the repository's files: {}", String::from_utf8_lossy(&listed.stderr));
    }
    let names = listed.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let mut files = BTreeSet::new();
    for name in names {
        let file = PathBuf::from(String::from_utf8_lossy(name).into_owned());
        let from = repository::path(&file);
        // Skip uncommitted deletions and symlinks to directories. Cargo would add a copy of its configuration to the
        // original's, and rebuild every dependency for the doubled flags.
        if !from.is_file() || file.starts_with(".cargo") {
            continue;
        }
        let to = to.join(&file);
        fs::create_dir_all(to.parent().context("the file has no parent directory")?)
            .context("create a directory in the copy")?;
        fs::copy(&from, &to).with_context(|| format!("copy {}", from.display()))?;
        files.insert(file);
    }
    Ok(files)
}

pub(super) fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("start {:?}", command.get_program()))?;
    if !output.status.success() {
        bail!("{:?}: {}", command.get_program(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
