//! Compatibility tests for the data of feature level 7: site moves, repairs, automatic rollback, skipped hosts, the
//! synchronous standby set and revocation IDs.

use std::{fs, process::Command};

use baton_system_tests::eventually;
use serde_json::json;
use tempfile::TempDir;

use crate::{
    comparison::ResponseComparisonMode,
    installation::RecordedInstallation,
    operations::wait_for,
    replay::{ResponseComparisonCallback, check_command},
};

/// Whether the recording includes the features that this module tests.
pub fn is_recorded(installation: &RecordedInstallation) -> bool {
    installation.root().join("groups/mill.yaml").exists()
}

/// The PostgreSQL servers of the groups `ledger` and `till`. They run only while a release is recorded.
pub struct LedgerServers(TempDir);

impl LedgerServers {
    /// Starts each group's primary for db1, and its standby for db2. Needs root.
    pub fn start() -> Self {
        let servers = Self(tempfile::tempdir().expect("a folder"));
        let owned = Command::new("chown").arg("postgres").arg(servers.0.path()).status();
        assert!(owned.expect("chown runs").success(), "recording a release needs root and PostgreSQL");
        servers.run(
            r#"mkdir copies
            start() { mkdir "$1.socket"; pg_ctl start -D "$PWD/$1" -l "$1.log" -o "-h $2 -k $PWD/$1.socket"; }
            pair() {
                initdb --auth=trust "$1db1"
                printf 'host %s all 127.0.0.0/8 trust\n' replication all >>"$1db1/pg_hba.conf"
                echo "port = $2" >>"$1db1/postgresql.conf"
                start "$1db1" 127.55.1.1
                pg_basebackup -R --checkpoint=fast -D "$1db2" -d "host=127.55.1.1 port=$2 application_name=db2"
                start "$1db2" 127.55.1.2
            }
            pair "" 5455
            pair till- 5456"#,
        );
        servers
    }

    /// The directory that holds the data directories.
    pub fn directory(&self) -> String {
        self.0.path().display().to_string()
    }

    fn run(&self, script: &str) {
        let script = format!("PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1):$PATH\n{script}");
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--", "sh", "-ec", &script]).current_dir(self.0.path());
        let output = command.output().expect("runuser runs");
        assert!(output.status.success() || std::thread::panicking(), "{script}: {output:?}");
    }
}

impl Drop for LedgerServers {
    fn drop(&mut self) {
        self.run("for data in *db1 *db2; do [ ! -e $data/postmaster.pid ] || pg_ctl stop -m immediate -D $data; done");
    }
}

/// Uses each feature once, so that the recording contains its data. Requires running coordinators and agents.
pub fn record(installation: &RecordedInstallation) {
    for group in ["mill", "bakery", "kiln", "barn", "ledger", "stock"] {
        installation.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "first definition"]);
    }

    let move_site = |from: &str, to: &str, run: &str| {
        let sites = ["switchover", "--from", from, "--to", to, "--only", "mill,bakery"];
        installation.succeed(&[&sites[..], &["--yes", "--detach", "-r", "power work"]].concat());
        wait_for(installation, &["show", run], "the mill waits", |run| run["steps"][0]["state"] == "waiting");
    };
    move_site("east", "west", "mill-1");
    installation.succeed(&["confirm", "mill-1"]);
    installation.succeed(&["watch", "site/east-1"]);
    move_site("west", "east", "mill-2");
    installation.succeed(&["pause", "site/west-2", "-r", "a call with the miller"]);

    repair_kiln(installation);

    installation.succeed(&["run", "barn", "label", "--yes", "-r", "the harvest"]);
    let rolled_back = installation.baton(&["switchover", "barn", "--yes", "-r", "the door jams"]);
    assert_eq!(rolled_back.code, 1, "{rolled_back:?}");

    installation.succeed(&["run", "ledger", "synchronous", "--yes", "-r", "no commit may be lost"]);
    let status = installation.succeed(&["status", "ledger"]).stdout;
    assert!(status.contains("any 1 of"), "{status}");

    installation.succeed(&["revoke", "operator/back", "-r", "a lost laptop"]);
    installation.succeed(&["ca", "operator", "back", "--role", "viewer", "--out", "operators/back", "--days", "36498"]);
}

/// Makes the standby of `kiln` fail, and waits until a repair has put it right.
fn repair_kiln(installation: &RecordedInstallation) {
    let cold = installation.file("db2", "cold");
    fs::write(&cold, "").expect("written");
    eventually("the burner is relit", || if cold.exists() { Err("it is cold".to_owned()) } else { Ok(()) });
}

/// Checks that the recorded data can be read. No agent is connected at this point.
pub fn check_stored(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in [
        "runs --sites",
        "show site/east-1",
        "show site/west-2",
        "show bakery-2",
        "show kiln-1",
        "show barn-1",
        "show barn-2",
        "show ledger-1",
        "status kiln",
        "status barn",
        "status ledger",
        "status stock",
        "files mill",
        "--identity operators/back runs kiln",
    ] {
        check_command(installation, ResponseComparisonMode::Value, line, observe);
    }
    for line in ["report site/east-1 --to site.html", "ca show operators/back", "explain BTN-0335", "schedule list"] {
        check_command(installation, ResponseComparisonMode::Type, line, observe);
    }
}

/// Checks that the paused site move finishes, and that repairs still start. All agents are connected at this point.
pub fn check_changes(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in ["resume site/west-2 -r agreed", "confirm mill-2", "watch site/west-2"] {
        check_command(installation, ResponseComparisonMode::Mutation, line, observe);
    }
    eventually("the bakery follows the mill", || match fs::read_to_string(installation.file("db1", "flour")) {
        Ok(mill) if mill == "db1\n" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    repair_kiln(installation);
    observe(ResponseComparisonMode::Value, "the plan for the skipped host".to_owned(), &|| {
        let plan = installation.document(&["plan", "barn", "catch-up"]);
        json!({ "exit": plan["exit"], "host": plan["stdout"]["plan"]["stages"][0]["steps"][0]["work"]["tasks"][0]["host"] })
    });
}
