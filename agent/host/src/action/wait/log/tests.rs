//! Tests `wait.log` on files. `agent/tests/agent/virtual_host/nginx.rs` tests it on the journal.

use std::{fs, io::Write as _, time::Duration};

use serde_json::{Value, json};

use crate::test_support::ActionTestFixture;
use crate::{action::ActionFailure, test_binder::action};

const TIMEOUT: Duration = Duration::from_secs(20);

struct LogFixture(ActionTestFixture);

impl LogFixture {
    /// Creates a log that already has the line that the tests wait for.
    fn new() -> Self {
        let log = Self(ActionTestFixture::new());
        log.append("app.log", "started yesterday\n");
        log
    }

    fn append(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let mut file = fs::File::options().create(true).append(true).open(self.0.path(name)).unwrap();
        file.write_all(bytes.as_ref()).unwrap();
    }

    fn rename_to(&self, name: &str) {
        fs::rename(self.0.path("app.log"), self.0.path(name)).unwrap();
    }

    async fn run(&self, mut params: Value, timeout: Duration) -> Result<Value, String> {
        params["path"] = json!(self.0.path("app.log"));
        match action("wait.log", params).act(&self.0.context("1", timeout)).await {
            Ok(success) => Ok(success.data),
            Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => Err(fault.to_string()),
        }
    }

    async fn end(&self) -> Value {
        self.run(json!({}), TIMEOUT).await.unwrap()
    }

    /// Returns the result for the next line that begins with "started", after the offset in an earlier result.
    async fn next(&self, earlier: &Value) -> Result<Value, String> {
        self.run(json!({ "matches": "^started", "fail_on": "FATAL", "since": earlier["offset"] }), TIMEOUT).await
    }

    async fn assert_next_lines(&self, mut result: Value, expected: &[&str]) {
        for line in expected {
            result = self.next(&result).await.unwrap();
            assert_eq!(result["line"], *line);
        }
    }
}

#[tokio::test]
async fn only_lines_after_the_offset_match() {
    let log = LogFixture::new();
    let end = log.end().await;
    log.append("app.log", "starting\nstarted today\r\nstarted again\n");
    log.assert_next_lines(end, &["started today", "started again"]).await;
}

#[tokio::test]
async fn wait_without_since_follows_the_log_from_its_end() {
    let log = LogFixture::new();
    let wait = action("wait.log", json!({ "path": log.0.path("app.log"), "matches": "started" }));
    let (context, mut notes) = log.0.context_with_notes("1", TIMEOUT);
    let (result, ()) = tokio::join!(wait.act(&context), async {
        notes.recv().await.unwrap();
        log.rename_to("app.log.1");
        log.append("app.log", "");
        log.append("app.log.1", "started in the old file\n");
    });
    assert_eq!(result.unwrap().data["line"], "started in the old file");
}

#[tokio::test]
async fn incomplete_line_does_not_match() {
    let log = LogFixture::new();
    let end = log.end().await;
    log.append("app.log", "started");
    let params = json!({ "matches": "started$", "since": end["offset"] });
    let error = log.run(params, Duration::from_millis(200)).await.unwrap_err();
    assert!(error.contains("BTN-0541") && error.contains("no new lines"), "{error}");
}

#[tokio::test]
async fn fail_on_reports_the_line_without_its_password() {
    let log = LogFixture::new();
    let end = log.end().await;
    log.append("app.log", "FATAL: cannot connect with password=hunter2\nstarted\n");
    let error = log.next(&end).await.unwrap_err();
    assert!(error.contains("BTN-0537") && error.contains("FATAL: cannot connect with password=[hidden]"), "{error}");
}

#[tokio::test]
async fn renamed_log_is_read_before_the_new_one() {
    for name in ["app.log.1", "app-2024-01-31.log"] {
        let log = LogFixture::new();
        let end = log.end().await;
        log.append("app.log", "noise\n".repeat(200_000) + "started first\n");
        log.rename_to(name);
        log.append("app.log", "started second\n");
        log.assert_next_lines(end, &["started first", "started second"]).await;
    }
}

#[tokio::test]
async fn copy_of_truncated_log_is_read_first() {
    let log = LogFixture::new();
    let end = log.end().await;
    log.append("app.log", "started first\n");
    fs::copy(log.0.path("app.log"), log.0.path("app.log.1")).unwrap();
    log.0.file("app.log", "started second, in a line that ends after the old offset\n");
    log.assert_next_lines(end, &["started first", "started second, in a line that ends after the old offset"]).await;
}

#[tokio::test]
async fn missing_or_deleted_log_is_read_from_its_start() {
    let log = LogFixture::new();
    let before_deletion = log.end().await;
    fs::remove_file(log.0.path("app.log")).unwrap();
    let while_missing = log.end().await;
    log.append("app.log", "started today\n");
    log.assert_next_lines(before_deletion, &["started today"]).await;
    log.assert_next_lines(while_missing, &["started today"]).await;
}

#[tokio::test]
async fn policy_covers_only_the_log_and_its_numbered_rotations() {
    for (name, expected) in [("app.log.1", "started first"), ("other.log", "started second")] {
        let mut log = LogFixture::new();
        log.0.policy = "paths = ['/**/app.log']";
        let end = log.end().await;
        log.append("app.log", "started first\n");
        log.rename_to(name);
        log.append("app.log", "started second\n");
        log.assert_next_lines(end, &[expected]).await;
    }
}

#[tokio::test]
async fn utf16_log_is_decoded() {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let log = LogFixture::new();
    log.0.file("app.log", utf16("\u{feff}started yesterday\r\n"));
    let end = log.end().await;
    // The first byte of U+010A is that of a line feed.
    log.append("app.log", utf16("started \u{10a}entral\r\nstarted again\r\n"));
    log.assert_next_lines(end, &["started \u{10a}entral", "started again"]).await;
}

#[tokio::test]
async fn overlong_line_and_invalid_utf8_do_not_stop_the_wait() {
    let log = LogFixture::new();
    let end = log.end().await;
    log.append("app.log", "x".repeat(1_500_000));
    log.append("app.log", b"\nstarted caf\xe9\n");
    log.assert_next_lines(end, &["started caf\u{fffd}"]).await;
}

#[tokio::test]
async fn offset_of_another_log_is_rejected() {
    let log = LogFixture::new();
    for earlier in [LogFixture::new().end().await, json!({ "offset": 0 })] {
        let error = log.next(&earlier).await.unwrap_err();
        assert!(error.contains("BTN-0535"), "{error}");
    }
}

#[tokio::test]
async fn directory_is_not_a_log() {
    let log = LogFixture(ActionTestFixture::new());
    fs::create_dir(log.0.path("app.log")).unwrap();
    let error = log.run(json!({}), TIMEOUT).await.unwrap_err();
    assert!(error.contains("BTN-0536") && error.contains("not a regular file"), "{error}");
}
