//! `file.edit` on real files: the diff, secrets and undo.

use std::time::Duration;

use baton_action_kit::ActionTestFixture;
use baton_model::outcome::DryRunObservation;

use super::*;
use crate::test_binder::action;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn diff(fixture: &ActionTestFixture, params: Value) -> String {
    match action("file.edit", params).observe(&fixture.context("1", TIMEOUT)).await.unwrap() {
        DryRunObservation::Differs { change } => change,
        other => panic!("expected a pending change: {other:?}"),
    }
}

#[tokio::test]
async fn file_edit_shows_diff_and_restore_undoes_it() {
    let fixture = ActionTestFixture::new();
    let before = "db:\n  host: a # primary\n  old: 1\n";
    let path = fixture.file("app.conf", before);
    let params = json!({
        "path": path, "format": "yaml", "set": { "/db/host": "b", "/db/port": 5432 }, "unset": ["/db/old"], "create": true
    });
    let change = diff(&fixture, params.clone()).await;
    assert!(change.contains("-  host: a # primary\n") && change.contains("+  port: 5432\n"), "{change}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), before);
    let (edit, context) = (action("file.edit", params), fixture.context("1", TIMEOUT));
    edit.act(&context).await.unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "db:\n  host: b # primary\n  port: 5432\n");
    let DryRunObservation::InPlace { note } = edit.observe(&context).await.unwrap() else { panic!("still differs") };
    assert!(note.ends_with("/db/old is not in the file"), "{note}");
    action("file.restore", json!({ "path": path })).act(&fixture.context("1/undo", TIMEOUT)).await.unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), before);
}

#[tokio::test]
async fn diff_hides_escaped_secret_and_its_old_value() {
    let mut fixture = ActionTestFixture::new();
    fixture.secrets.insert("db".into(), "new\"&'qq".into());
    let secret = json!({ "pieces": [{ "secret": "db" }] });
    for (name, text) in [
        ("a.json", "{\"a\": \"old\\u0026zz\"} // old&zz"),
        ("a.yaml", "a: |\n  old\n  zz\n"),
        ("a.xml", "<a>old&amp;zz</a>"),
        ("a.ini", "a = oldzz\n"),
    ] {
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let params = json!({ "path": fixture.file(name, bytes), "set": { "/a": secret }, "encoding": "utf-16le" });
        let change = diff(&fixture, params).await.replace(fixture.path(name).to_str().unwrap(), "");
        assert!(change.contains("[hidden, changed]") && !change.contains("qq") && !change.contains("zz"), "{change}");
    }
}

#[tokio::test]
async fn diff_hides_password_in_name_and_value_pair() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("a.xml", "<a>\n<p><name>db.password</name>\n<value>hunter2</value></p>\n<h>1</h>\n</a>\n");
    let change = diff(&fixture, json!({ "path": path, "set": { "/a/h": 2 } })).await;
    assert!(change.contains("+<h>2</h>") && !change.contains("hunter2"), "{change}");
}

#[tokio::test]
async fn encoding_error_quotes_no_character_of_a_secret() {
    let mut fixture = ActionTestFixture::new();
    fixture.secrets.insert("db".into(), "geheimß".into());
    let params =
        json!({ "path": fixture.file("a.ini", b"a=\xf6\n"), "set": { "/a": { "pieces": [{ "secret": "db" }] } } });
    let fault = action("file.edit", params).observe(&fixture.context("1", TIMEOUT)).await.unwrap_err();
    assert!(fault.code == "BTN-0529" && !fault.message.contains('ß'), "{fault:?}");
}

#[tokio::test]
async fn diff_omits_unchanged_lines_that_may_hold_secrets() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("a.yaml", "conn: hunter2\nhost: a\n");
    let change = diff(&fixture, json!({ "path": path, "set": { "/host": "b" } })).await;
    assert!(change.contains("+host: b") && !change.contains("hunter2"), "{change}");
}

#[tokio::test]
async fn diff_of_minified_file_shows_only_the_edited_value() {
    let fixture = ActionTestFixture::new();
    let path = fixture.file("a.json", r#"{"conn":"hunter2","host":"a","limit":1}"#);
    let change = diff(&fixture, json!({ "path": path, "set": { "/host": "b", "/limit": 1e-7 } })).await;
    assert!(change.contains(r#""host":"b","limit":0.0000001"#) && !change.contains("hunter2"), "{change}");
}
