//! Plants random passwords in a group, and searches for them in everything that a viewer or an operator can see.

use std::{
    fmt::Write as _,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::Ipv4Addr,
    net::TcpStream,
    process::Stdio,
    sync::{Arc, Mutex, atomic::AtomicBool},
};

use baton_platform::identity::OperatorRole;
use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, gate, write},
    receivers::webhook_server,
    search::find_encoding,
    seed::seed,
    world::in_background,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

const NAMES: [&str; 5] = ["db_password", "api_token", "PGPASSWORD", "client_secret", "pwd"];
/// The places where a password belongs, in the arguments of a command. `@` stands for it.
const PLACES: [&str; 7] = [
    "ALTER ROLE app PASSWORD '@'",
    "ALTER USER app IDENTIFIED BY '@'",
    "https://db1/health?token=@",
    "postgresql://app:@@db1/shop",
    "host=db1 password=@ port=5432",
    "--password=@",
    "-Ddb.password=@",
];

/// A group whose runbook prints every password and then halts.
struct PlantedGroup {
    random: StdRng,
    passwords: Vec<String>,
    typed_input: String,
}

impl PlantedGroup {
    fn password(&mut self) -> String {
        let length = self.random.random_range(8..20);
        let mut character = |set: &[u8]| char::from(*set.choose(&mut self.random).unwrap());
        let rest: String = (0..length).map(|_| character(b"abcdefghkmnpqrstuvwxyzABCDEFGH0123456789-_!+*%")).collect();
        self.passwords.push(format!("Z{rest}"));
        self.passwords.last().unwrap().clone()
    }

    fn place(&mut self, value: &str) -> String {
        PLACES.choose(&mut self.random).unwrap().replacen('@', value, 1)
    }

    fn write(world: &TestInstallation, seed: u64) -> Self {
        let mut group = Self { random: StdRng::seed_from_u64(seed), passwords: Vec::new(), typed_input: String::new() };
        let mut name = || *NAMES.choose(&mut group.random).unwrap();
        let [variable, of_host, default, typed] = ["a", "b", "c", "d"].map(|prefix| format!("{prefix}_{}", name()));
        let named = [
            format!("vars.{variable}"),
            format!("host.vars.{of_host}"),
            format!("input.{default}"),
            format!("input.{typed}"),
        ];
        let mut arguments: Vec<String> = named.iter().map(|name| format!("${{{name}}}")).collect();
        // Only its use shows that this variable holds a password.
        arguments.extend([group.place("${vars.word}"), "${vars.word}".to_owned()]);
        for _ in 0..6 {
            let literal = group.password();
            arguments.extend([group.place(&literal), format!("again {literal}")]);
        }
        let [of_variable, word, unused, on_host, in_probe, of_default, in_input] = [(); 7].map(|()| group.password());
        group.typed_input = format!("{typed}={in_input}");
        let arguments = serde_json::to_string(&arguments).unwrap();
        world.write(
            "work.yaml",
            &format!(
                "runbook: work
inputs: {{ {default}: {{ default: {of_default:?} }}, {typed}: {{ required: true }} }}
steps:
  - {{ on: app, exec.check: {{ argv: [/bin/sh, -c, 'echo \"$@\"', sh, {0} }} }}
  - {{ on: app, exec.run: {{ argv: [/bin/sh, -c, 'echo \"$@\"; exit 1', sh, {0}, repeatable: true }} }}
",
                &arguments[1..]
            ),
        );
        world.write("shop.yaml", &format!(
            "group: shop
primary: a
members: {{ a: {{ hosts: {{ database: db1 }} }}, b: {{ hosts: {{ database: db2 }} }} }}
roles: {{ app: app1 }}
hosts:
  db1: {{ address: 127.0.0.1 }}
  db2: {{ address: 127.0.0.1 }}
  app1: {{ address: 127.0.0.1, vars: {{ {of_host}: {on_host:?} }} }}
vars: {{ {variable}: {of_variable:?}, word: {word:?}, unused_password: {unused:?} }}
components:
  web:
    on: app
    every: 200ms
    checks: 1
    probe: {{ command: {{ argv: [/bin/sh, -c, 'echo \"failed with $1\"; exit 1', sh, {in_probe:?}, 'https://app1/?token={in_probe}'] }} }}
runbooks: {{ work: work.yaml }}
"));
        group
    }

    fn assert_hidden(&self, place: &str, text: &str) {
        for password in &self.passwords {
            assert_eq!(find_encoding(text.as_bytes(), password), None, "{place} shows {password}:\n{text}");
        }
    }
}

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn read_console(world: &TestInstallation, name: &str, role: OperatorRole, input: &str) -> String {
    let mut command = world.cluster.command(&["web", "--no-open"]);
    command.env("BATON_IDENTITY", world.cluster.operator(name, role).unwrap());
    let (mut console, mut url) = (command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap(), String::new());
    BufReader::new(console.stdout.take().unwrap()).read_line(&mut url).unwrap();
    let (address, login) = url.trim().trim_start_matches("http://").split_once('/').unwrap();
    let redirect = get(address, &format!("/{login}"));
    let base = redirect.lines().find_map(|line| line.strip_prefix("location: ")).unwrap();
    let plan = format!("group/shop/plan/work?input.{}=typed", input.split('=').next().unwrap());
    let pages = [
        "",
        "group/shop",
        &plan,
        "runs",
        "hosts",
        "run/shop-1",
        "run/shop-1/report",
        "run/shop-1/output?step=2&host=app1",
    ];
    let documents = ["api/status", "api/groups/shop", "api/runs/shop-1"];
    let responses: Vec<String> =
        pages.iter().chain(&documents).map(|path| get(address, &format!("{base}{path}"))).collect();
    console.kill().unwrap();
    console.wait().unwrap();
    responses.iter().for_each(|response| assert!(response.starts_with("HTTP/1.1 200"), "{response}"));
    responses.concat()
}

fn read_commands(world: &TestInstallation, name: &str, role: OperatorRole, input: &str) -> String {
    let report = world.path(&format!("{name}.html")).display().to_string();
    let mut text = String::new();
    for line in [
        "status",
        "status shop",
        "runs",
        "hosts",
        "show shop-1",
        "watch shop-1",
        "output shop-1 1 app1",
        "output shop-1 2 app1",
        "audit export",
        "notifications",
        &format!("plan shop work -i {input}"),
        &format!("report shop-1 --to {report}"),
    ] {
        for format in ["table", "json"] {
            let output = world.baton_as(name, role, &Vec::from_iter(line.split(' ').chain(["-o", format])));
            assert!(!output.stderr.contains("BTN-0149"), "a masked response cannot be parsed: {line}: {output:?}");
            writeln!(text, "{}{}", output.stdout, output.stderr).unwrap();
        }
    }
    text + &std::fs::read_to_string(report).unwrap()
}

#[test]
fn planted_passwords_are_hidden_from_viewers_and_operators() {
    let (world, seed) = (TestInstallation::start(&HOSTS), seed());
    println!("BATON_SEED={seed}");
    let group = PlantedGroup::write(&world, seed);
    let received = Arc::new(Mutex::new(Vec::new()));
    let port = webhook_server(Ipv4Addr::LOCALHOST, received.clone(), Arc::new(AtomicBool::new(true)));
    world.write(
        "notices.yaml",
        &format!("notices: test\nchannels: {{ all: {{ webhook: 'http://127.0.0.1:{port}/', from: info }} }}\n"),
    );
    let check = world.baton(&["check", &world.path("shop.yaml").display().to_string()]);
    assert_eq!(check.stderr.matches("BTN-0029").count(), group.passwords.len() - 1, "all but the typed one: {check:?}");
    world.apply("notices");
    world.apply("shop");
    let started =
        world.baton_as("otto", OperatorRole::Operator, &["run", "shop", "work", "--yes", "-i", &group.typed_input]);
    assert_eq!(started.code, 3, "{started:?}");
    group.assert_hidden("run", &format!("{}{}", started.stdout, started.stderr));
    let notifications = eventually("the notification of the failed probe", || {
        let text = serde_json::to_string(&*received.lock().unwrap()).unwrap();
        if text.contains("failed with") { Ok(text) } else { Err(text) }
    });
    group.assert_hidden("a notification", &notifications);

    let of_admin = read_commands(&world, "adam", OperatorRole::Admin, &group.typed_input);
    assert!(group.passwords.iter().all(|password| of_admin.contains(password)), "{of_admin}");
    for (name, role) in [("vera", OperatorRole::Viewer), ("otto", OperatorRole::Operator)] {
        group.assert_hidden(name, &read_commands(&world, name, role, &group.typed_input));
        group.assert_hidden(name, &read_console(&world, name, role, &group.typed_input));
    }

    // The run still holds the passwords after they have been removed from the files.
    assert_eq!(world.baton(&["abort", "shop-1", "-r", "done"]).code, 0);
    world.wait_for_end("shop-1", "aborted");
    baton_system_tests::procedure::define(&world, &[("work", "runbook: work\nsteps:\n  - confirm: Done?\n")]);
    let shown = world.baton_as("vera", OperatorRole::Viewer, &["show", "shop-1", "-o", "json"]).stdout;
    assert!(shown.contains("[hidden]"), "{shown}");
    group.assert_hidden("an earlier run", &shown);
}

const TOKEN: &str = "q7Zr2mXw9KpL4vBn8TcY6hJd3GsF5aEu1NiO0xRb";

/// Applies a group with more variables, and a runbook `work` that has the input `note`.
fn define_with_variables(world: &TestInstallation, variables: &str, steps: &str) {
    write(world, "", &[("work", &format!("runbook: work\ninputs: {{ note: {{ default: x }} }}\nsteps:\n{steps}"))]);
    world.write("shop.yaml", &world.read("shop.yaml").replace("vars: {", &format!("vars: {{ {variables},")));
    world.apply("shop");
}

fn failing_step(script: &str, arguments: &str) -> String {
    format!("  - {{ on: app, exec.run: {{ argv: [/bin/sh, -c, '{script}; exit 1', {arguments}] }} }}\n")
}

#[track_caller]
fn assert_no_part_shown(password: &str, text: &str) {
    for part in (6..=password.len()).map(|end| &password[end - 6..end]) {
        assert_eq!(text.lines().find(|line| line.contains(part)), None, "{part} is shown");
    }
    assert!(text.contains("[hidden]"), "{text}");
}

#[test]
fn password_is_hidden_once_access_file_lowers_role() {
    let world = TestInstallation::start(&HOSTS);
    let steps = format!("  - {}{}", gate("app", "first"), failing_step("echo $0", "'${vars.api_token}'"));
    define_with_variables(&world, &format!("api_token: {TOKEN}"), &steps);
    assert_eq!(world.baton(&["run", "shop", "work", "--yes", "--detach"]).code, 0);
    let mut watch = world.cluster.command(&["watch", "shop-1", "-o", "json"]);
    watch.env("BATON_IDENTITY", world.cluster.operator("former", OperatorRole::Admin).unwrap());
    let mut watch = in_background(watch, &world.path("watched"));
    eventually("the first update", || if world.lines("watched") > 0 { Ok(()) } else { Err(String::new()) });

    world.write("access.yaml", "access: { former: { role: viewer } }\n");
    world.apply("access");
    world.release("first");
    assert_eq!(watch.wait().unwrap().code(), Some(3));

    let watched = world.read("watched");
    assert_no_part_shown(TOKEN, watched.lines().rfind(|line| line.starts_with('{')).unwrap());
    assert_no_part_shown(TOKEN, &read_commands(&world, "former", OperatorRole::Admin, "note=x"));
}

mod long {
    use super::*;

    #[test]
    fn password_is_hidden_in_shortened_and_joined_text() {
        let world = TestInstallation::start(&HOSTS);
        let received = Arc::new(Mutex::new(Vec::new()));
        let port = webhook_server(Ipv4Addr::LOCALHOST, received.clone(), Arc::new(AtomicBool::new(true)));
        let channel = format!("webhook: 'http://127.0.0.1:{port}/', from: info");
        world.write("notices.yaml", &format!("notices: test\nchannels: {{ all: {{ {channel} }} }}\n"));
        world.apply("notices");

        // Both the command line and the last line of output are cut within a token.
        let key = ["MIIEvQIBADANBg", "kqhkiG9w0BAQEF"];
        let variables = format!("api_token: {TOKEN}, private_key: {:?}", key.join("\n"));
        let arguments = format!("'${{vars.private_key}}'{}", ", '${vars.api_token}'".repeat(12));
        let steps = format!("  - confirm: Go?\n{}", failing_step("echo \"$0\" $*", &arguments));
        define_with_variables(&world, &variables, &steps);
        assert_eq!(world.baton(&["run", "shop", "work", "--yes"]).code, 3);
        assert_eq!(world.baton(&["confirm", "shop-1", "--watch"]).code, 3);

        let notifications = eventually("the notification of the halt", || {
            let text = serde_json::to_string(&*received.lock().unwrap()).unwrap();
            if text.contains("/bin/sh -c") { Ok(text) } else { Err(text) }
        });
        let commands = read_commands(&world, "vera", OperatorRole::Viewer, "note=x");
        let console = read_console(&world, "vera", OperatorRole::Viewer, "note=x");
        for text in [notifications, commands, console] {
            [TOKEN, key[0], key[1]].iter().for_each(|password| assert_no_part_shown(password, &text));
        }
    }
}
