//! Tests of programs, processes, services, files and paths on Windows. `tests/long windows` runs them under Wine.
//!
//! Tests that Wine cannot run are ignored, and their names end with `on_windows_server`. `tests/windows-server.ps1` runs
//! them.
#![cfg(windows)]

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use baton_agent_actions::bind;
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess},
    policy::Policy,
    secrets::{Secret, SecretStore, SecretStoreOptions},
    system::{
        HostServiceEnvironment,
        blocking::BlockingCallError,
        deadline::DeadlineAndCancellation,
        paths,
        processes::{self, ProcessHandle, ProcessMatcher, Signal},
        program::{OutputCaptureMode, ProgramSpec},
        real_path, resources,
        services::{self, ManagedServiceState},
        tls_client,
    },
};
use baton_agent_postgresql::postgres::{self, PgSession};
use baton_model::{
    action::{Action, exec, process::ProcessSelector, service::ServiceManagerSpec},
    ids::{StepId, TaskId},
    outcome::Fault,
};
use baton_platform::private_files;
use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

#[path = "windows/administration.rs"]
mod administration;
#[path = "windows/services.rs"]
mod service_manager;

#[path = "windows/logins_and_cmdlets.rs"]
mod logins_and_cmdlets;

const TIMEOUT: Duration = Duration::from_secs(60);
const SHELL: &str = r"C:\windows\system32\cmd.exe";
const POLICY: &str = "services = ['*']\npaths = ['C:\\**', 'Z:\\**']\nprograms = ['C:\\**', 'Z:\\**']";

fn policy(text: &str) -> Policy {
    Policy::parse(Path::new(r"C:\policy.toml"), text).expect("a policy")
}

fn context(timeout: Duration) -> ActionContext {
    context_in(None, timeout)
}

/// Builds an action context for a task whose run directory is `run`. With `None`, the context belongs to no task.
fn context_in(run: Option<&Path>, timeout: Duration) -> ActionContext {
    let task = |_: &Path| TaskId {
        run: "pom-1".parse().expect("a run"),
        step: StepId("1".to_owned()),
        host: "h1".parse().expect("a host"),
        attempt: 1,
    };
    let options = ActionContextOptions {
        task: run.map(task),
        directory: run.map(Path::to_owned),
        run_directory: run.map(Path::to_owned),
        policy: Arc::new(policy(POLICY)),
        secrets: Arc::new(SecretStore::default()),
        host: HostServiceEnvironment::default(),
        timeout,
        cancel: CancellationToken::new(),
        progress: None,
    };
    ActionContext::new(options).expect("a context")
}

async fn act(name: &str, params: Value) -> Result<ActionSuccess, ActionFailure> {
    let run = tempfile::tempdir().expect("a directory");
    let perform = bind(&Action::parse(name, &params).expect("parameters"))?;
    perform.act(&context_in(Some(run.path()), TIMEOUT)).await
}

fn fault_code(result: Result<ActionSuccess, ActionFailure>) -> String {
    match result.expect_err("refused") {
        ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault) => fault.code,
    }
}

/// Returns custom service commands that all exit with this code.
fn commands(code: u8) -> ServiceManagerSpec {
    let argv = [SHELL, "/c", &format!("exit {code}")].map(str::to_owned).into();
    let command = exec::CommandSpec { argv, environment: BTreeMap::new(), user: None, directory: None };
    ServiceManagerSpec::Commands { start: command.clone(), stop: command.clone(), status: command }
}

/// Returns the command line that runs this test binary as one of the helpers below.
fn helper_argv(name: &str) -> Vec<String> {
    let test_binary = std::env::current_exe().expect("a program");
    [test_binary.to_str().expect("text"), "--ignored", "--exact", name, "--nocapture"].map(str::to_owned).into()
}

fn spawn_helper(name: &str) -> Child {
    let argv = helper_argv(name);
    Command::new(&argv[0]).args(&argv[1..]).stdout(Stdio::null()).spawn().expect("it starts")
}

#[test]
#[ignore = "helper process for other tests"]
fn helper_process_sleeps() {
    std::thread::sleep(Duration::from_secs(600));
}

#[test]
#[ignore = "helper process for other tests"]
fn helper_process_spawns_child_and_waits() {
    let mut child = spawn_helper("helper_process_sleeps");
    println!("child={}", child.id());
    std::io::stdout().flush().expect("written");
    child.wait().expect("the process exits");
}

/// Writes stdout in the console code page, as legacy programs do, and stderr in UTF-16 with a BOM.
#[test]
#[ignore = "helper process for other tests"]
fn helper_process_writes_legacy_encodings() {
    std::io::stdout().write_all(b"gr\x81n\n").expect("written");
    std::io::stderr().write_all(&utf16("\u{feff}nicht grün\r\n")).expect("written");
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Attempts a TLS handshake with a plain TCP listener. The error message shows whether the system CAs were loaded.
#[tokio::test]
#[ignore = "helper process for another test"]
async fn helper_process_loads_windows_ca_store() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let stream = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("connected");
    drop(listener.accept().await.expect("the client connects"));
    let result = tls_client::handshake(stream, "localhost", None, true).await;
    let error = result.expect_err("the peer does not speak TLS").to_string();
    let is_store_empty = error.contains("the system trust store") && error.contains("set ca_file");
    assert!(error.starts_with("TLS handshake failed") || is_store_empty, "{error}");
}

#[test]
fn non_canonical_windows_paths_are_rejected() {
    for path in [r"C:\Program Files\App\a.ini", r"\\srv\logs\a.trn", "D:/data/x", r"C:\common\nulls\com"] {
        assert!(paths::is_normal(Path::new(path)) && paths::is_absolute(path), "{path}");
    }
    for path in [
        "C:relative",
        r"\rooted",
        r"C:\a\..\b",
        r"C:\a.txt:hidden",
        r"\\?\C:\a",
        r"\\.\pipe\a",
        r"C:\a\NUL",
        r"C:\con.txt",
        r"C:\com1",
        r"C:\a.",
        r"C:\a \b",
    ] {
        assert!(!paths::is_normal(Path::new(path)), "{path}");
    }
}

#[test]
fn resolved_path_drops_verbatim_prefix() {
    for (resolved, written) in [(r"\\?\C:\logs\a", r"C:\logs\a"), (r"\\?\UNC\srv\logs\a", r"\\srv\logs\a")] {
        assert_eq!(real_path::strip_verbatim_prefix(Path::new(resolved)), Path::new(written));
    }
}

#[test]
fn disk_space_check_requires_absolute_drive_path() {
    let bound = |path: &str| bind(&Action::parse("host.room", &json!({ "path": path })).expect("parameters"));
    assert!(bound(r"D:\data").is_ok());
    assert_eq!(bound("data").err().expect("refused").code, "BTN-0498");
}

#[test]
fn program_names_ignore_case_and_exe_extension() {
    assert!(paths::is_same(r"C:\App\Server.exe", "c:/app/server.EXE") && !paths::is_same(r"C:\App", r"C:\Apps"));
    let names: BTreeSet<String> =
        ["pom", "POM", "Pom", "aux", "a."].map(|name| paths::directory_name(name).into()).into();
    assert_eq!(names.len(), 5, "{names:?}");
    assert_eq!((paths::program_name("sqlservr.EXE"), paths::program_name("exe")), ("sqlservr", "exe"));
    assert!(
        paths::affects_code_loading("Path")
            && paths::affects_code_loading("ComSpec")
            && !paths::affects_code_loading("TEMP")
    );
}

#[test]
fn policy_matches_windows_paths_case_insensitively() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory_path = directory.path().canonicalize().expect("real");
    let directory_path = directory_path.to_str().expect("text").trim_start_matches(r"\\?\").to_owned();
    let policy = policy(&format!("paths = ['{directory_path}\\*.ini']\nprograms = ['C:\\App\\Server.exe']"));
    assert!(policy.check_path(&format!(r"{directory_path}\App.INI")).is_ok(), "{directory_path}");
    let refused = policy.check_path(&format!(r"{directory_path}\app.txt")).expect_err("not in the policy");
    assert_eq!(refused.code, "BTN-0402");
    assert!(refused.remedy.contains("sc.exe control BatonAgent paramchange"), "{refused}");
    assert_eq!(policy.check_path(&format!(r"{directory_path}\a.ini:b.ini")).expect_err("a stream").code, "BTN-0408");
    assert!(policy.check_program(r"c:\app\SERVER.exe").is_ok() && policy.check_program(SHELL).is_err());
    assert!(policy.check_process("server").is_ok() && policy.check_process("server2.exe").is_err());
    let unnamed = policy.check_process("slon").expect_err("not in the policy");
    assert!(unnamed.remedy.contains(r#"["C:\\Program Files\\App\\slon"]"#), "{unnamed}");
    let wrong = Policy::parse(Path::new("policy.toml"), "paths = ['/etc/**']").expect_err("no drive").to_string();
    assert!(wrong.contains("must begin with C:"), "{wrong}");
}

#[test]
fn shipped_persistent_chat_policy_allows_powershell_cmdlets() {
    let policy = policy(include_str!("../../../deploy/products/persistent-chat/policy.toml"));
    let shell = r"C:\Windows\System32\WindowsPowerShell\v1.0\powershell.exe";
    let line = serde_json::json!({ "argv": [shell], "only_for": "exec.powershell" });
    let line = serde_json::from_value(line).expect("a command line");
    policy.check(&[baton_model::policy::PolicyRequirement::Command(line)]).expect("allowed");
    for cmdlet in ["Get-CsPersistentChatState", "Install-CsMirrorDatabase", "Uninstall-CsMirrorDatabase"] {
        policy.check_cmdlet(cmdlet).expect("allowed");
    }
    assert!(policy.warnings().is_empty() && policy.check_program(SHELL).is_err(), "{:?}", policy.warnings());
}

#[test]
fn unlimited_policy_allows_windows_programs_and_paths() {
    let policy = Policy::unlimited();
    assert!(policy.check_program(SHELL).is_ok() && policy.check_path(r"C:\windows").is_ok());
}

#[tokio::test]
async fn program_gets_windows_environment_and_reports_exit_code() {
    let params = |script: &str| json!({ "argv": [SHELL, "/c", script], "exit_codes": [7] });
    let done = act("exec.run", params("if defined SystemRoot exit 7")).await.expect("exit code 7 is accepted");
    assert_eq!(done.data["exit_code"], 7);
    assert_eq!(fault_code(act("exec.run", params("exit 3")).await), "BTN-0533");
    assert_eq!(fault_code(act("exec.run", json!({ "argv": ["/bin/true"] })).await), "BTN-0531");
}

/// The agent's own environment is fixed when it starts, but programs must also see variables that were set later.
#[tokio::test]
async fn program_sees_variables_set_after_agent_start() {
    let registry = |verb: &str, rest: &[&str]| {
        let mut command = Command::new(r"C:\windows\system32\reg.exe");
        command.args([verb, r"HKCU\Environment", "/v", "BATON_TRIAL", "/f"]).args(rest);
        let finished = command.output().expect("it starts");
        assert!(finished.status.success(), "{finished:?}");
    };
    registry("add", &["/d", "new"]);
    let params = json!({ "argv": [SHELL, "/c", "if defined BATON_TRIAL exit 7"], "exit_codes": [7] });
    let done = act("exec.run", params).await;
    registry("delete", &[]);
    done.expect("the variable is there");
}

#[tokio::test]
async fn program_output_in_console_code_page_is_decoded() {
    let program = ProgramSpec {
        capture: OutputCaptureMode::Copy,
        ..ProgramSpec::new(helper_argv("helper_process_writes_legacy_encodings"))
    };
    let finished = program.run(&context(TIMEOUT)).await.expect("the process exits");
    let output = String::from_utf8(finished.stdout).expect("UTF-8");
    assert!(output.contains("grün"), "{output}");
    let stderr = String::from_utf8(finished.stderr).expect("UTF-8");
    assert!(stderr.contains("nicht grün"), "{stderr}");
}

#[tokio::test]
async fn secret_in_console_code_page_is_redacted() {
    let context = context(TIMEOUT);
    context.redactor().remember("color", &Secret::new("grün".to_owned()));
    ProgramSpec::new(helper_argv("helper_process_writes_legacy_encodings"))
        .run(&context)
        .await
        .expect("the process exits");
    let (output, _) = context.output().finish();
    let output = output.head + &output.tail;
    assert!(output.contains("[secret color]") && !output.contains("grün"), "{output}");
}

#[tokio::test]
async fn files_saved_by_powershell_are_read_without_bom() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("policy.toml");
    std::fs::write(&file, utf16("\u{feff}secrets = ['sql']\r\n")).expect("written");
    assert!(Policy::load(&file).expect("a policy").check_secret("sql").is_ok());

    for (name, bytes) in [("marked", "\u{feff}grün\r\n".as_bytes().to_vec()), ("wide", utf16("\u{feff}grün\r\n"))] {
        let path = directory.path().join(name);
        std::fs::write(&path, bytes).expect("written");
        private_files::protect(&path).expect("protected");
    }
    let directory = Some(directory.path().to_owned());
    let store = SecretStore::new(SecretStoreOptions { directory, ..SecretStoreOptions::default() });
    assert_eq!(store.read("marked").await.expect("a value").expose(), "grün");
    let refused = store.read("wide").await.expect_err("refused").to_string();
    assert!(refused.contains("it is UTF-16"), "{refused}");
}

#[test]
fn tls_uses_windows_ca_store_or_requests_ca_file() {
    // Run the helper from drive C:. Under Wine, the current drive exposes the Linux file system, so the helper would
    // find the Linux CA bundle there.
    let argv = helper_argv("helper_process_loads_windows_ca_store");
    let finished = Command::new(&argv[0]).args(&argv[1..]).current_dir(r"C:\").output().expect("it starts");
    let output = String::from_utf8_lossy(&finished.stdout) + String::from_utf8_lossy(&finished.stderr);
    assert!(finished.status.success() && output.contains("1 passed"), "{output}");
}

/// On Linux, `tcp_user_timeout` detects an unresponsive database. Windows has no such option, so the deadline must end
/// the query.
#[tokio::test]
async fn query_to_unresponsive_database_times_out_at_deadline() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let target = postgres::PgConnectParams {
        host: "127.0.0.1".to_owned(),
        port: listener.local_addr().expect("an address").port(),
        database: "shop".to_owned(),
        user: "baton".to_owned(),
        password: None,
        encryption: postgres::PgTlsMode::Off,
        connect_timeout: TIMEOUT,
    };
    let within = |time: Duration| DeadlineAndCancellation {
        cancel: CancellationToken::new(),
        deadline: tokio::time::Instant::now() + time,
    };
    let limits = within(TIMEOUT);
    let (session, _connection) = tokio::join!(PgSession::open(&target, &limits), async {
        let (mut connection, _) = listener.accept().await.expect("a connection");
        connection.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I").await.expect("the login response is sent");
        connection
    });
    let mut session = session.expect("the session opens");
    session.replace_limits(within(Duration::from_millis(100)));
    let result = timeout(TIMEOUT, session.batch("SELECT 1")).await.expect("the query times out");
    assert!(matches!(result, Err(postgres::PgError::TooSlow { .. })), "{result:?}");
}

#[tokio::test]
async fn windows_remedies_mention_no_linux_tools() {
    let (context, directory) = (context(TIMEOUT), tempfile::tempdir().expect("a directory"));
    let secrets = SecretStoreOptions { directory: Some(directory.path().to_owned()), ..Default::default() };
    let manager = services::manager(&commands(0), &context).await.expect("a service manager");
    for remedy in [
        Fault::from(BlockingCallError::Processes(String::new())).remedy,
        SecretStore::new(secrets).read("sql").await.expect_err("the secret is missing").remedy,
        private_files::remedy(directory.path(), private_files::this_user()),
        manager.kill("app", &context).await.expect_err("its processes are untracked").remedy,
        resources::READ_LOAD_REMEDY.to_owned(),
        policy("").check_process("server").expect_err("nothing is allowed").remedy,
    ] {
        let is_mentioned = |term: &&str| remedy.contains(*term);
        let linux_terms = ["LimitNOFILE", "SIGHUP", "chmod", "chown", "mode 0600", "systemd", "/proc", "/usr/"];
        let found = linux_terms.into_iter().find(is_mentioned);
        assert_eq!(found, None, "{remedy}");
    }
}

#[tokio::test]
async fn timed_out_program_is_killed_with_children() {
    let program = ProgramSpec {
        capture: OutputCaptureMode::Copy,
        ..ProgramSpec::new(helper_argv("helper_process_spawns_child_and_waits"))
    };
    let context = context(Duration::from_secs(5));
    let (running, find_child) = (program.run(&context), async {
        let started_at = Instant::now();
        loop {
            let output = context.output().last_line(0).unwrap_or_default();
            if let Some(pid) = output.split("child=").nth(1).and_then(|pid| pid.trim().parse::<i32>().ok()) {
                return processes::read_process(pid).expect("it runs");
            }
            assert!(started_at.elapsed() < TIMEOUT, "the helper did not spawn its child");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let (finished, child) = tokio::join!(running, find_child);
    assert_eq!(finished.expect_err("the program timed out").fault().code, "BTN-0442");
    assert!(!child.is_alive(), "{child}");
}

#[tokio::test]
async fn process_is_found_by_name_and_reused_pid_is_spared() {
    let mut child = spawn_helper("helper_process_sleeps");
    let test_binary = std::env::current_exe().expect("a program");
    let name = test_binary.file_stem().and_then(|name| name.to_str()).expect("text").to_uppercase();
    let matcher = ProcessMatcher::new(&ProcessSelector { program: Some(name), ..ProcessSelector::default() })
        .expect("a selector");
    let found = processes::find(&matcher).await.expect("a list").matching;
    let process = found.iter().find(|process| process.pid == child.id().cast_signed()).expect("the child matches");
    assert!(
        found.iter().all(|process| process.pid != std::process::id().cast_signed()),
        "the current process must not match"
    );
    let reused_pid = processes::ProcessInfo { started_ticks: process.started_ticks + 1, ..process.clone() };
    assert!(
        ProcessHandle::open(&reused_pid).expect("the process can be queried").is_none(),
        "a different process had this pid"
    );
    let handle = ProcessHandle::open(process).expect("the process can be queried").expect("it runs");
    handle.signal(Signal::KILL).expect("ended");
    timeout(TIMEOUT, handle.exit_waiter().wait()).await.expect("the process exits");
    child.wait().expect("waited for");
}

#[test]
fn administrator_can_enable_debug_privilege() {
    processes::enable_debug_privilege().expect("the privilege is enabled");
}

#[tokio::test]
async fn service_state_comes_from_windows_service_manager() {
    let context = context(TIMEOUT);
    let manager = services::manager(&ServiceManagerSpec::Auto, &context).await.expect("a service manager");
    assert!(matches!(manager.state("NoSuchService", &context).await, Ok(ManagedServiceState::Missing(_))));
    assert!(!matches!(
        manager.state("rpcss", &context).await.expect("a state"),
        ManagedServiceState::Missing(_) | ManagedServiceState::Unknown(_)
    ));
    let refused = services::manager(&ServiceManagerSpec::Systemd, &context).await.err().expect("refused");
    assert_eq!(refused.code, "BTN-0563");
    assert_eq!(fault_code(act("pg.stop", json!({ "server": "15/main" })).await), "BTN-0562");
}

#[tokio::test]
async fn failed_status_command_does_not_mean_service_stopped() {
    let state_for = async |code: u8| {
        let context = context(TIMEOUT);
        let manager = services::manager(&commands(code), &context).await.expect("a service manager");
        manager.state("app", &context).await.expect("a state")
    };
    assert!(matches!(state_for(0).await, ManagedServiceState::Running(_)));
    for code in [1, 2, 4] {
        assert!(matches!(state_for(code).await, ManagedServiceState::Unknown(_)), "{code}");
    }
    assert!(matches!(state_for(3).await, ManagedServiceState::Stopped(_)));
}

#[tokio::test]
async fn windows_file_edit_works_and_unix_mode_is_rejected() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| -> PathBuf { directory.path().join(name) };
    std::fs::write(path("app.properties"), "host = a\r\nport = 1\r\n").expect("written");
    let edit = json!({ "path": path("app.properties"), "set": { "host": "b" } });
    act("file.properties", edit).await.expect("edited");
    assert_eq!(std::fs::read_to_string(path("app.properties")).expect("read"), "host = b\r\nport = 1\r\n");
    let with_mode = json!({ "path": path("new"), "content": "x", "mode": "0640" });
    assert_eq!(fault_code(act("file.template", with_mode).await), "BTN-0522");
    assert!(!path("new").exists());
}
