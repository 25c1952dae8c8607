//! The work of an application that makes recovery hard: long transactions with subtransactions, prepared transactions
//! and DDL.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, NoTls};

use super::{faults::APPLICATION_ROLE, fixture::HealingGroup};

pub const SERVER_SETTINGS: &str = "max_prepared_transactions = 2\n";
/// Each row has its own subtransaction, which overflows the snapshots that standbys need in order to open.
pub const BATCH_JOB: &str = "BEGIN; CREATE TABLE batch (n int); DO $$ BEGIN FOR n IN 1..100 LOOP
    BEGIN INSERT INTO batch VALUES (n); EXCEPTION WHEN unique_violation THEN NULL; END; END LOOP; END $$";
const PHASE: Duration = Duration::from_secs(2);
const JOB_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs jobs on whichever server accepts them. Returns the number that have finished.
pub fn start(group: &HealingGroup) -> Result<Arc<AtomicUsize>> {
    let role = APPLICATION_ROLE;
    group.sql(0, &format!("CREATE ROLE {role} LOGIN IN ROLE pg_checkpoint; CREATE SCHEMA AUTHORIZATION {role}"))?;

    let finished = Arc::<AtomicUsize>::default();
    for server in &group.servers {
        let mut config = Config::new();
        config.host(&server.address).port(server.port).user(role).dbname("postgres");
        // A session that a partition has orphaned must not hold its locks for ever.
        config.options("-c idle_in_transaction_session_timeout=10s -c lock_timeout=5s");
        let finished = finished.clone();
        group.runtime.spawn(async move {
            loop {
                // Standbys and faults make jobs fail.
                let has_finished = matches!(timeout(JOB_TIMEOUT, run_job(&config)).await, Ok(Ok(())));
                finished.fetch_add(has_finished.into(), Ordering::Relaxed);
                sleep(PHASE).await;
            }
        });
    }
    Ok(finished)
}

async fn run_job(config: &Config) -> Result<()> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);

    // On a standby this makes a restartpoint, which may lie within a job.
    client.batch_execute("CHECKPOINT").await?;
    if !client.query("SELECT FROM pg_prepared_xacts", &[]).await?.is_empty() {
        client.batch_execute("COMMIT PREPARED 'job'").await?;
    }
    client.batch_execute("DROP TABLE IF EXISTS batch").await?;

    for statement in [&format!("{BATCH_JOB}; CHECKPOINT"), "CREATE INDEX ON batch (n); PREPARE TRANSACTION 'job'"] {
        client.batch_execute(statement).await?;
        sleep(PHASE).await;
    }
    Ok(client.batch_execute("COMMIT PREPARED 'job'").await?)
}
