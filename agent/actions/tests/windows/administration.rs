//! Tests of file permissions and the event log, which Wine does not store.

use baton_agent_host::system::event_log::{self, AgentEvent, AgentEventKind};

use super::*;

fn run_tool(program: &str, arguments: &[&str]) -> String {
    let finished = Command::new(program).args(arguments).output().expect("it starts");
    assert!(finished.status.success(), "{finished:?}");
    String::from_utf8_lossy(&finished.stdout).into_owned()
}

#[tokio::test]
#[ignore = "needs Windows Server: Wine does not store ACLs"]
async fn edit_keeps_access_of_file_creator_on_windows_server() {
    const LOCAL_SERVICE: &str = "*S-1-5-19";
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("app.properties");
    let (directory_path, path) = (directory.path().to_str().expect("text"), file.to_str().expect("text"));
    run_tool("icacls.exe", &[directory_path, "/grant", "*S-1-3-0:(OI)(CI)(IO)F"]);
    std::fs::write(&file, "host = a\r\n").expect("written");
    // Make the file look as if the application had created it: CREATOR OWNER is resolved again on a reset.
    run_tool("icacls.exe", &[path, "/setowner", LOCAL_SERVICE]);
    run_tool("icacls.exe", &[path, "/reset"]);
    let script = format!("([IO.File]::GetAccessControl('{path}')).GetSecurityDescriptorSddlForm('Owner,Access')");
    let security = || run_tool("powershell.exe", &["-NoProfile", "-Command", &script]);
    let before = security();
    assert!(before.starts_with("O:LS") && before.contains(";FA;;;LS)"), "{before}");
    act("file.properties", json!({ "path": file, "set": { "host": "b" } })).await.expect("edited");
    assert_eq!(security(), before);
}

#[tokio::test]
#[ignore = "needs Windows Server: Wine does not store events"]
async fn fencing_event_reaches_application_log_on_windows_server() {
    let text = format!("test of process {}: the lease expired", std::process::id());
    event_log::report(AgentEvent { kind: AgentEventKind::LeaseExpired, text: text.clone() });
    event_log::flush();
    let query = format!("/q:*[System[Provider[@Name='{}'] and EventID=100]]", event_log::SOURCE);
    let logged = async {
        while !run_tool("wevtutil.exe", &["qe", "Application", &query, "/rd:true", "/c:10"]).contains(&text) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, logged).await.expect("the event is logged");
}
