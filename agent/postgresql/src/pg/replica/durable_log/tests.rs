//! Tests the note against a real standby.

use baton_model::database::CommitEvidence;

use super::*;
use crate::pg::test_support::RunningServer;

fn standby() -> RunningServer {
    let server = RunningServer::start();
    fs::write(server.directory.path.join("standby.signal"), "").expect("written");
    server.restart_with("");
    server
}

async fn sampled_ends(server: &RunningServer) -> Vec<DurableLogEnd> {
    CommitEvidence::of(&server.sample().await).durable_log.expect("a durable log").ends
}

async fn note_and_sample(server: &RunningServer) -> Vec<DurableLogEnd> {
    let location: PgServer = serde_json::from_value(server.location()).expect("a server");
    note_wal_end(&location, &server.fixture.sample_context(Duration::from_secs(30))).await.expect("a note");
    sampled_ends(server).await
}

#[tokio::test]
async fn restarted_standby_reports_its_earlier_end_unless_its_note_is_older() {
    let server = standby();
    let notes = server.directory.path.join(ENDS_FILE);
    assert_eq!((sampled_ends(&server).await, notes.exists()), (Vec::new(), false), "a sample changes nothing");
    let (first, snapshot) = (note_and_sample(&server).await, fs::read(&notes).expect("notes"));

    server.restart_with("");
    assert_eq!(note_and_sample(&server).await[1..], first);
    LAST_NOTED.lock().remove(&server.directory.path);
    assert_eq!(sampled_ends(&server).await, first, "a note that is no longer renewed proves nothing");

    fs::write(&notes, snapshot).expect("written");
    server.restart_with("");
    assert_eq!(note_and_sample(&server).await[1..], first);
}

#[tokio::test]
async fn note_does_not_vouch_for_wal_that_was_deleted() {
    let server = standby();
    let wal = server.directory.path.join("pg_wal");
    let (current, recycled) = (wal.join("000000010000000000000001"), wal.join("000000010000000000000009"));
    fs::copy(&current, &recycled).expect("copied");
    let first = note_and_sample(&server).await;

    server.restart_with("restore_command = 'cp -p pg_wal/%f %p'");
    assert_eq!(sampled_ends(&server).await, first, "the archive has only replaced a segment");

    fs::remove_file(&recycled).expect("deleted");
    server.restart_with("restore_command = 'cp -p pg_wal/%f %p'");
    assert_eq!(sampled_ends(&server).await, []);
}

#[tokio::test]
async fn note_that_cannot_be_written_is_a_warning() {
    let server = standby();
    fs::create_dir(server.directory.path.join(ENDS_FILE)).expect("created");

    assert_eq!(note_and_sample(&server).await, []);
    assert!(server.sample().await["warnings"].to_string().contains(ENDS_FILE));
}
