//! Tests `baton web` and `baton report` as processes against a mock coordinator.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
};

use crate::{coordinator::CliFixture, documents, text::assert_contains};

/// A running `baton web` process, killed on drop.
struct WebProcess(Child);

impl Drop for WebProcess {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn get(host: &str, path: &str) -> String {
    let mut connection = TcpStream::connect(host).unwrap();
    write!(connection, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

impl WebProcess {
    /// Starts the command and returns it with the host and path of the URL that it prints.
    fn start(mut command: Command) -> (Self, String, String) {
        let mut web = Self(command.spawn().unwrap());
        let mut address = String::new();
        BufReader::new(web.0.stdout.take().unwrap()).read_line(&mut address).unwrap();
        let (host, path) = address.trim().strip_prefix("http://").and_then(|rest| rest.split_once('/')).unwrap();
        (web, host.to_owned(), format!("/{path}"))
    }
}

#[test]
fn web_console_serves_coordinator_data_at_printed_url() {
    let cli = CliFixture::with(|state| state.runs = vec![documents::halted()]);
    let (_web, host, login_path) = WebProcess::start(cli.command(&["web", "--no-open", "--read-only"]));
    let redirect = get(&host, &login_path);
    let base =
        redirect.lines().find_map(|line| line.strip_prefix("location: ")).unwrap_or_else(|| panic!("{redirect}"));
    assert!(get(&host, base).contains("Proactive Outreach Manager"));
    let run = get(&host, &format!("{base}run/pom-17"));
    assert!(run.contains("SYNCHRONIZING") && run.contains("This console is read-only"), "{run}");
    // Expect four queries. The overview page fetches the status, and then the run `pom-17` because the most severe
    // alert refers to it. The run page fetches `pom-17` again, and its group.
    assert_eq!(cli.state().queries, ["status ", "run pom-17", "run pom-17", "group pom"]);
}

#[test]
fn run_report_includes_steps_and_active_alerts() {
    let cli = CliFixture::with(|state| state.runs = vec![documents::halted()]);
    let report = cli.run(&["report", "pom-17"]).expect(0).stdout;
    let expected = ["<title>Report of pom-17</title>", "Move the availability group", "no coordinator can reach db1"];
    assert_contains(&report, &expected);
    cli.run(&["report", "pom-17", "--to", "run.html"]).expect(0);
    assert_eq!(std::fs::read_to_string(cli.path().join("run.html")).unwrap(), report);
    let refused = cli.run(&["report", "pom-17", "--to", "none/run.html"]).expect(2);
    assert!(refused.stderr.starts_with("BTN-0810 cannot write none/run.html: "), "{}", refused.stderr);
}

#[test]
fn quarterly_report_covers_requested_groups() {
    let cli = CliFixture::new();
    let output = cli.run(&["report", "--quarter", "2026-Q4", "pom", "dm"]).expect(0).stdout;
    let expected = "2026-Q4
GROUP  RUNS         MOVES        DOWNTIME                                           DATA LOSS  NEXT DRILL
pom    3, 1 failed  2, 1 forced  at most 42.0s in pom-17, possibly longer than 40s  unknown    overdue since 2026-11-20
";
    assert_eq!(output, expected);
    let document = cli.run(&["report", "--quarter", "2026-Q4", "-o", "json"]).expect(0).stdout;
    assert!(document.contains("\"lasted\": \"42s\""), "{document}");
    assert_eq!(cli.state().queries, ["quarter 2026-Q4 pom dm", "quarter 2026-Q4"]);
    for wrong in [&["report"][..], &["report", "pom"], &["report", "pom-1", "pom-2"], &["report", "--quarter", "Q4"]] {
        cli.run(wrong).expect(2);
    }
}

#[test]
fn web_console_reports_port_in_use() {
    let cli = CliFixture::new();
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = occupied.local_addr().unwrap();
    let (port, address) = (taken.port().to_string(), taken.to_string());
    for (options, remedy) in [
        (&["--port", port.as_str()][..], "Pass another --port"),
        // `--listen` cannot be combined with `--port`, so this error message must suggest changing `--listen`.
        (&["--wall", "--listen", address.as_str()], "Pass --listen a local address"),
    ] {
        let refused = cli.run(&[&["web", "--no-open"][..], options].concat()).expect(2).stderr;
        let is_named = refused.contains(&format!("BTN-0285 cannot listen on {taken}"));
        assert!(is_named && refused.contains(remedy), "{refused}");
    }
}

#[test]
fn public_status_page_is_served_without_login() {
    let cli = CliFixture::new();
    let (_web, host, path) = WebProcess::start(cli.command(&["web", "--no-open", "--wall"]));
    let wall = get(&host, &path);
    assert!(path == "/" && wall.contains("pom-17 is halted") && !wall.contains("ana"), "{wall}");
}

#[test]
fn team_console_trusts_only_the_chosen_header_on_its_socket() {
    use std::{
        io::{Read as _, Write as _},
        os::unix::{fs::PermissionsExt as _, net::UnixStream},
    };

    let directory = tempfile::tempdir().unwrap();
    let options = [
        "web",
        "--team",
        ".",
        "--socket",
        "web.sock",
        "--url",
        "https://baton.example.org",
        "--coordinator",
        "127.0.0.1:1",
    ];
    crate::baton::run(directory.path(), &[&options[..], &["--port", "7420"]].concat()).expect(2);
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_baton"));
    command.args(options).args(["--user-header", "X-Remote-User"]).current_dir(directory.path());
    let (mut console, socket) =
        (command.stdout(std::process::Stdio::piped()).spawn().unwrap(), directory.path().join("web.sock"));
    console.stdout.take().unwrap().read_exact(&mut [0; "https://baton.example.org/\n".len()]).unwrap();
    let responses = ["X-Forwarded-Email", "X-Remote-User"].map(|header| {
        let (mut stream, mut response) = (UnixStream::connect(&socket).unwrap(), String::new());
        write!(stream, "GET / HTTP/1.0\r\nHost: baton.example.org\r\n{header}: ana\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    });
    console.kill().unwrap();
    console.wait().unwrap();
    assert!(
        responses[0].contains("exactly one x-remote-user header")
            && responses[1].contains("no certificate for \"ana\""),
        "{responses:?}"
    );
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o660);
}
