//! Checks the output of `baton policy` with the agent's own policy code, against real plans.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use baton_agent::policy::{Policy, PolicyRequirement, policy_requirements};
use baton_cli::{files::load_files, policy::format_policies};
use baton_model::{
    action::Action,
    assignment::HostRole,
    expression::{ExpressionScope, render},
    group::{ComponentProbe, Group},
    ids::{Epoch, HostName},
    lint::{normalize_path, resolve_runbook_path},
    parse::{parse_group, parse_runbook},
    plan::{ExecutionPlan, PlanStep, PlannedTask, StepOperation},
    policy::{CommandLine, probe_actions, systemd_services},
    runbook::{Runbook, RunbookInputType},
    time::Moment,
};
use baton_planner::{GroupPlanningState, PlanRequest, assign, sample};
use baton_test_kit::{products, repository};
use serde_json::{Value, json};

/// What the agent of one host will check against its policy.
#[derive(Default)]
struct HostChecks {
    requirements: Vec<PolicyRequirement>,
    start_conditions: Vec<String>,
}

impl HostChecks {
    fn add(&mut self, action: &Action) {
        let mut found = policy_requirements(action);
        let file_in = |directory: &String| PolicyRequirement::Path(format!("{directory}/log.trn"));
        if let Action::MssqlLogShippingCopy(copy) = action {
            found.extend([&copy.source, &copy.destination].map(file_in));
        }
        if let Action::MySqlStop(stop) = action {
            found.push(PolicyRequirement::Process(stop.server.flavor.server_program().to_owned()));
        }
        found.retain(|requirement| !self.requirements.contains(requirement));
        self.requirements.extend(found);
    }

    /// Returns the policy's first refusal.
    fn refusal(&self, policy: &str) -> Option<String> {
        let policy = Policy::parse(Path::new("policy.toml"), policy).expect("a valid policy");
        assert_eq!(policy.warnings(), [""; 0]);
        let conditions = self.start_conditions.iter().try_for_each(|service| policy.check_start_condition(service));
        policy.check(&self.requirements).and(conditions).err().map(|fault| fault.message)
    }
}

fn input_combinations(group: &Group, runbook: &Runbook) -> Vec<BTreeMap<String, String>> {
    let mut combinations = vec![BTreeMap::new()];
    for (name, input) in &runbook.inputs {
        let members = group.members.keys().map(ToString::to_string);
        let values: Vec<String> = match input.kind {
            RunbookInputType::Boolean => vec!["true".to_owned(), "false".to_owned()],
            RunbookInputType::Choice => input.choices.clone(),
            RunbookInputType::Member => members.collect(),
            RunbookInputType::String if name == "member" => members.collect(),
            RunbookInputType::String if name == "provider" => vec!["sp-a".to_owned(), "sp-b".to_owned()],
            RunbookInputType::List if input.required => vec![group.vars[name].to_string()],
            _ => continue,
        };
        let with_value = |others: &BTreeMap<String, String>, value: &String| {
            others.clone().into_iter().chain([(name.clone(), value.clone())]).collect::<BTreeMap<_, _>>()
        };
        combinations =
            combinations.iter().flat_map(|others| values.iter().map(|value| with_value(others, value))).collect();
    }
    combinations
}

/// Results that the products insert into commands, as real servers return them: a usual set and an awkward one.
fn step_results() -> [Value; 2] {
    let output = |text: &str| json!({ "output": text, "exit_code": 0 });
    let time = output("20270105T101112.000001Z");
    let no_rows = json!({ "rows": [] });
    let rows = json!({ "rows": [{ "name": "public.a" }, { "name": "\"my data\".\"B/C\"" }] });
    [
        json!({
            "time": time, "tables": output(""), "ignored": output(""), "login": output(""),
            "placeholders": output(""), "from_files": output(""), "chosen": { "executed": "" },
            "source_needs": null, "unreplicated": no_rows, "missing": no_rows,
        }),
        json!({
            "time": time, "tables": output("lock\nhistory"), "login": null, "from_files": output("--ssl-ca=/etc/ca.pem"),
            "ignored": output("ignore-table=\"shop.a\"\nignore-table=\"my shop.b\\\"\""),
            "placeholders": output("CREATE OR REPLACE VIEW `my shop`.`a``;` AS SELECT * FROM t;\n\
                                    CREATE OR REPLACE VIEW `shop`.`b` AS SELECT * FROM t;"),
            "chosen": { "executed": "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5:7,4e11fa47-71ca-11e1-9e33-c80aa9429562:1" },
            "source_needs": { "rows": [{ "large_objects": 900 }] }, "unreplicated": rows, "missing": rows,
        }),
    ]
}

fn params_during_runs(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask) -> Vec<Value> {
    if !task.deferred || task.params.get("argv").is_none() {
        // A deferred parameter that is not a string cannot be parsed before the run.
        let is_usable = !task.deferred || Action::parse(&task.action, &task.params).is_ok();
        return Vec::from_iter(is_usable.then(|| task.params.clone()));
    }
    // Only these keys matter to a policy.
    let keys = ["argv", "environment", "stdin", "user", "directory", "unless", "creates"];
    let command: Value = keys.into_iter().filter_map(|key| Some((key, task.params.get(key)?.clone()))).collect();
    let render_with = |results: Value| {
        let mut scope = plan.scope.clone();
        scope.extend(serde_json::from_value::<ExpressionScope>(results).expect("results"));
        scope.insert("host".to_owned(), plan.scope["hosts"][task.host.as_str()].clone());
        scope.insert("item".to_owned(), step.item.clone().unwrap_or_default());
        render(&command, &scope, &BTreeSet::new()).expect("step_results has what the command reads").value
    };
    step_results().map(render_with).into()
}

fn collect_checks(files: &[(String, String)]) -> BTreeMap<HostName, HostChecks> {
    let (path, text) = &files[0];
    let group = parse_group(path, text).expect("a group");
    let mut checks: BTreeMap<HostName, HostChecks> = BTreeMap::new();
    let parse =
        |action: &str, params| Action::parse(action, &params).unwrap_or_else(|error| panic!("{error}: {params}"));
    let mut outcomes = BTreeMap::new();
    for primary in group.members.keys() {
        let state = GroupPlanningState {
            primary: primary.clone(),
            epoch: Epoch(7),
            revision: 1,
            // Horizon DaaS promotes only after a failover has stored this fact.
            facts: BTreeMap::from([("evidence".to_owned(), json!({}))]),
            member_statuses: BTreeMap::new(),
            dependencies: Default::default(),
            primary_settings: None,
        };
        for (host, assignment) in assign::assignments(&group, &state, |_| HostRole::Standby) {
            let checks = checks.entry(host).or_default();
            for component in &assignment.components {
                let probe = component.probe.as_ref().expect("a probe");
                probe_actions(probe).iter().for_each(|action| checks.add(action));
                let Some(stop) = &component.stop else { continue };
                checks.add(&parse(&stop.action, stop.params.clone()));
                if stop.action != "exec.run" {
                    checks.start_conditions.extend(systemd_services(component));
                }
                if let (ComponentProbe::Process(selector), "service.stop") = (probe, stop.action.as_str()) {
                    checks.requirements.extend(selector.program.clone().map(PolicyRequirement::Process));
                }
            }
        }
        for query in
            sample::sample_queries(&group, &state).into_iter().chain(sample::comparison_queries(&group, &state))
        {
            let sampled = query.action.expect("a query");
            checks.entry(query.host).or_default().add(&parse(&sampled.action, sampled.params));
        }
        for (name, file) in &group.runbooks {
            let path = resolve_runbook_path(path, file);
            let (_, text) = files.iter().find(|(other, _)| normalize_path(other) == path).expect("the runbook's file");
            let runbook = parse_runbook(&path, text).expect("a runbook");
            let others = group.members.keys().filter(|member| *member != primary);
            let targets: Vec<_> = if runbook.has_transfer() { others.map(Some).collect() } else { vec![None] };
            let combinations = input_combinations(&group, &runbook);
            for (to, inputs) in
                targets.iter().flat_map(|to| combinations.iter().map(move |inputs| (*to, inputs.clone())))
            {
                let request = PlanRequest {
                    runbook: name.clone(),
                    to: to.cloned(),
                    inputs,
                    reason: String::new(),
                    overrides: runbook
                        .guards()
                        .into_iter()
                        .chain(["window"])
                        .map(|guard| (guard.to_owned(), "test".to_owned()))
                        .collect(),
                    accepted_data_loss: true,
                    now: Moment(0),
                };
                // The planner refuses some inputs, such as rejoining the primary.
                let planned = baton_planner::plan(&group, &runbook, &state, &request);
                let outcome = outcomes.entry(name).or_insert_with(|| planned.clone().map(drop));
                let Ok(plan) = planned else { continue };
                *outcome = Ok(());
                for step in plan.steps() {
                    let own = if let StepOperation::Act { tasks } = &step.work { tasks.as_slice() } else { &[] };
                    for task in own.iter().chain(&step.undo) {
                        for params in params_during_runs(&plan, step, task) {
                            checks.entry(task.host.clone()).or_default().add(&parse(&task.action, params));
                        }
                    }
                }
            }
        }
    }
    assert!(outcomes.values().all(Result::is_ok), "a runbook was never planned: {outcomes:?}");
    checks
}

fn expand(directory: &Path, group: &str) -> Vec<(String, String)> {
    let path = directory.join("group.yaml");
    fs::write(&path, group).expect("written");
    let loaded = load_files(&[path]).expect("readable files");
    assert!(loaded.diagnostics.is_empty(), "{:?}", loaded.diagnostics);
    loaded.files
}

fn assert_complete_and_minimal(policy: &str, checks: &HostChecks) {
    assert_eq!(checks.refusal(policy), None, "{policy}");
    assert!(!policy.contains("cannot be determined"), "{policy}");
    let lines: Vec<&str> = policy.lines().collect();
    for (number, entry) in lines.iter().enumerate().filter(|(_, line)| line.starts_with("    ")) {
        let without = [&lines[..number], &lines[number + 1..]].concat().join("\n");
        assert!(checks.refusal(&without).is_some(), "{entry} is not needed:\n{policy}");
    }
}

#[test]
fn policies_of_product_examples_are_complete_and_minimal() {
    let examples = products::examples();
    assert!(examples.len() >= 9, "{examples:?}");
    for (_, example) in examples {
        // A Linux agent rejects Windows paths.
        let share = r"share: '\\files.litwareinc.com\logshipping\mgc'";
        let group = fs::read_to_string(&example)
            .expect("an example")
            .replace(r"D:\LogShipping\mgc", "/srv/received")
            .replace(share, "share: /srv/share\n  separator: /\n  shell: /opt/pwsh");
        let directory = tempfile::tempdir().expect("a directory");
        let files = expand(directory.path(), &group);
        let policies = format_policies(&files).expect("policies");
        for (host, checks) in collect_checks(&files) {
            assert_complete_and_minimal(&policies[host.as_str()], &checks);
        }
    }
}

/// Returns the checks of the hosts of a product's example, and the first host's generated policy.
fn example(product: &str) -> (BTreeMap<HostName, HostChecks>, String) {
    let variant = if product.starts_with("horizon") { "-provider" } else { "" };
    let file = format!("{product}/example{variant}.yaml");
    let directory = tempfile::tempdir().expect("a directory");
    let files = expand(directory.path(), &repository::read(format!("deploy/products/{file}")));
    let (_, policy) = format_policies(&files).expect("policies").pop_first().expect("a host");
    (collect_checks(&files), policy)
}

#[test]
fn generated_policy_refuses_other_uses_of_its_programs() {
    let with = |line: &CommandLine, change: &dyn Fn(&mut CommandLine)| {
        let mut changed = line.clone();
        change(&mut changed);
        changed
    };
    for product in ["postgresql/3", "mariadb/1", "mysql/1", "horizon-daas/1", "teradata-data-mover/1", "rehearsal/1"] {
        let (mut checks, text) = example(product);
        let policy = Policy::parse(Path::new("policy.toml"), &text).expect("a valid policy");
        let needs = checks.pop_first().expect("a host").1.requirements;
        let lines = Vec::from_iter(needs.iter().filter_map(|need| match need {
            PolicyRequirement::Command(line) => Some(line),
            _ => None,
        }));
        assert!(!lines.is_empty() && !text.contains("programs = "), "{text}");

        for line in lines {
            let mut others = vec![
                with(line, &|line| line.argv.push("--plugin-dir=/tmp".to_owned())),
                with(line, &|line| drop(line.environment.insert("APT_CONFIG".to_owned(), "/tmp/own".to_owned()))),
                with(line, &|line| line.stdin.get_or_insert_default().push_str("\nsystem true")),
                with(line, &|line| line.directory = Some("/usr".to_owned())),
                with(line, &|line| line.user = Some("root".to_owned())),
            ];
            others.extend(line.only_for.map(|_| with(line, &|line| line.only_for = None)));
            for position in 1..line.argv.len() {
                others.push(with(line, &|line| line.argv[position] = "--plugin-dir=/tmp".to_owned()));
                others.push(with(line, &|line| line.argv[position].push_str("/../../etc/own")));
            }
            for other in others {
                assert!(policy.check(&[PolicyRequirement::Command(other.clone())]).is_err(), "{product}: {other}");
            }
        }
    }
}

#[test]
fn mariadb_policy_refuses_option_line_that_the_client_would_split() {
    let (mut checks, text) = example("mariadb/1");
    let policy = Policy::parse(Path::new("policy.toml"), &text).expect("a valid policy");
    let needs = checks.pop_first().expect("a host").1.requirements;
    let dump = needs.iter().find_map(|need| match need {
        PolicyRequirement::Command(line) if line.stdin.as_ref()?.starts_with("[mysqldump]") => Some(line),
        _ => None,
    });
    let allows = |options: String| {
        let mut line = dump.expect("a dump").clone();
        line.stdin = Some(format!("[mysqldump]\n{options}\n"));
        policy.check(&[PolicyRequirement::Command(line)]).is_ok()
    };

    assert!(allows(format!("ignore-table=\"{0}.{0}\"", "ü".repeat(64))));
    assert!(!allows(format!("ignore-table={}", "a".repeat(4094))));
    assert!(!allows("ignore-table=a.b".repeat(300)));
}

#[test]
fn database_host_may_run_the_probes_of_its_peers() {
    for product in ["postgresql/3", "mariadb/1"] {
        let (mut checks, policy) = example(product);
        let (_, mut peer) = checks.pop_last().expect("a host");
        let is_probe = |line: &CommandLine| line.argv.iter().any(|one| one == "-q" || one == "SELECT @@read_only");
        peer.requirements.retain(|need| matches!(need, PolicyRequirement::Command(line) if is_probe(line)));
        assert_eq!((peer.requirements.len(), peer.refusal(&policy)), (1, None), "{policy}");
    }
}

#[test]
fn sample_policies_allow_their_products() {
    for (product, sample) in [("postgresql/2", "products/postgresql"), ("horizon-daas/1", "samples")] {
        let policy = repository::read(format!("deploy/{sample}/policy.toml"));
        for (host, mut checks) in example(product).0 {
            checks.requirements.retain(|need| matches!(need, PolicyRequirement::Command(_)));
            checks.start_conditions.clear();
            assert_eq!(checks.refusal(&policy), None, "{product} on {host}");
        }
    }
}

#[test]
fn special_characters_in_values_are_matched_literally() {
    let directory = tempfile::tempdir().expect("a directory");
    let runbook = r#"runbook: work
steps:
  - { on: app, service.stop: { name: 'shop*' } }
  - { on: app, file.backup: { path: '/srv/[a]/./it''s "a\b"?' } }
  - { on: app, file.digest: { paths: ['/srv/conf/[ab].conf'] } }
  - { on: app, exec.run: { argv: [/opt/bin/run], directory: /srv/work/, environment: { PATH: bin, LD_PRELOAD: x, Path: x } } }
  - { on: app, exec.run: { argv: [/opt/bin/run], directory: /opt } }
  - { on: app, http.request: { method: POST, url: 'http://[::1]:8080/drain?pool=a' } }
  - { on: app, process.stop: { program: run, watchdogs: [{ program: watchdog }] } }
"#;
    fs::write(directory.path().join("work.yaml"), runbook).expect("written");
    let group = "group: shop\nprimary: a\nmembers: { a: { hosts: { app: web1 } }, b: { hosts: { app: web2 } } }\n\
        hosts: { web1: { address: 10.0.0.1 }, web2: { address: 10.0.0.2 } }\nrunbooks: { work: work.yaml }\n";
    let files = expand(directory.path(), group);
    let text = &format_policies(&files).expect("policies")["web1"];
    let mut checks = collect_checks(&files).remove("web1").expect("the host");
    checks.requirements.push(PolicyRequirement::Path("/srv/conf/a.conf".to_owned()));
    assert_complete_and_minimal(text, &checks);
    let policy = Policy::parse(Path::new("policy.toml"), text).expect("a valid policy");
    assert!(policy.check_service("shop2").is_err() && policy.check_path(r#"/srv/a/it's "a\b"x"#).is_err(), "{text}");
}
