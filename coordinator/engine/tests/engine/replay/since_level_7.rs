//! Generates the commands and fields of feature levels 7 to 9. The sequences of earlier levels draw no random number
//! here, so their digests do not depend on this file.

use baton_engine::due::{PendingTaskOrder, pending_work};
use baton_model::time::Moment;
use serde_json::{Value, json};

use super::{HOSTS, MEMBERS, RandomLogCommandGenerator, plan_digest};

impl RandomLogCommandGenerator {
    pub(super) fn has_level(&self, level: u32) -> bool {
        self.state.level.0 >= level
    }

    pub(super) fn add_repairs_and_replication(&mut self, definition: &mut Value) {
        definition["runbooks"]["start"] = definition["runbooks"]["move"].clone();
        if definition["automatic"].is_object() {
            definition["automatic"]["repairs"] = json!({
                "urgent": { "runbook": "move", "priority": 2, "rate_limit": "none" },
                "limited": { "runbook": "move", "priority": 1, "rate_limit": "2/1h" },
            });
        }
        if self.one_in(2) {
            return;
        }

        let members = definition["members"].as_array().map_or(0, Vec::len);
        let hosts = MEMBERS.iter().zip(HOSTS).take(members).map(|(member, host)| (member.to_string(), json!(host)));
        let fencings = ["lease", "quorum", "standbys"];
        let fencing = self.pick(&fencings[..if self.has_level(9) { 3 } else { 2 }]);
        definition["replication"] = json!({
            "hosts": Value::Object(hosts.collect()),
            "synchronous": { "count": 1, "min": self.below(2) },
            "fencing": fencing,
            "failsafe_mode": self.one_in(4),
        });
    }

    pub(super) fn add_step_options(&mut self, step: &mut Value) {
        let is_action = step["work"]["work"] == "act";
        match self.below(8) {
            0 => step["on_failure"] = json!("rollback"),
            1 | 2 if is_action && self.has_level(8) => step["independent"] = json!(self.pick(&["routes", "jobs"])),
            3 if is_action && self.has_level(9) => {
                let action = self.pick(&["pg.archive", "pg.shut_down", "pg.follow"]);
                step["work"]["tasks"] = self.tasks(action);
            }
            4..7 if step["work"]["work"] == "detach" && self.has_level(9) => step["work"]["maintenance"] = json!(true),
            _ => {}
        }
    }

    /// Gives some plans the steps of a built-in product, which random steps would hardly ever form.
    pub(super) fn vary_plan(&mut self, plan: &mut Value, group: &Value) {
        for (host, member) in HOSTS.iter().zip(MEMBERS) {
            plan["scope"]["hosts"][host] = json!({ "member": member });
        }
        if self.has_level(8) && !group["open_run"].is_null() && self.one_in(2) {
            (plan["supersedes"], plan["kind"]) = (group["open_run"].clone(), json!("forced"));
        }

        let host_of = |member: &Value| member.as_str().expect("a member").replace("db", "h");
        let (old, new) = (host_of(&plan["old"]), host_of(&plan["new"]));
        let transfer = json!({ "work": "transfer", "detach_old": plan["kind"] == "forced" });
        let promote = if plan["loses_data"] == true { "replica.force_promote" } else { "replica.promote" };
        let works = match (self.below(8), group["definition"]["replication"].is_object()) {
            (0..3, true) => vec![act("replica.status", &HOSTS), act("replica.set_synchronous", &[&old])],
            (3, true) => vec![act("replica.stop_replication", &HOSTS), transfer, act(promote, &[&new])],
            (4, true) => {
                vec![act("replica.stop", &[&old]), act("replica.catch_up", &[&new]), transfer, act(promote, &[&new])]
            }
            (5, true) => vec![act("replica.stop_replication", &HOSTS), act("replica.promote", &[&old])],
            (0..3, false) => vec![transfer, act("service.start", &[&new]), act("service.stop", &HOSTS)],
            (3, false) if self.has_level(8) => {
                (plan["kind"], plan["loses_data"]) = (json!("maintenance"), json!(false));
                vec![act("pg.rehearse", &[&new])]
            }
            (6, true) if self.has_level(9) => vec![act("pg.shut_down", &[&old])],
            _ => return,
        };

        let stages = works.into_iter().enumerate().map(|(number, work)| {
            let is_query = work["tasks"].as_array().is_some_and(|tasks| tasks.len() > 1);
            let mut step = json!({
                "id": ((number + 1) * 10).to_string(),
                "name": "a step",
                "work": work,
                "condition": { "condition": "always" },
                "timeout": "1m",
                "retry": { "attempts": 1, "delay": "5s" },
                "on_failure": if is_query { "continue" } else { "halt" },
                "unreachable": if is_query { "skip" } else { "fail" },
            });
            if work["tasks"][0]["action"] == "service.start" && self.has_level(8) && self.one_in(2) {
                step["independent"] = json!("routes");
            }
            json!({ "precheck": false, "steps": [step] })
        });
        plan["stages"] = stages.collect();
    }

    /// Reports a plausible state of the host's server.
    pub(super) fn report_replica(&mut self, order: &PendingTaskOrder) -> Value {
        let group = &self.state.groups[&order.task.run.group];
        let is_primary = group.primary.as_str().replace("db", "h") == order.task.host.as_str();
        let is_stopped = order.action.starts_with("replica.stop") || order.action == "replica.catch_up";
        let wal = json!({ "timeline": self.pick(&[1, 1, 1, 2]), "offset": self.pick(&[100, 100, 100, 90, 200]) });
        let mut replica = json!({
            "is_primary": is_primary && !is_stopped,
            "incarnation": self.pick(&["first", "first", "first", "second"]),
            "position": { "system_id": "1", "streams": { "wal": wal } },
            "is_final": is_stopped,
            "is_streaming": !is_primary && !is_stopped && !self.one_in(5),
            "downstreams": HOSTS,
            "quorum": order.params["quorum"],
        });
        if self.has_level(9) && self.one_in(4) {
            replica[self.pick(&["is_replaying", "is_paused", "would_not_start"])] = json!(true);
        }

        let mut command = self.report(json!(order.task));
        command["report"]["data"] = json!({ "replica": replica });
        command
    }

    pub(super) fn newer_command(&mut self, group: &Value) -> Value {
        if self.has_level(9) && !group["owed"].is_null() && self.one_in(2) {
            return json!({ "command": "retry_tasks", "run": group["owed"]["run"], "target": {} });
        }

        let run = json!(format!("pom-{}", group["last_run"].as_u64().unwrap_or(1).max(1)));
        let (member, host) = (self.pick(&MEMBERS), self.pick(&HOSTS));
        match self.below(if self.has_level(9) { 24 } else { 16 }) {
            0..5 => self.start_repair(group),
            5..8 => self.start(group),
            8 | 9 => self.start_site_move(group),
            10 => json!({ "command": "pause_run", "run": run, "before": self.one_in(2).then_some("20") }),
            11 => {
                let id = format!("site/east-{}", 1 + self.below(2));
                json!({ "command": "control_site_move", "id": id, "action": self.pick(&["pause", "resume", "abort"]) })
            }
            12 if self.one_in(4) => {
                json!({ "command": "dispute_group", "group": "pom", "evidence": "h1 has seen epoch 9" })
            }
            12 | 13 => {
                json!({ "command": "revoke", "identity": "agent/h9", "id": self.pick(&["3fa85f64", "0b7c11d2"]) })
            }
            14 | 15 => {
                let tasks = pending_work(&self.state, Moment(self.now)).orders;
                json!({ "command": "record_dispatch", "tasks": Vec::from_iter(tasks.iter().map(|order| &order.task)) })
            }
            16..19 => json!({ "command": "retry_tasks", "run": run, "target": {} }),
            19 => json!({ "command": "set_automatic", "group": "pom", "word": "pause_keep_running" }),
            20 => {
                let (epoch, suspended) = (&group["epoch"], !self.one_in(3));
                json!({ "command": "suspend_lease", "group": "pom", "host": host, "epoch": epoch, "suspended": suspended })
            }
            21 => {
                let control = json!({ "since": self.now, "cause": "no quorum" });
                let record = json!({ "member": member, "control": control, "has_served": self.one_in(2) });
                json!({ "command": "record_emergency", "group": "pom", "host": host, "record": self.one_in(3).then_some(record) })
            }
            22 => json!({ "command": "record_lost_primary", "group": "pom", "epoch": group["epoch"] }),
            _ => json!({ "command": "record_discovery", "host": host, "query": "pg.discover" }),
        }
    }

    fn start_repair(&mut self, group: &Value) -> Value {
        let (mut plan, _) = self.plan(group);
        let name = self.pick(&["urgent", "limited", "limited", "catch-up", "auto-start"]);
        (plan["kind"], plan["loses_data"], plan["overrides"]) = (json!("maintenance"), json!(false), json!({}));
        match name {
            "catch-up" => plan["runbook"] = json!(name),
            "auto-start" => plan["runbook"] = json!("start"),
            _ => {}
        }

        let repair = json!({ "name": name, "member": self.pick(&MEMBERS) });
        json!({ "command": "start_repair", "digest": plan_digest(&plan), "plan": plan, "repair": repair })
    }

    fn start_site_move(&mut self, group: &Value) -> Value {
        let (plan, digest) = self.plan(group);
        let is_forced = plan["kind"] == "forced";
        let run = json!({ "plan": plan, "digest": digest, "acceptance": is_forced.then(|| self.acceptance()) });
        let start = json!({ "from": "east", "to": "west", "forced": is_forced, "runs": [run] });

        match self.has_level(8) && self.one_in(4) {
            true => json!({ "command": "book_site_move", "at": self.now + 9_000, "start": start, "inputs": {} }),
            false => json!({ "command": "start_site_move", "start": start }),
        }
    }
}

fn act(action: &str, hosts: &[&str]) -> Value {
    let tasks = hosts.iter().map(|host| json!({ "host": host, "action": action, "params": {} }));
    json!({ "work": "act", "tasks": Value::from_iter(tasks) })
}
