//! Tests site moves and pauses with the `baton` command, on real coordinators and agents.

use std::fs;

use baton_system_tests::{TestInstallation, code_blocks::read_code_blocks, world::CommandOutput};

const HOW_TO: &str = "how-to/site-move.md";
const SWITCHOVER: &str = "switchover --from east --to west --yes";

/// An action that appends a line to the file `effects`. It fails while the file `GROUP.NAME.fails` exists.
fn action(name: &str, detail: &str) -> String {
    let script = r#"test ! -e "$0/$1.fails" && echo "$1$2" >> "$0/effects""#;
    format!(
        "exec.run: {{ argv: [/bin/sh, -c, '{script}', '${{vars.files}}', '${{group.name}}.{name}', '{detail}'], repeatable: true }}"
    )
}

fn write_group(world: &TestInstallation, name: &str, more: &str) -> String {
    let detail = if more.contains("[orders]") { "@${dependencies.orders.database.name}${input.tag}" } else { "" };
    let (stop, undo, start) = (action("stop", ""), action("undo", ""), action("start", detail));
    let steps = format!(
        "inputs: {{ tag: {{ type: string, default: '' }} }}\nsteps:\n  - {{ on: old.database, {stop}, undo: {{ {undo} }} }}\n  \
         - role.transfer: {{}}\n  - {{ on: new.database, {start} }}\n"
    );
    world.write(&format!("{name}-planned.yaml"), &format!("runbook: switchover\n{steps}"));
    world.write(&format!("{name}-forced.yaml"), &format!("runbook: failover\nkind: forced\n{steps}"));
    let text = format!(
        "group: {name}\nprimary: e\nmembers:\n  e: {{ site: east, hosts: {{ database: db1 }} }}\n  \
         w: {{ site: west, hosts: {{ database: db2 }} }}\n{more}\n\
         hosts: {{ db1: {{ address: 127.0.0.1 }}, db2: {{ address: 127.0.0.2 }} }}\nvars: {{ files: {:?} }}\n\
         runbooks: {{ switchover: {name}-planned.yaml, failover: {name}-forced.yaml, force: {name}-forced.yaml }}\n",
        world.path("")
    );
    world.write(&format!("{name}.yaml"), &text).display().to_string()
}

fn edit(world: &TestInstallation, file: &str, from: &str, to: &str) {
    world.write(file, &world.read(file).replace(from, to));
}

/// Defines `web`, which depends on `orders`, and the unrelated `mail`.
fn define(world: &TestInstallation) {
    let files = [("web", "depends_on: [orders]"), ("orders", ""), ("mail", "")]
        .map(|(name, more)| write_group(world, name, more));
    expect(world, 0, &format!("apply {}", files.join(" ")));
}

fn start() -> TestInstallation {
    let world = TestInstallation::start(&["db1", "db2"]);
    define(&world);
    world
}

/// Moves the groups back from the west, and forgets the effects so far.
fn move_back(world: &TestInstallation) {
    expect(world, 0, "switchover --from west --to east --yes");
    world.write("effects", "");
}

#[track_caller]
fn expect(world: &TestInstallation, exit: i32, command: &str) -> CommandOutput {
    let output = world.baton(&Vec::from_iter(command.split(' ')));
    assert_eq!(output.code, exit, "{command}: {output:?}");
    output
}

fn effects(world: &TestInstallation) -> String {
    let all = fs::read_to_string(world.path("effects")).unwrap_or_default();
    Vec::from_iter(all.lines().filter(|line| !line.starts_with("mail"))).join(" ")
}

fn primaries(world: &TestInstallation) -> [serde_json::Value; 3] {
    ["orders", "web", "mail"].map(|group| world.json(&["status", group])["primary"].clone())
}

#[test]
fn site_switchover_moves_groups_in_dependency_order() {
    let world = start();
    check_rehearsal_is_only_a_dry_run(&world);
    check_invalid_dependencies_are_refused(&world);
    define(&world);

    check_dependency_order(&world);
    move_back(&world);
    check_options_select_groups_runbooks_and_members(&world);
}

#[test]
fn halted_site_move_can_be_aborted_or_continued() {
    let world = start();
    check_paused_move_is_stepped_and_aborted(&world);
    move_back(&world);
    check_repeated_command_moves_remaining_groups(&world);
    move_back(&world);
    check_drill_with_skipped_failure_is_no_pass(&world);
}

fn check_dependency_order(world: &TestInstallation) {
    let plan = expect(world, 0, "plan --from east --to west switchover").stdout;
    assert!(plan.contains("while it and orders move") && plan.contains("3 groups will move"), "{plan}");
    expect(world, 5, "switchover --from east --to west");
    assert!(expect(world, 0, "plan orders switchover").stdout.contains("web depends on orders"));
    expect(world, 0, &format!("{SWITCHOVER} -i web:tag=! -r <work>"));
    assert_eq!(effects(world), "web.stop orders.stop orders.start web.start@db2!");
    assert_eq!(primaries(world), ["w"; 3]);
    assert!(expect(world, 0, SWITCHOVER).stderr.contains("No group is left"));
    assert_eq!(world.json(&["runs", "--sites"]).as_array().map(Vec::len), Some(1));
    assert_eq!(world.show("site/east-1")["phase"], "succeeded");
    let report = expect(world, 0, "report site/east-1").stdout;
    assert!(report.contains("web moved from e to w") && report.contains("&lt;work&gt;") && !report.contains("<work>"));
    assert!(expect(world, 0, "audit export").stdout.contains("start site/east-1: switchover from east to west"));
}

fn check_repeated_command_moves_remaining_groups(world: &TestInstallation) {
    let failure = world.write("orders.stop.fails", "");
    assert!(expect(world, 3, SWITCHOVER).stdout.contains("waits for its dependencies: orders"));
    assert_eq!(primaries(world), ["e", "e", "w"]);
    expect(world, 1, "abort orders-2 -r test --watch");
    assert!(expect(world, 3, "watch site/east-3").stdout.contains("the primary of orders is e"));
    fs::remove_file(failure).expect("the file exists");
    let failure = world.write("web.start.fails", "");
    assert!(expect(world, 3, SWITCHOVER).stdout.contains("web needs an operator"));
    fs::remove_file(failure).expect("the file exists");
    expect(world, 0, "retry web-2");
    expect(world, 0, "watch site/east-4");
    assert_eq!(effects(world), "web.stop orders.undo orders.stop orders.start web.start@db2");
}

fn check_paused_move_is_stepped_and_aborted(world: &TestInstallation) {
    let failure = world.write("web.stop.fails", "");
    expect(world, 3, SWITCHOVER);
    expect(world, 0, "pause site/east-1 --reason test");
    fs::remove_file(failure).expect("the file exists");
    expect(world, 3, "retry web-1 --watch");
    assert_eq!(effects(world), "web.stop");
    expect(world, 3, "pause orders-1 --before 2 --reason test --watch");
    assert!(expect(world, 0, "status orders").stdout.contains("orders-1 (switchover) is paused"));
    expect(world, 1, "abort site/east-1 --reason test --watch");
    assert_eq!(effects(world), "web.stop orders.stop orders.undo web.undo");
    assert_eq!(primaries(world), ["e", "e", "w"]);
}

fn check_options_select_groups_runbooks_and_members(world: &TestInstallation) {
    edit(
        world,
        "mail.yaml",
        "\n\nhosts: {",
        "\n  x: { site: west, hosts: { database: db3 } }\nhosts: { db3: { address: 127.0.0.3 },",
    );
    world.apply("mail");
    for (options, exit, expected) in [
        ("", 5, "--member mail=MEMBER"),
        (" --member mail=e", 5, "no member \"e\" at site west"),
        (" --except mail --runbook orders=force", 5, "cannot be part of a switchover"),
        (" --except mial", 2, "no group matches \"mial\""),
        (" --override window=now", 2, "GROUP:window="),
        (" --only mail --member mail=w --accept-data-loss=west", 5, "expected the site name \"east\""),
    ] {
        let output = expect(world, exit, &format!("{SWITCHOVER}{options}"));
        assert!(output.stderr.contains(expected), "{output:?}");
    }
    expect(world, 2, "plan --from eats --to west failover").assert_error(2, "BTN-0271", &["known: east, west"]);
    assert_eq!(primaries(world), ["e"; 3]);
    let failover = "failover --from east --to west --yes --accept-data-loss=east";
    let partial = expect(world, 1, &format!("{failover} --member mail=w --runbook orders=missing")).stdout;
    assert!(partial.contains("web was left behind"), "{partial}");
    assert_eq!(primaries(world), ["e", "e", "w"]);
    expect(world, 0, &format!("{failover} --only ord*,web --runbook orders=force"));
    assert_eq!(primaries(world), ["w"; 3]);
    assert_eq!(world.show("orders-3")["runbook"], "force");
}

fn check_invalid_dependencies_are_refused(world: &TestInstallation) {
    let refuses = |file: &str, expected: [&str; 2]| {
        let output = expect(world, 2, &format!("apply {file}"));
        assert!(expected.iter().all(|text| output.stderr.contains(text)), "{output:?}");
    };
    // "let" makes the CLI expand the file, which changes the lines that the coordinators see.
    for expansion in ["", "\nlet: {}"] {
        refuses(
            &write_group(world, "orders", &format!("depends_on: [web]{expansion}")),
            ["orders.yaml:6:", "orders -> web -> orders"],
        );
        refuses(
            &write_group(world, "mail", &format!("depends_on: [ordrs]{expansion}")),
            ["mail.yaml:6:", "did you mean \"orders\""],
        );
        let file = write_group(world, "web", &format!("depends_on: [orders]{expansion}"));
        edit(world, "web.yaml", "site: west", "site: wset");
        refuses(&file, ["web.yaml:5:", "unknown site \"wset\""]);
    }
    let file = write_group(world, "web", "depends_on: [orders]");
    edit(world, "web-forced.yaml", "orders.database", "orders.databse");
    refuses(&file, ["web-forced.yaml:7:", "databse"]);
    let mut examples = read_code_blocks(HOW_TO).into_iter().filter(|block| block.language == "yaml");
    for file in ["web.yaml", "web-switchover.yaml"] {
        world.write(file, &examples.next().expect("an example").text);
    }
    world.apply("web");
    assert!(expect(world, 0, "plan web switchover -o json").stdout.contains(r#""/db/host": "127.0.0.1""#));
}

fn check_rehearsal_is_only_a_dry_run(world: &TestInstallation) {
    let output = expect(world, 0, "rehearse --site west --reason audit").stdout;
    assert_eq!(output.matches("only a dry run of the failover to w").count(), 3, "{output}");
    expect(world, 2, "rehearse --site east").assert_error(2, "BTN-0817", &["no group has a standby at site east"]);
    assert_eq!((effects(world).as_str(), world.json(&["runs"])), ("", serde_json::json!([])));
}

fn check_drill_with_skipped_failure_is_no_pass(world: &TestInstallation) {
    world.write("web.start.fails", "");
    expect(world, 3, "drill start --from east --to west --except mail --stay 1h -r audit --yes");
    expect(world, 0, "skip web-4 -r test --watch");
    let view = world.show("web-4");
    assert!(view["steps"].to_string().contains("operator: test"), "the author and reason of the skip: {view}");
    let evidence = expect(world, 0, "report --evidence web").stdout;
    assert!(evidence.contains("web-4 did not succeed") && evidence.contains("a promotion of w"), "{evidence}");
}

mod long {
    use std::{process::Command, time::Duration};

    use super::*;

    const DRILLS: &str = "windows: { noon: { from: '12:00', to: '12:01', time_zone: UTC } }\n\
                          drills: { every: 90d, window: noon, stay: 1s }";
    const THERE_AND_BACK: &str =
        "web.stop orders.stop orders.start web.start@db2 web.stop orders.stop orders.start web.start@db1";

    /// Also forgets the effects of the drill.
    fn wait_for_failback(world: &TestInstallation, site_move: &str) {
        baton_test_kit::poll::poll_until(Duration::from_secs(150), "the failback", || {
            let (effects, scheduled) = (effects(world), world.json(&["schedule", "list"]));
            anyhow::ensure!(effects == THERE_AND_BACK && primaries(world) == ["e"; 3], "{effects}; {scheduled}");
            Ok(())
        })
        .expect("the drill ends");
        expect(world, 0, &format!("watch {site_move}"));
        world.write("effects", "");
    }

    fn check_drill_of_database_moves_dependents(world: &TestInstallation) {
        write_group(world, "orders", DRILLS);
        world.apply("orders");
        let terminal = format!(
            "echo no | script -qec 'exec {:?} drill start orders -r audit' /dev/null",
            world.cluster.command(&[]).get_program()
        );
        let declined =
            Command::new("sh").args(["-c", &terminal]).envs(world.cluster.environment()).output().expect("sh runs");
        let shown = String::from_utf8_lossy(&declined.stdout);
        assert!(
            declined.status.code() == Some(5) && shown.contains("2 groups will move") && shown.contains("Type yes"),
            "{shown}"
        );
        assert_eq!(world.json(&["schedule", "list"]), serde_json::json!([]));
        expect(world, 0, "drill start orders --reason audit");
        wait_for_failback(world, "site/west-6");
        let evidence = world.json(&["report", "--evidence"]);
        let drills = Vec::from_iter((0..3).map(|group| evidence[1]["groups"][group]["drill"]["run"].as_str()));
        assert_eq!(drills, [None, Some("orders-5"), Some("web-5")], "{evidence:#}");
    }

    fn check_only_drills_count_as_evidence(world: &TestInstallation) {
        expect(world, 5, "drill start --from east --to west --reason audit");
        expect(
            world,
            0,
            "drill start --from east --to west --except mail --member web=w --stay 1s --reason audit --yes",
        );
        wait_for_failback(world, "site/west-2");
        expect(world, 0, "switchover mail --yes");
        expect(world, 0, "switchover mail --yes");
        let evidence = expect(world, 0, "report --evidence mail").stdout;
        assert!(evidence.contains("Last drill\n      none recorded") && evidence.contains("the RTO"), "{evidence}");
        expect(world, 0, &format!("report --evidence --to {}", world.path("tests.html").display()));
        assert!(world.read("tests.html").contains("web-1 moved the role to w"));
    }

    fn check_drill_starts_at_its_time(world: &TestInstallation) {
        let date = Command::new("date").args(["--date=70 seconds", "+%Y-%m-%dT%H:%M"]).output();
        let at = String::from_utf8(date.expect("date runs").stdout).expect("text");
        expect(
            world,
            0,
            &format!(
                "drill start --from east --to west --except mail --stay 1s --reason audit --yes --at {}",
                at.trim()
            ),
        );
        assert_eq!(effects(world), "");
        wait_for_failback(world, "site/west-4");
    }

    #[test]
    fn drills_move_groups_there_and_back() {
        let world = start();
        check_only_drills_count_as_evidence(&world);
        check_drill_starts_at_its_time(&world);
        check_drill_of_database_moves_dependents(&world);
    }
}
