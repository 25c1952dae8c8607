//! Tests each PostgreSQL major version with real servers: one switchover, two failovers and two rejoins.
//!
//! `tests/long servers` downloads the PostgreSQL binaries. This test mounts them over `/usr/lib/postgresql`, where
//! agents look for binaries.

use std::{collections::BTreeSet, env, fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    packages::DatabaseBinaries,
    postgresql::{MEMBERS, NAME, PRODUCT_VERSION},
    story::command,
};
use baton_system_tests::small_disk::{self, BindMount};

use crate::{
    long::failovers::DIVERGENT_WRITES_SQL,
    pair::{PostgresPairFixture, PrimaryChangeRound},
};

const INSTALL_ROOT: &str = "/usr/lib/postgresql";
/// The oldest supported PostgreSQL major version. Older versions are refused.
const MIN_VERSION: u32 = 13;
const VERSIONS: [u32; 6] = [10, 12, MIN_VERSION, 15, 17, 18];
const COLUMNS: &str =
    "| version | switchover | synchronous replication | killed server | lost host | rejoin of a diverged primary |
| --- | --- | --- | --- | --- | --- |";
const UNSUPPORTED_VERSION_CODE: &str = "BTN-0830";
const REMEDY: &str = "pg_upgrade";

/// Runs the switchover, failovers and rejoins on the server pair. Each operation that succeeds adds an entry to
/// `cells`, this version's row in the results table.
async fn run_all_operations(pair: &mut PostgresPairFixture, cells: &mut Vec<String>) -> Result<()> {
    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, new, .. } = round;
    pair.wait_for_primary(new, Some(&["switchover", NAME, "--to", MEMBERS[new], "--yes", "--reason", "a test"]))?;
    pair.ensure_streaming(old).await?;
    pair.verify_round(round, writer, &BTreeSet::new()).await?;
    cells.push("yes".to_owned());

    pair.set_synchronous(true)?;
    cells.push("yes".to_owned());

    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, new, .. } = round;
    pair.servers()[old].kill()?;
    pair.wait_for_primary(new, Some(&["failover", NAME, "--yes", "--reason", "a test"]))?;
    pair.rejoin(old)?;
    pair.verify_round(round, writer, &BTreeSet::new()).await?;
    cells.push("yes".to_owned());

    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, new, .. } = round;
    pair.lab.crash(old)?;
    let accepted = format!("--accept-data-loss={NAME}");
    pair.wait_for_primary(new, Some(&["failover", NAME, "--yes", &accepted, "--reason", "a test"]))?;
    cells.push("yes".to_owned());

    let server = &pair.servers()[old];
    server.boot()?;
    server.run(DIVERGENT_WRITES_SQL).await?;
    server.run_init_script("stop")?;
    pair.lab.boot(old)?;
    pair.rejoin(old)?;
    // Expect no lost writes, because replication was synchronous. This holds even though the rejoin ran with
    // `--accept-data-loss`.
    pair.verify_round(round, writer, &BTreeSet::new()).await?;
    cells.push(rejoin_method(pair)?);
    Ok(())
}

/// Returns the method that the latest rejoin used, according to its task summary: no change, a rewind or a new base
/// backup.
fn rejoin_method(pair: &PostgresPairFixture) -> Result<String> {
    let run = command::newest_run(&pair.lab.cluster, NAME)?.context("there was a run")?;
    let view = pair.lab.cluster.json(&["show", &run])?;
    let steps = view["steps"].as_array().into_iter().flatten();
    let tasks = steps.flat_map(|step| step["tasks"].as_array().into_iter().flatten());
    let mut summaries = tasks.filter_map(|task| task["summary"].as_str());
    let methods = ["as it is", "after a rewind", "as a new copy"];
    let method = summaries.find_map(|summary| methods.into_iter().find(|method| summary.ends_with(method)));
    method.map(str::to_owned).with_context(|| format!("{run} does not report the rejoin method"))
}

/// Checks that a switchover plan is refused, with a remedy, because the version is too old.
fn check_version_refused(pair: &PostgresPairFixture) -> Result<()> {
    let output = pair.lab.cluster.baton(&["plan", NAME, "switchover"])?;
    let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    ensure!(text.contains(UNSUPPORTED_VERSION_CODE) && text.contains(REMEDY), "{}: {text}", output.status);
    Ok(())
}

/// Tests one PostgreSQL version and returns its row of the results table. On failure, returns the row together with the
/// error.
async fn test_version(version: u32) -> Result<String, (String, anyhow::Error)> {
    let programs = DatabaseBinaries {
        postgres: Path::new(INSTALL_ROOT).join(version.to_string()).join("bin"),
        slon: "/usr/bin/slon".into(),
        slonik: "/usr/bin/slonik".into(),
    };
    let mut cells = Vec::new();
    let built = PostgresPairFixture::build(&programs, PRODUCT_VERSION).await;
    let result = match built {
        Err(error) => Err(error.context("build a pair")),
        Ok(pair) if version < MIN_VERSION => {
            check_version_refused(&pair).map(|()| cells.push(format!("refused ({UNSUPPORTED_VERSION_CODE})")))
        }
        Ok(mut pair) => {
            let result = run_all_operations(&mut pair, &mut cells).await;
            result.with_context(|| pair.diagnostics())
        }
    };
    if result.is_err() {
        cells.push("no".to_owned());
    }
    // Pad the table row to the five result columns that follow the version.
    cells.resize(5, String::new());
    let row = format!("| {version} | {} |", cells.join(" | "));
    result.map_err(|error| (row.clone(), error)).map(|()| row)
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp starts");
    assert!(status.success(), "copy {}: {status}", from.display());
}

#[test]
#[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
fn postgresql_versions_match_documented_support() {
    if !small_disk::can_mount() {
        return;
    }
    let source = env::var_os("BATON_POSTGRESQL").expect("BATON_POSTGRESQL is missing: run \"tests/long servers\"");
    // The postgres user must also be able to run the downloaded binaries.
    let open = fs::Permissions::from_mode(0o755);
    let directory = tempfile::Builder::new().prefix("baton-servers-").permissions(open).tempdir().expect("a directory");
    let all = directory.path().join("postgresql");
    copy(&Path::new(&source).join(INSTALL_ROOT.trim_start_matches('/')), &all);
    copy(&Path::new(INSTALL_ROOT).join("15"), &all.join("15"));
    let _cover = BindMount::over(Path::new(INSTALL_ROOT), &all);
    let runtime = tokio::runtime::Runtime::new().expect("create a Tokio runtime");
    let (mut table, mut failures) = (COLUMNS.to_owned(), Vec::new());
    for version in VERSIONS {
        println!("PostgreSQL {version}");
        let row = runtime.block_on(test_version(version)).unwrap_or_else(|(row, error)| {
            failures.push(format!("PostgreSQL {version}: {error:#}"));
            row
        });
        table += &format!("\n{row}");
    }
    println!("{table}");
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
