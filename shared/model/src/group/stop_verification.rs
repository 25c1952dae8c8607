//! Checks that an agent can verify that a primary-only (`exclusive`) component has stopped. The exit code of a database
//! client usually cannot show this. The client returns the same code for a stopped server and for a failed login.
//!
//! This check only warns, so that already stored groups keep working.

use serde_json::{Value, json};

use super::{Group, GroupConfigIssue, MonitoredComponent};
use crate::{
    action::Capability,
    action::exec::AMBIGUOUS_EXIT_CODES,
    expression::{Expression, ExpressionScope},
    ids::ComponentName,
};

impl Group {
    /// Finds primary-only components that the agent could mistake for stopped while they are still serving. Only groups
    /// with a lease are checked.
    pub fn unverifiable_stops(&self) -> Vec<GroupConfigIssue> {
        let exclusive = self.components.iter().filter(|(_, component)| self.lease.is_some() && component.exclusive);
        exclusive.filter_map(|(name, own)| check_stop(name, own).or_else(|| check_kill_target(name, own))).collect()
    }
}

fn check_kill_target(name: &ComponentName, component: &MonitoredComponent) -> Option<GroupConfigIssue> {
    component.stop_action_that(Capability::RunsProgram)?;
    let can_kill =
        component.stop_action_that(Capability::KillsServer).is_some() || component.probe.get("process").is_some();
    (!can_kill).then(|| GroupConfigIssue {
        code: btn::NOTHING_TO_KILL,
        key_path: ["components", name.as_str(), "stop"].map(str::to_owned).to_vec(),
        message: format!("if the stop command of {name} hangs, the agent has nothing to kill when the lease expires"),
        remedy: "stop it with service.stop, process.stop, pg.stop or mysql.stop, or give it a process probe".to_owned(),
    })
}

fn check_stop(name: &ComponentName, component: &MonitoredComponent) -> Option<GroupConfigIssue> {
    let (action, params) = component.stop_action_that(Capability::RunsProgram)?;
    let is_given = |params: &Value, key: &str| params.get(key).is_some_and(|value| !value.is_null());
    if ["unless", "creates"].iter().any(|key| is_given(&params, key)) {
        return None;
    }
    let expect = match params.get("expect").and_then(Value::as_str) {
        // An expression that contains a template can only be checked during planning.
        Some(expect) => Some(Expression::parse(expect).ok()?),
        None => None,
    };
    let reads = expect.as_ref().map(Expression::references).unwrap_or_default();
    // If `expect` checks the stop command's output, the stop counts as verified.
    if reads.iter().any(|name| name != "exit_code") {
        return None;
    }
    let is_expected = |code: i32| {
        let scope = ExpressionScope::from([("exit_code".to_owned(), json!(code))]);
        expect.as_ref().is_none_or(|expect| expect.holds(&scope) == Ok(true))
    };
    let (kind, probe_params) = component.probe.as_object()?.iter().next()?;
    let remedy = match kind.as_str() {
        // Service and process probes are reliable, because the service manager or the kernel knows whether the
        // component is running.
        "service" | "process" => return None,
        "command" if is_given(probe_params, "stopped") => return None,
        "command" => {
            "add a check to its command probe that confirms the stop, such as stopped: \
             stderr.contains('Connection refused')"
        }
        _ => "add a check to the exec.run that confirms the stop, such as expect: exit_code == 0",
    };
    let codes = params.get("exit_codes").and_then(Value::as_array).filter(|codes| !codes.is_empty());
    // Without `exit_codes`, only 0 means success, unless `expect` uses the exit code.
    let is_listed = |code: i32| {
        let has = |codes: &Vec<Value>| codes.iter().any(|one| one.as_i64() == Some(i64::from(code)));
        codes.map_or(!reads.is_empty(), has)
    };
    let code = AMBIGUOUS_EXIT_CODES.into_iter().find(|code| is_listed(*code) && is_expected(*code))?;
    let key = if codes.is_some() { "exit_codes" } else { "expect" };
    let key_path_parts = ["components", name.as_str(), "stop", &action, key];
    Some(GroupConfigIssue {
        code: btn::UNVERIFIABLE_STOP,
        key_path: key_path_parts.map(str::to_owned).to_vec(),
        message: format!(
            "{name} could be mistaken for stopped while it is running: a client that is rejected, e.g. for \
             a wrong password, also exits with {code}"
        ),
        remedy: remedy.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use crate::parse::parse_group;

    #[test]
    fn warns_if_stop_command_exit_code_may_hide_failure() {
        const COMMAND: &str = "command: { argv: [/bin/ask] }";
        const PROVEN: &str = "command: { argv: [/bin/ask], stopped: exit_code == 3 }";
        const LEASE: &str = "lease: 10s";
        for (lease, probe, stop, expected) in [
            (LEASE, COMMAND, "exit_codes: [0, 1]", 1),
            (LEASE, "sql: { connection: { host: h, database: d, user: u }, sql: select 1 }", "exit_codes: [2]", 1),
            // Exit code 3 is accepted as proof of the stop, because a failed login does not produce it.
            (LEASE, COMMAND, "exit_codes: [0, 3]", 0),
            (LEASE, COMMAND, "repeatable: true", 0),
            (LEASE, COMMAND, "exit_codes: [0, 1], expect: exit_code == 0 || stderr.contains('Connection refused')", 0),
            (LEASE, COMMAND, "expect: 'exit_code in [0, 1]'", 1),
            (LEASE, COMMAND, "exit_codes: [0, 1], expect: 'exit_code < 3'", 1),
            (LEASE, COMMAND, "exit_codes: [0, 1], expect: exit_code == 0", 0),
            (LEASE, COMMAND, "expect: exit_code == 3", 0),
            (LEASE, COMMAND, "expect: 'true'", 0),
            (LEASE, PROVEN, "expect: 'exit_code in [0, 1]'", 0),
            (LEASE, COMMAND, "exit_codes: [0, 1], unless: { argv: [/bin/is-stopped] }", 0),
            (LEASE, PROVEN, "exit_codes: [0, 1]", 0),
            (LEASE, "process: { program: redis-server }", "exit_codes: [0, 1]", 0),
            ("", COMMAND, "exit_codes: [0, 1]", 0),
        ] {
            let text = format!(
                "group: shop\nprimary: a\nmembers: {{ a: {{ hosts: {{ db: h1 }} }} }}\nhosts: {{ h1: {{ address: 10.0.0.1 }} }}\n\
                 {lease}\ncomponents:\n  writes:\n    on: db\n    exclusive: true\n    probe: {{ {probe} }}\n    \
                 stop: {{ exec.run: {{ argv: [/bin/stop], {stop} }} }}\n"
            );
            let group = parse_group("shop.yaml", &text).unwrap_or_else(|faults| panic!("{text}{faults:#?}"));
            let count = |code| group.unverifiable_stops().iter().filter(|issue| issue.code == code).count();
            assert_eq!(count(btn::UNVERIFIABLE_STOP), expected, "{text}");

            let has_nothing_to_kill = lease == LEASE && expected == 0 && !probe.starts_with("process");
            assert_eq!(count(btn::NOTHING_TO_KILL), usize::from(has_nothing_to_kill), "{text}");
        }
    }
}
