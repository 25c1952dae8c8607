//! `file.digest`: a short digest of each file. If two hosts report the same digest, the files are equal.

use std::collections::BTreeMap;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_encoding::{join_truncated, to_hex};
use baton_model::{
    action::file::FileDigestParams,
    expression::{Expression, ExpressionScope},
    outcome::{DryRunObservation, Fault},
};
use glob::MatchOptions;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::worker::{FileOperationWorker, run_file_operation};

/// Maximum number of files per step.
const FILES_MAX: usize = 1_000;
/// The number of bytes of the SHA-256 that are shown, which is enough to compare files.
const BYTES_SHOWN: usize = 8;
/// Glob options under which `*` does not match a path separator. Path patterns in the host's policy behave the same
/// way.
const GLOB_OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// The `file.digest` action: its parameters and its parsed `expect` expression.
pub struct FileDigestAction {
    paths: Vec<String>,
    expect: Option<Expression>,
}

/// Maps the path of each existing file to its digest.
type FileDigestsByPath = BTreeMap<String, String>;

impl FileDigestAction {
    /// Creates the action. Fails if the `expect` expression cannot be parsed.
    pub fn new(parameters: &FileDigestParams) -> Result<Self, Fault> {
        let expect = parameters.expect.as_deref().map(Expression::parse).transpose();
        let expect = expect.map_err(|error| expect_error(&error.to_string()))?;
        Ok(Self { paths: parameters.paths.clone(), expect })
    }

    async fn compute_digests(&self, context: &ActionContext) -> Result<FileDigestsByPath, Fault> {
        let paths = self.paths.clone();
        run_file_operation(context, move |worker| digest_files(&paths, worker)).await
    }

    /// Describes how the file digests fail to satisfy the `expect` expression. Returns `None` if they satisfy it.
    fn mismatch(&self, files: &FileDigestsByPath) -> Result<Option<String>, Fault> {
        let Some(expect) = &self.expect else { return Ok(None) };
        let scope = ExpressionScope::from([("files".to_owned(), json!(files))]);
        let holds = expect.holds(&scope).map_err(|error| expect_error(&error.to_string()))?;
        Ok((!holds).then(|| format!("{}, which does not satisfy {expect}", format_digests(files))))
    }
}

fn expect_error(reason: &str) -> Fault {
    Fault::new(
        btn::INVALID_DIGEST_EXPECT,
        format!("invalid \"expect\" in file.digest: {reason}"),
        "Correct the step's \"expect\" expression.",
    )
}

fn format_digests(files: &FileDigestsByPath) -> String {
    const SHOWN: usize = 5;
    if files.is_empty() {
        return "no matching files".to_owned();
    }
    join_truncated(files.iter().map(|(path, digest)| format!("{path} {digest}")), SHOWN)
}

fn digest_files(paths: &[String], worker: &FileOperationWorker<'_>) -> Result<FileDigestsByPath, Fault> {
    let mut files = FileDigestsByPath::new();
    for path in paths {
        // Check the glob pattern itself against the path policy. Otherwise its matches could reveal file names in
        // protected directories.
        worker.allowed_path(path)?;
        let found = glob::glob_with(path, GLOB_OPTIONS).map_err(|error| {
            Fault::new(
                btn::INVALID_PARAMS,
                format!("{path:?} is not a valid glob pattern: {error}."),
                "Correct the path. The wildcards are *, ?, ** and [a-z].",
            )
        })?;
        for file in found {
            let file = file.map_err(|error| {
                Fault::new(
                    btn::FILE_UNREADABLE,
                    format!("cannot list files matching {path}: {error}."),
                    "Check that the agent's user can read the directory.",
                )
            })?;
            let name = file.display().to_string();
            // A matching file may be a symlink, so the policy must also allow its target.
            let real = worker.allowed_path(&name)?;
            if real.is_dir() {
                continue;
            }
            if files.len() >= FILES_MAX {
                let message = format!("{path} matches more than {FILES_MAX} files.");
                return Err(Fault::new(
                    btn::TOO_MANY_FILES,
                    message,
                    "Use a narrower pattern, or split it across several checks.",
                ));
            }
            if let Some(bytes) = &worker.read(&real)?.bytes {
                files.insert(name, to_hex(&Sha256::digest(bytes)[..BYTES_SHOWN]));
            }
        }
    }
    Ok(files)
}

#[async_trait]
impl HostAction for FileDigestAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let files = self.compute_digests(context).await?;
        Ok(match self.mismatch(&files)? {
            None => DryRunObservation::InPlace { note: format_digests(&files) },
            Some(mismatch) => DryRunObservation::Differs { change: mismatch },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let files = self.compute_digests(context).await?;
        if let Some(mismatch) = self.mismatch(&files)? {
            let remedy = "Find out why the files changed, or correct the step's \"expect\", then retry the step.";
            return Err(Fault::new(btn::DIGEST_MISMATCH, mismatch, remedy).into());
        }
        Ok(ActionSuccess::unchanged(format_digests(&files), json!({ "files": files })))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test_binder::action;
    use baton_action_kit::ActionTestFixture;

    #[tokio::test]
    async fn identical_files_have_same_digest() {
        let fixture = ActionTestFixture::new();
        let (first, second, _) =
            (fixture.file("a.conf", "one"), fixture.file("b.conf", "one"), fixture.file("c.conf", "two"));
        std::fs::create_dir(fixture.path("d.conf")).expect("create the directory");
        fixture.file("other", "one");
        let run_digest = |params| {
            let (digest, context) = (action("file.digest", params), fixture.context("1", Duration::from_secs(20)));
            async move { digest.act(&context).await }
        };
        let data =
            run_digest(json!({ "paths": [fixture.path("*.conf"), fixture.path("none")] })).await.expect("read").data;
        let files = data["files"].as_object().expect("files");
        assert_eq!(files.len(), 3, "directories and missing files are omitted: {data}");
        assert_eq!((&files[&first], files[&first].as_str().map(str::len)), (&files[&second], Some(16)));
        assert_eq!(files[&first], "7692c3ad3540bb80");

        let expected = format!("size(files) == 1 && files['{first}'] == '7692c3ad3540bb80'");
        assert!(run_digest(json!({ "paths": [first], "expect": expected })).await.is_ok());
        let mismatch = run_digest(json!({ "paths": [second], "expect": "size(files) == 2" }))
            .await
            .expect_err("only one file matches");
        assert!(matches!(&mismatch, ActionFailure::Failed(fault) if fault.code == "BTN-0582"), "{mismatch}");
    }
}
