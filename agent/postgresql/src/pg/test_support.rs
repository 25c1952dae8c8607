//! A real server for the tests of this crate.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use baton_action_kit::ActionTestFixture;
use baton_agent_host::action::{ActionFailure, HostAction};
use baton_model::{
    action::{pg::PgServer, replica::ReplicaStatusParams},
    outcome::Fault,
};
use baton_test_kit::postgresql::PostgresDataDirectory;
use serde_json::{Value, json};

use super::{
    checks::forget_checks,
    server::{find_and_inspect, open_session},
};
use crate::{
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

pub(super) struct RunningServer {
    pub directory: PostgresDataDirectory,
    pub fixture: ActionTestFixture,
}

impl RunningServer {
    pub fn start() -> Self {
        let fixture = ActionTestFixture::new();
        let home = fixture.path("");
        fs::set_permissions(&home, fs::Permissions::from_mode(0o777)).expect("permissions");
        let directory = PostgresDataDirectory::below(&home).expect("PostgreSQL is installed");
        directory.initdb(&directory.user.role(), None, &[]).expect("a data directory");
        directory.configure("", 5432, &format!("unix_socket_directories = '{}'", home.display())).expect("settings");
        directory.start().expect("it starts");
        Self { directory, fixture }
    }

    pub fn location(&self) -> Value {
        json!({ "data": self.directory.path, "service": "unused" })
    }

    pub async fn connect(&self) -> (LocalPgServer, LocalPgServerStatus, PgSession) {
        let location: PgServer = serde_json::from_value(self.location()).expect("a server");
        let context = self.fixture.context("1", Duration::from_secs(120));
        let (server, status) = find_and_inspect(&location, &context).await.expect("a status");
        let session = open_session(&server, &status, &context).await.expect("a session");
        (server, status, session)
    }

    pub async fn sample(&self) -> Value {
        self.try_sample().await.expect("a sample")
    }

    /// Samples the server as an agent that has just started.
    pub async fn try_sample(&self) -> Result<Value, Fault> {
        forget_checks(&self.directory.path);
        let params: ReplicaStatusParams =
            serde_json::from_value(json!({ "server": self.location() })).expect("parameters");
        match params.act(&self.fixture.sample_context(Duration::from_secs(30))).await {
            Ok(success) => Ok(success.data),
            Err(ActionFailure::Failed(fault)) => Err(fault),
            Err(other) => panic!("{other:?}"),
        }
    }

    pub fn restart_with(&self, setting: &str) {
        self.directory.pg_ctl(&["stop", "-m", "fast"]).output().expect("it stops");
        fs::write(self.directory.path.join("postgresql.auto.conf"), format!("fsync = on\n{setting}\n"))
            .expect("written");
        self.directory.start().expect("it starts");
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.directory.pg_ctl(&["stop", "-m", "immediate"]).output().expect("it stops");
    }
}
