//! Checks that the bytes which the engine stores at released feature levels never change: states, command results and
//! audit lines.
//!
//! The expected digests must never be updated. The commands are generated here as JSON in their on-disk format, so that
//! changing a shared fixture or a library cannot affect the digests. Below level 7, they cover all but the wording of the
//! state's messages, which a replay renews.

use baton_engine::{
    apply::{LogPosition, apply_with_audit},
    codec,
    command::Proposal,
    due::pending_work,
    state::ReplicatedState,
};
use baton_model::{digest::Digest, plan::ExecutionPlan, time::Moment};
use serde_json::{Value, json};

mod since_level_7;

/// For each released feature level: its number, how many command sequences are generated, and the expected digest of
/// everything those sequences store.
const RECORDED: [(u32, u64, &str); 9] = [
    (1, 20, "c3aaa8cf533b3a50c8d3905d7cd4b363ac560dbeba1f6b567ee0f1e573e778d7"),
    (2, 20, "193b5d1c295bcc91a6ba627244955f84e115b76bc57eccdeedc10dece7031e8c"),
    (3, 20, "43b025e925a1847be7f68df352b61a60ab9b31a842c396e6bda20bfbf9ae0009"),
    (4, 20, "1a790050913b8a5dedc1366cfc9e681718447e47b79b7ea38f672a8d7deff82e"),
    (5, 20, "fd873c5a26549349e00864f603c991326ee96eacc02797cf3f6542a9f104b36f"),
    (6, 300, "deb7be0cdaa26eb1b05e0c7f2155f045a77a167cd9ecd3541b338e21d333f8d9"),
    (7, 60, "784ae098a9eb3c142abc1f0a0d5352a6ba64a86cfeec46848f5d690f88756a23"),
    (8, 60, "c3c7851361e32c824f3851b53d45546ffa7b4b734a05d40bb4b441e6d70fb987"),
    (9, 150, "b0dc0d11af05d8af08bc4027608b4681098afe0e08f5db9eedd570eb63b415d0"),
];
const COMMANDS_PER_SEQUENCE: usize = 120;
const START: u64 = 1_700_000_000_000;
const HOSTS: [&str; 3] = ["h1", "h2", "h3"];
const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
const RUNBOOK: &str = "runbook: move";

/// Expressions used as step conditions and parameters. All but the first two fail to evaluate, each in a different way.
#[rustfmt::skip]
const EXPRESSIONS: [&str; 26] = [
    "true", "false", "", "7", "found.deep.missing", "nope", "hosts.h9", "hosts", "null", "1 +", "a and b", "var.x",
    "while", "1 ) 2", "lenght(1)", "((((((((1))))))))", "[1].map(a, [1].map(b, [1].map(c, a)))", "1 / 0", "[1][2]",
    "0.0 / 0.0", "1 + 'a'", "secret('a') + 'b'", "{'pieces': 1}", "b'a'", "'open",
    "1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1+1",
];

struct RandomLogCommandGenerator {
    seed: u64,
    now: u64,
    state: ReplicatedState,
    stored: Vec<u8>,
}

impl RandomLogCommandGenerator {
    fn below(&mut self, limit: usize) -> usize {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) as usize % limit.max(1)
    }

    fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn pick_any<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len())).cloned()
    }

    fn apply(&mut self, command: Value) {
        let is_automatic = command["cause"].is_string() && !self.one_in(6);
        let is_automatic = is_automatic || command["command"] == "start_repair";
        let (kind, name) = if is_automatic { ("coordinator", "c1") } else { ("operator", self.pick(&["anna", "zoe"])) };
        let why = self.pick(&["", "a", "a", "a", "a", "b", "b", "b"]);
        let author = json!({ "who": { "kind": kind, "name": name }, "when": self.now, "why": why });
        let index = self.state.index + 1;
        let proposal = json!({ "author": author, "request": index.to_string(), "command": command });
        let parsed: Proposal =
            serde_json::from_value(proposal.clone()).unwrap_or_else(|error| panic!("{error}: {proposal}"));
        let (_, line) = apply_with_audit(&mut self.state, LogPosition { index, term: 1 }, &parsed);
        self.stored.extend(line.iter().flat_map(|line| line.text().into_bytes()));
        if index.is_multiple_of(40) {
            let state = codec::encode_state(&self.state);
            self.stored.extend(if self.has_level(7) { state } else { without_sentences(&state) });
        }
    }

    fn define(&mut self, group: &str) -> Value {
        let members = self.pick(&[&MEMBERS[..], &MEMBERS[..], &MEMBERS[..2], &MEMBERS[..1]]);
        let mut definition = json!({
            "members": members,
            "first_primary": self.pick(&["db1", "db1", "db1", "db2"]),
            "hosts": HOSTS,
            "source": { "path": "pom.yaml", "text": "group: pom" },
            "runbooks": { "move": { "path": "move.yaml", "text": RUNBOOK } },
        });
        if !self.one_in(4) {
            definition["automatic"] = json!({ "runbook": "move", "cooldown": "10m" });
        }
        if self.one_in(2) {
            let holders = json!({ "db1": [self.pick(&["h1", "h1", "h2"])], "db2": [self.pick(&["h2", "h2", "h1"])] });
            definition["lease"] = json!({ "lease": { "lasts": "10s", "stop_within": "5s" }, "holders": holders });
        }
        if self.has_level(7) {
            self.add_repairs_and_replication(&mut definition);
        }
        json!({ "command": "define_group", "group": group, "definition": definition })
    }

    fn tasks(&mut self, action: &str) -> Value {
        let params = match self.below(16) {
            0 => format!("${{{}}}", self.pick(&EXPRESSIONS)),
            1 => format!("x${{{}}}", self.pick(&EXPRESSIONS)),
            _ => "x".to_owned(),
        };
        let task = |host| json!({ "host": host, "action": action, "params": { "name": params }, "deferred": true });
        HOSTS[..self.pick(&[0, 1, 1, 1, 2, 2, 3])].iter().map(task).collect()
    }

    fn step(&mut self, id: usize) -> Value {
        let because = json!({ "text": self.pick(&["paused", "paused: ${found}"]), "deferred": true });
        let work = match self.below(14) {
            0 | 1 => json!({ "work": "transfer", "detach_old": self.one_in(2) }),
            2 => json!({ "work": "transfer", "detach_old": true, "because": because }),
            3 => json!({ "work": self.pick(&["confirm", "approval"]), "text": "ready?" }),
            4 => json!({ "work": "rejoin", "member": self.pick(&MEMBERS) }),
            5 => json!({ "work": "detach", "member": self.pick(&MEMBERS), "because": because }),
            6 => json!({ "work": "rearm" }),
            7 => {
                json!({ "work": "prove_unreachable", "endpoints": ["a:1"], "from": 1 + self.below(4), "guard": "alive" })
            }
            _ => json!({ "work": "act", "tasks": self.tasks("service.stop") }),
        };
        let mut step = json!({
            "id": id.to_string(),
            "name": "a step",
            "condition": { "condition": "always" },
            "timeout": "1m",
            "retry": { "attempts": 1 + self.below(2), "delay": "5s" },
            "on_failure": self.pick(&["halt", "halt", "continue"]),
            "unreachable": self.pick(&["fail", "skip"]),
        });
        if work["work"] == "act" && self.one_in(2) {
            step["undo"] = self.tasks("service.start");
        }
        step["work"] = work;
        match self.below(12) {
            0 | 1 => step["condition"] = json!({ "condition": "deferred", "expression": self.pick(&EXPRESSIONS) }),
            2 | 3 => (step["register"], step["keep"]) = (json!("found"), json!("found")),
            4 => {
                let opens = self.now + self.pick(&[0, 30_000]);
                let opening = json!({ "opens": opens, "closes": opens + 300_000, "told": "soon" });
                let openings = self.pick(&[json!([opening]), json!([opening]), json!([])]);
                step["window"] = json!({ "name": "night", "definition": "test", "openings": openings });
            }
            _ => {}
        }
        if self.has_level(7) {
            self.add_step_options(&mut step);
        }
        step
    }

    /// Generates a plan and its digest. Some plans are deliberately out of date or malformed.
    fn plan(&mut self, group: &Value) -> (Value, Value) {
        let stages: Vec<Value> = (1..=1 + self.below(4))
            .map(|stage| {
                let steps: Vec<Value> = (0..self.pick(&[1, 1, 2])).map(|n| self.step(stage * 10 + n)).collect();
                json!({ "precheck": self.one_in(40), "steps": steps })
            })
            .collect();
        let other = if group["primary"] == "db1" { "db2" } else { "db1" };
        let is_forced = self.one_in(5);
        let mut plan = json!({
            "group": "pom", "runbook": "move", "kind": if is_forced { "forced" } else { "planned" },
            "description": "", "reason": "a test", "old": group["primary"], "new": other, "epoch": group["epoch"],
            "group_revision": group["revision"], "runbook_digest": Digest::of_bytes(RUNBOOK.as_bytes()),
            "inputs": {}, "overrides": {}, "loses_data": is_forced,
            "scope": { "hosts": { "h1": {}, "h2": {}, "h3": {} } }, "stages": stages,
        });
        match self.below(40) {
            0 => plan["epoch"] = json!(99),
            1 => plan["group_revision"] = json!(99),
            2 => plan["runbook_digest"] = json!(Digest::of_bytes(b"")),
            3 => plan["runbook"] = json!("gone"),
            4 => plan["new"] = json!(self.pick(&MEMBERS)),
            5 => plan["stages"][0]["steps"][0]["parallel"] = json!(0),
            6..12 => plan["overrides"] = json!({ self.pick(&["detached", "lease"]): "checked" }),
            _ => {}
        }
        if self.has_level(7) {
            self.vary_plan(&mut plan, group);
        }
        let digest = plan_digest(&plan);
        (plan, json!(if self.one_in(40) { Digest::of_bytes(b"") } else { digest }))
    }

    fn acceptance(&mut self) -> Value {
        let span = self.pick(&["0s", "14s", "125s", "2h", "50h"]);
        let loss = self.pick(&[
            json!({ "nothing_if_ready": { "seen": START } }),
            json!({ "at_most": { "commits": span, "since": "3s" } }),
            json!({ "unknown": { "why": "no sample" } }),
        ]);
        let (host, replica) = (self.one_in(2).then_some("h1"), self.one_in(2).then_some("SQL1"));
        let side = json!({ "host": host, "replica": replica, "log": "unknown", "last_commit": "unknown" });
        let fitness = self.pick(&[json!("fit"), json!({ "unfit": "RESTORING" })]);
        let database = json!({
            "sample": "ag", "name": "shop", "old": side, "target": side, "failover_ready": "unknown",
            "fitness": fitness, "unsent_kb": "unknown", "loss": loss,
        });
        let bill = json!({ "made": self.now, "databases": vec![database; self.below(4)] });
        json!({ "typed": self.pick(&["pom", "pom", "pom", "pom", "yes"]), "bill": bill })
    }

    fn start(&mut self, group: &Value) -> Value {
        let (plan, digest) = self.plan(group);
        if !group["booking"].is_null() && self.one_in(2) {
            let booking = self.pick(&[&group["booking"]["number"], &group["booking"]["number"], &json!(0)]).clone();
            return json!({ "command": "start_booked", "booking": booking, "plan": plan, "digest": digest });
        }
        if self.one_in(8) {
            return json!({ "command": "book_run", "at": self.now + self.pick(&[0, 9_000, 9_000]), "plan": plan });
        }
        let acceptance = (!self.one_in(6)).then(|| self.acceptance());
        let cause = self.one_in(4).then_some("db1 failed");
        json!({ "command": "start_run", "plan": plan, "digest": digest, "acceptance": acceptance, "cause": cause })
    }

    /// Generates a command that the unfinished run is waiting for, such as a task report. Returns `None` if there is
    /// none.
    fn awaited(&mut self) -> Option<Value> {
        let duties = pending_work(&self.state, Moment(self.now));
        if let Some(run) = self.pick_any(&duties.rechecks) {
            let call_off = json!({ "command": "call_off_run", "run": run, "why": "db1 is back" });
            let confirm = json!({ "command": "confirm_cause", "run": run, "evidence": "db1 failed" });
            return Some(if self.one_in(4) { call_off } else { confirm });
        }
        if let Some(task) = self.pick_any(&duties.expired) {
            return Some(json!({ "command": "expire_task", "task": task }));
        }
        if let Some(raise) = self.pick_any(&duties.fences) {
            return Some(
                json!({ "command": "acknowledge_fence", "run": raise.run, "host": raise.host, "index": raise.index }),
            );
        }
        if let Some(opening) = self.pick_any(&duties.openings) {
            let clocks = json!({ "c1": self.now, "c2": self.now });
            return Some(
                json!({ "command": "open_window", "run": opening.run, "stage": opening.stage, "clocks": clocks, "coordinators": 3 }),
            );
        }
        if let Some(lease) = self.pick_any(&duties.leases) {
            let command = self.pick(&["end_lease", "end_lease", "reopen_lease", "give_up_lease"]);
            let host = self.pick(&HOSTS[..2]);
            return Some(
                json!({ "command": command, "run": lease.run, "step": lease.step, "index": lease.index, "host": host, "how": "released", "why": "no report" }),
            );
        }
        if let Some(probe) = self.pick_any(&duties.probes) {
            let checks: Vec<Value> = (0..self.pick(&[0, 1, 2, 3, 3, 33]))
                .map(|n| {
                    let connection = self.pick(&["made", "not_made", "not_made", "not_made", "cannot_tell"]);
                    let endpoint =
                        json!({ "endpoint": "a:1", "connection": { "connection": connection, "why": "refused" } });
                    json!({ "coordinator": format!("c{n}"), "endpoints": [endpoint] })
                })
                .collect();
            return Some(
                json!({ "command": "report_sightings", "run": probe.run, "step": probe.step, "index": probe.index, "sightings": checks, "coordinators": 3 }),
            );
        }
        if let Some(run) = duties.gates.first() {
            return Some(json!({ "command": "resolve_gate", "run": run }));
        }
        let order = self.pick_any(&duties.orders)?;
        if order.action.starts_with("replica.") {
            return Some(self.report_replica(&order));
        }
        let task = json!(order.task);
        Some(match self.below(12) {
            0 => {
                json!({ "command": "decline_task", "task": task, "fault": { "code": "BTN-0435", "message": "stale." } })
            }
            1 => json!({ "command": "skip_unreachable", "task": task, "evidence": "no session" }),
            _ => self.report(task),
        })
    }

    fn report(&mut self, task: Value) -> Value {
        let outcome = self.pick(&["changed", "changed", "changed", "unchanged", "failed", "unknown"]);
        let data = if self.one_in(60) { json!("x".repeat(20_000)) } else { json!(7) };
        let report =
            json!({ "outcome": outcome, "summary": outcome, "data": data, "started": self.now, "ended": self.now });
        json!({ "command": "report_task", "task": task, "report": report })
    }

    fn run_command(&mut self, group: &Value) -> Value {
        let last = json!(format!("pom-{}", group["last_run"].as_u64().unwrap_or(1).max(1)));
        let run = if group["open_run"].is_null() { last } else { group["open_run"].clone() };
        let step = self.pick(&["10", "10", "11", "20", "30"]);
        let host = self.pick(&HOSTS);
        let target = json!({ "step": self.one_in(3).then_some(step), "host": self.one_in(4).then_some(host) });
        match self.below(12) {
            0 | 1 => json!({ "command": "retry_tasks", "run": run, "target": target }),
            2..5 => json!({ "command": "skip_tasks", "run": run, "target": target }),
            5 => json!({ "command": "resume_run", "run": run }),
            6 | 7 => json!({ "command": "abort_run", "run": run }),
            8 | 9 => json!({ "command": "confirm_step", "run": run, "step": step }),
            10 => json!({ "command": "override_guard", "run": run, "guard": self.pick(&["window", "lease", "alive"]) }),
            _ => self.report(json!({ "run": run, "step": step, "host": host, "attempt": 1 })),
        }
    }

    fn group_command(&mut self, group: &Value) -> Value {
        let (member, host) = (self.pick(&MEMBERS), self.pick(&HOSTS));
        match self.below(16) {
            0 | 1 => self.define("pom"),
            2 => json!({ "command": "remove_group", "group": "pom" }),
            3 => json!({ "command": "declare_lost", "group": "pom", "member": member }),
            4..7 => {
                json!({ "command": "set_automatic", "group": "pom", "word": self.pick(&["pause", "resume", "rearm"]) })
            }
            7 | 8 => {
                json!({ "command": "book_drill", "group": "pom", "at": self.now, "there": "move", "back": { "runbook": "move", "stay": "1m" } })
            }
            9 => json!({ "command": self.pick(&["unbook", "put_off_drill"]), "group": "pom" }),
            10 => {
                json!({ "command": "miss_booking", "group": "pom", "booking": group["booking"]["number"].as_u64().unwrap_or(0), "why": "late" })
            }
            11 => {
                json!({ "command": "begin_anew", "generation": self.state.generation + self.pick(&[0, 1, 1]), "leap": 5, "what": "a backup" })
            }
            12 => json!({ "command": "confirm_primary", "group": "pom", "member": member }),
            13 => {
                json!({ "command": "record_holding", "group": "pom", "host": host, "epoch": group["epoch"], "index": self.state.index })
            }
            14 => {
                let data = "x".repeat(self.pick(&[1, 70_000]));
                json!({ "command": "record_sample", "group": "pom", "sample": "ag", "host": self.pick(&["h1", "h9"]), "sampled": { "seen": self.now, "data": data } })
            }
            _ => {
                let intervention = json!({ "number": self.state.index, "group": "pom", "component": "daemon", "at": self.now, "what": "stopped", "failed": false });
                json!({ "command": "record_deeds", "host": host, "deeds": vec![intervention; self.pick(&[1, 1, 65])] })
            }
        }
    }

    fn next_command(&mut self) -> Value {
        self.now += self.pick(&[0, 0, 1_000, 1_000, 6_000, 6_000, 6_000, 130_000]);
        let Some(group) = self.state.groups.iter().find(|(name, _)| name.as_str() == "pom") else {
            return self.define("pom");
        };
        let group = json!(group.1);
        if !group["unsettled"].is_null() && self.one_in(3) {
            let (group, member) = (self.pick(&["pom", "pom", "shop"]), self.pick(&MEMBERS));
            return json!({ "command": "confirm_primary", "group": group, "member": member });
        }
        if self.has_level(7) && self.one_in(4) {
            return self.newer_command(&group);
        }
        let is_idle = group["open_run"].is_null();
        match self.below(20) {
            0 => self.start(&group),
            1..4 => self.group_command(&group),
            4..6 => self.run_command(&group),
            6..9 if is_idle => self.group_command(&group),
            _ if is_idle => self.start(&group),
            _ => self.awaited().unwrap_or_else(|| self.run_command(&group)),
        }
    }
}

fn without_sentences(state: &[u8]) -> Vec<u8> {
    let mut state: Value = serde_json::from_slice(state).expect("a state is JSON");
    baton_test_kit::json::blank_sentences(&mut state);
    state.to_string().into_bytes()
}

fn plan_digest(plan: &Value) -> Digest {
    serde_json::from_value::<ExecutionPlan>(plan.clone()).expect("a valid plan").digest()
}

/// Applies one generated command sequence, and returns the audit lines and state snapshots that it produces. The
/// snapshots include the result of every command.
fn stored_bytes(level: u32, seed: u64) -> Vec<u8> {
    let mut sequence = RandomLogCommandGenerator {
        seed: seed * 7 + u64::from(level),
        now: START,
        state: ReplicatedState::default(),
        stored: Vec::new(),
    };
    // Some logs span two levels, as after an upgrade.
    let is_upgraded = level > 7 && seed % 4 == 1;
    sequence.apply(json!({ "command": "raise_level", "level": level - u32::from(is_upgraded) }));
    sequence.apply(json!({ "command": "define_notices", "source": { "path": "n.yaml", "text": "n" }, "events": true }));
    if seed.is_multiple_of(8) {
        let neighbour = sequence.define("shop");
        sequence.apply(neighbour);
    }
    while sequence.state.index < COMMANDS_PER_SEQUENCE as u64 {
        let command = match is_upgraded && sequence.state.index == COMMANDS_PER_SEQUENCE as u64 / 2 {
            true => json!({ "command": "raise_level", "level": level }),
            false => sequence.next_command(),
        };
        sequence.apply(command);
    }
    sequence.stored
}

mod slow {
    use super::*;

    #[test]
    fn serialized_state_never_changes_for_already_released_feature_levels() {
        let digest = |(level, sequences, _): (u32, u64, &str)| {
            let digests = (0..sequences).map(|seed| Digest::of_bytes(&stored_bytes(level, seed)).to_string());
            Digest::of_bytes(digests.collect::<String>().as_bytes()).to_string()
        };
        assert_eq!(RECORDED.map(digest), RECORDED.map(|(_, _, digest)| digest));
    }

    /// A digest protects only the behaviour that the generated commands reach.
    #[test]
    fn generated_sequences_reach_the_state_of_recent_levels() {
        let keys = "rollback_cause skipped repair gates site_moves disputed possibly_diverged supersedes postponed owed \
                    rehearsals retry_of handover suspension emergency is_group_stopped primary_lost_in aborted_at held";
        let mut missing = Vec::from_iter(keys.split(' '));

        let (level, sequences, _) = RECORDED[RECORDED.len() - 1];
        for seed in 0..sequences {
            let stored = String::from_utf8(stored_bytes(level, seed)).expect("JSON is UTF-8");
            missing.retain(|key| !stored.contains(&format!("\"{key}\":")));
            if missing.is_empty() {
                return;
            }
        }
        panic!("no sequence stores {missing:?}");
    }
}
