//! A copy of a standby, as an administrator makes one for a test. It inherits the standby's `primary_conninfo`, so it
//! replicates from the same address and under the same name.

use std::path::PathBuf;

use anyhow::Result;
use baton_lab::{postgresql::PostgresServer, processes::TestProcessRegistry};

pub struct StandbyCopy {
    standby: PostgresServer,
    data: PathBuf,
}

impl StandbyCopy {
    pub fn take(standby: &PostgresServer, registry: &TestProcessRegistry) -> Result<Self> {
        let data = standby.home.join("copy");
        registry.add_data(&data)?;
        let source = format!("host={} port={} user=postgres", standby.address, standby.port);
        standby.postgres("pg_basebackup", &["-D", &data.to_string_lossy(), "-d", &source, "-c", "fast", "-N"])?;
        Ok(Self { standby: standby.clone(), data })
    }

    /// Starts the copy in the calling thread's network namespace. It listens only on a Unix socket.
    pub fn start(&self) -> Result<()> {
        let (data, log) = (self.data.to_string_lossy(), self.data.with_extension("log"));
        let options = "-p 1999 -c listen_addresses=";
        self.standby.postgres("pg_ctl", &["-D", &data, "-l", &log.to_string_lossy(), "-o", options, "start"]).map(drop)
    }

    /// Stops the copy and deletes it, so that another can be taken.
    pub fn remove(self) -> Result<()> {
        self.stop()?;
        Ok(std::fs::remove_dir_all(self.data)?)
    }

    pub fn stop(&self) -> Result<()> {
        self.standby.postgres("pg_ctl", &["-D", &self.data.to_string_lossy(), "stop"]).map(drop)
    }
}
