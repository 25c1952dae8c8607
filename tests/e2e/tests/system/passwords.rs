//! Plants random passwords in a group, and searches for them in everything that a viewer or an operator can see.

use std::{
    fmt::Write as _,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::Ipv4Addr,
    net::TcpStream,
    process::Stdio,
    sync::{Arc, atomic::AtomicBool},
};

use baton_platform::identity::OperatorRole;
use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, gate, write},
    receivers::{ReceivedMessages, webhook_server},
    search::find_encoding,
    seed::seed,
    world::in_background,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;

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

fn read_console(world: &TestInstallation, run: &str, name: &str, role: OperatorRole, input: &str) -> String {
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
        &format!("run/{run}"),
        &format!("run/{run}/report"),
        &format!("run/{run}/output?step=2&host=app1"),
    ];
    let documents = ["api/status", "api/groups/shop", &format!("api/runs/{run}")];
    let responses: Vec<String> =
        pages.iter().chain(&documents).map(|path| get(address, &format!("{base}{path}"))).collect();
    console.kill().unwrap();
    console.wait().unwrap();
    responses.iter().for_each(|response| assert!(response.starts_with("HTTP/1.1 200"), "{response}"));
    responses.concat()
}

fn read_commands(world: &TestInstallation, run: &str, name: &str, role: OperatorRole, input: &str) -> String {
    let report = world.path(&format!("{name}.html")).display().to_string();
    let mut text = String::new();
    for line in [
        "status",
        "status shop",
        "runs",
        "hosts",
        &format!("show {run}"),
        &format!("watch {run}"),
        &format!("output {run} 1 app1"),
        &format!("output {run} 2 app1"),
        "audit export",
        "notifications",
        &format!("plan shop work -i {input}"),
        &format!("report {run} --to {report}"),
    ] {
        for format in ["table", "json"] {
            let output = world.baton_as(name, role, &Vec::from_iter(line.split(' ').chain(["-o", format])));
            assert!(!output.stderr.contains("BTN-0149"), "a masked response cannot be parsed: {line}: {output:?}");
            writeln!(text, "{}{}", output.stdout, output.stderr).unwrap();
        }
    }
    text + &std::fs::read_to_string(report).unwrap()
}

fn check_planted_passwords(world: &TestInstallation, received: &ReceivedMessages<Value>) {
    let seed = seed();
    println!("BATON_SEED={seed}");
    let group = PlantedGroup::write(world, seed);
    let check = world.baton(&["check", &world.path("shop.yaml").display().to_string()]);
    assert_eq!(check.stderr.matches("BTN-0029").count(), group.passwords.len() - 1, "all but the typed one: {check:?}");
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

    let of_admin = read_commands(world, "shop-1", "adam", OperatorRole::Admin, &group.typed_input);
    assert!(group.passwords.iter().all(|password| of_admin.contains(password)), "{of_admin}");
    for (name, role) in [("vera", OperatorRole::Viewer), ("otto", OperatorRole::Operator)] {
        group.assert_hidden(name, &read_commands(world, "shop-1", name, role, &group.typed_input));
        group.assert_hidden(name, &read_console(world, "shop-1", name, role, &group.typed_input));
    }

    // The run still holds the passwords after they have been removed from the files.
    assert_eq!(world.baton(&["abort", "shop-1", "-r", "done"]).code, 0);
    world.wait_for_end("shop-1", "aborted");
    baton_system_tests::procedure::define(world, &[("work", "runbook: work\nsteps:\n  - confirm: Done?\n")]);
    let shown = world.baton_as("vera", OperatorRole::Viewer, &["show", "shop-1", "-o", "json"]).stdout;
    assert!(shown.contains("[hidden]"), "{shown}");
    group.assert_hidden("an earlier run", &shown);
}

const TOKEN: &str = "q7Zr2mXw9KpL4vBn8TcY6hJd3GsF5aEu1NiO0xRb";

const KEY: [&str; 2] = ["MIIEvQIBADANBg", "kqhkiG9w0BAQEF"];

/// Applies a runbook that waits at a gate and then fails. Both the command line and the last line of output are long
/// enough to be cut within a token.
fn define_long_command(world: &TestInstallation) {
    let arguments = format!("'${{vars.private_key}}'{}", ", '${vars.api_token}'".repeat(12));
    let runbook = format!(
        "runbook: work\ninputs: {{ note: {{ default: x }} }}\nsteps:\n  - {}  \
         - {{ on: app, exec.run: {{ argv: [/bin/sh, -c, 'echo \"$0\" $*; exit 1', {arguments}] }} }}\n",
        gate("app", "first")
    );
    write(world, "", &[("work", &runbook)]);

    let variables = format!("vars: {{ api_token: {TOKEN}, private_key: {:?},", KEY.join("\n"));
    world.write("shop.yaml", &world.read("shop.yaml").replace("vars: {", &variables));
    world.apply("shop");
}

#[track_caller]
fn assert_no_part_shown(password: &str, text: &str) {
    for part in (6..=password.len()).map(|end| &password[end - 6..end]) {
        assert_eq!(text.lines().find(|line| line.contains(part)), None, "{part} is shown");
    }
    assert!(text.contains("[hidden]"), "{text}");
}

/// Passwords must be hidden in shortened and joined text too, and as soon as the access file lowers a role.
fn check_parts_are_hidden_from_former_admin(world: &TestInstallation, received: &ReceivedMessages<Value>) {
    define_long_command(world);
    let run = world.start_run(&["run", "shop", "work"]);
    let mut watch = world.cluster.command(&["watch", &run, "-o", "json"]);
    watch.env("BATON_IDENTITY", world.cluster.operator("former", OperatorRole::Admin).unwrap());
    let mut watch = in_background(watch, &world.path("watched"));
    eventually("the first update", || if world.lines("watched") > 0 { Ok(()) } else { Err(String::new()) });

    world.write("access.yaml", "access: { former: { role: viewer } }\n");
    world.apply("access");
    world.release("first");
    assert_eq!(watch.wait().unwrap().code(), Some(3));
    let watched = world.read("watched");
    assert_no_part_shown(TOKEN, watched.lines().rfind(|line| line.starts_with('{')).unwrap());

    let notifications = eventually("the notification of the halt", || {
        let all = Vec::from_iter(received.lock().unwrap().iter().map(Value::to_string));
        let has_halt = all.iter().any(|text| text.contains(&run) && text.contains("/bin/sh -c"));
        if has_halt { Ok(all.concat()) } else { Err(all.concat()) }
    });
    let commands = read_commands(world, &run, "former", OperatorRole::Admin, "note=x");
    let console = read_console(world, &run, "vera", OperatorRole::Viewer, "note=x");
    for text in [notifications, commands, console] {
        [TOKEN, KEY[0], KEY[1]].iter().for_each(|password| assert_no_part_shown(password, &text));
    }
}

#[test]
fn planted_passwords_are_hidden_from_viewers_and_operators() {
    let world = TestInstallation::start(&HOSTS);
    let received = ReceivedMessages::default();
    let port = webhook_server(Ipv4Addr::LOCALHOST, received.clone(), Arc::new(AtomicBool::new(true)));
    world.write(
        "notices.yaml",
        &format!("notices: test\nchannels: {{ all: {{ webhook: 'http://127.0.0.1:{port}/', from: info }} }}\n"),
    );
    world.apply("notices");

    check_planted_passwords(&world, &received);
    check_parts_are_hidden_from_former_admin(&world, &received);
}
