//! A plan before it runs: every step, every host, and what each host said it would change. Nothing is shortened,
//! because a person says yes to all of it.

use std::collections::{HashMap, HashSet};

use baton_model::{
    action::only_looks,
    ids::{HostName, StepId},
    outcome::Observation,
    plan::{Condition, Kind, OnFailure, Plan, Sentence, Stdin, Step, Task, Unreachable, Work},
    view::{ObservedTask, PlanView},
};

use super::{
    bill,
    line::{Line, draw_all},
    look::{Look, Paint, Sign},
    stdin, text,
};

pub fn render(view: &PlanView, look: &Look) -> String {
    let plan = &view.plan;
    let mut lines = heading(view, look);
    lines.extend(too_late(view, look));
    let id_width = plan.steps().map(|step| text::width(&step.id.0)).max().unwrap_or(1);
    let observed = view.observations.iter().map(|seen| ((&seen.step, &seen.host), seen)).collect();
    let overwriting = plan.overwritten_data().into_iter().map(|overwritten| &overwritten.step.id).collect();
    let picture = Picture { plan, observed, overwriting, id_width, indent: id_width + 3, look };
    let mut section = "";
    for stage in &plan.stages {
        let title = if stage.precheck { "prechecks" } else { "steps" };
        if section != title {
            section = title;
            lines.push(Line::new(0));
            lines.push(Line::new(0).with(Paint::Dim, title));
        }
        for step in &stage.steps {
            lines.extend(picture.step(step, stage.precheck, stage.steps.len() > 1));
        }
    }
    if !view.warnings.is_empty() {
        lines.push(Line::new(0));
        for warning in &view.warnings {
            lines.extend(paragraph(&format!("! {warning}"), 0, Paint::Warn, look));
        }
    }
    lines.push(Line::new(0));
    let mut drawn = draw_all(&lines, look);
    if let Some(bill) = &view.bill {
        let title = match bill.databases.len() {
            0 | 1 => "data-loss estimate",
            _ => "data-loss estimate: the worst database decides, because all of them move",
        };
        drawn.push_str(&draw_all(&paragraph(title, 0, Paint::Bad, look), look));
        drawn.push_str(&bill::render(bill, look));
        drawn.push('\n');
    }
    drawn.push_str(&draw_all(&paragraph(&view.consequence, 0, Paint::Bold, look), look));
    drawn
}

fn heading(view: &PlanView, look: &Look) -> Vec<Line> {
    let plan = &view.plan;
    let way = match (&plan.new, plan.transfer_stage()) {
        (Some(new), Some(_)) => format!("{} {} {new}", plan.old, look.arrow()),
        (Some(target), None) => format!("{} stays primary, {target} is the target", plan.old),
        (None, _) => format!("{} stays primary", plan.old),
    };
    let (paint, kind) = match plan.kind {
        Kind::Planned => (Paint::Good, "planned"),
        Kind::Forced if !plan.may_lose_writes() => (Paint::Warn, "forced, without data loss"),
        Kind::Forced => (Paint::Bad, "FORCED: data may be lost"),
        Kind::Maintenance => (Paint::Plain, "maintenance"),
    };
    let title = Line::new(0)
        .with(Paint::Bold, format!("{} of {}", plan.runbook, plan.group))
        .with(Paint::Plain, format!("{}{way}", look.dot()))
        .right(paint, kind);
    let mut lines = title.flow(2, look);
    if !plan.description.is_empty() {
        lines.extend(paragraph(&plan.description, 2, Paint::Dim, look));
    }
    let mut fact = |name: &str, value: String| {
        let line = Line::new(2).with(Paint::Dim, format!("{name:<11}")).with(Paint::Plain, value);
        lines.extend(line.flow(13, look));
    };
    if !plan.reason.is_empty() {
        fact("reason", plan.reason.clone());
    }
    for (name, value) in &plan.inputs {
        fact("input", format!("{name} = {}", text::plainly(value)));
    }
    for (guard, reason) in &plan.overrides {
        fact("override", format!("{guard}, because: {reason}"));
    }
    let dot = look.dot();
    fact(
        "made from",
        format!("epoch {}{dot}revision {}{dot}digest {}", plan.epoch, plan.group_revision, view.digest.short()),
    );
    lines
}

/// What would halt the run after the role has moved, when nothing can be undone any more. It stands above all steps.
fn too_late(view: &PlanView, look: &Look) -> Vec<Line> {
    if view.fails_after_move.is_empty() {
        return Vec::new();
    }
    let words = "!! As things are now this run would halt after the role has moved, and nothing undoes the move:";
    let mut lines = vec![Line::new(0)];
    lines.extend(Line::new(0).with(Paint::Bad, words).flow(3, look));
    let told = view.fails_after_move.iter();
    lines.extend(told.flat_map(|told| Line::new(3).with(Paint::Bad, text::one_line(told)).flow(5, look)));
    lines
}

/// What all steps are drawn with.
struct Picture<'a> {
    plan: &'a Plan,
    observed: HashMap<(&'a StepId, &'a HostName), &'a ObservedTask>,
    /// The steps that destroy a member's data.
    overwriting: HashSet<&'a StepId>,
    id_width: usize,
    /// Where a step's name begins.
    indent: usize,
    look: &'a Look,
}

impl Picture<'_> {
    fn step(&self, step: &Step, precheck: bool, together: bool) -> Vec<Line> {
        let (look, indent, id_width) = (self.look, self.indent, self.id_width);
        let mut line =
            Line::new(1).with(Paint::Dim, format!("{:<id_width$}  ", step.id.0)).with(Paint::Bold, &step.name);
        if let Work::Act { tasks } = &step.work {
            line = line.with(Paint::Dim, format!("  {}", work_of(tasks)));
        }
        let mut lines = line.with(Paint::Dim, self.remarks(step, together)).flow(indent, look);
        let say = |paint: Paint, words: &str| paragraph(words, indent, paint, look);
        match &step.condition {
            Condition::Always => {}
            Condition::Never(why) => {
                let (paint, sign) = look.sign(Sign::Skipped, 0);
                let words = format!(" skipped: {why} is false");
                let line = Line::new(indent).with(paint, sign.to_string()).with(Paint::Dim, words);
                lines.extend(line.flow(indent + 2, look));
                return lines;
            }
            Condition::Deferred(when) => {
                lines.extend(say(Paint::Dim, &format!("only if {when}, which earlier steps decide")));
            }
        }
        if let Some(refusal) = &step.refusal {
            let guard = refusal.guard.as_ref().map_or(String::new(), |guard| format!(" (guard: {guard})"));
            lines.extend(say(Paint::Dim, &format!("the start is refused unless it holds{guard}: {}", refusal.remedy)));
        }
        match &step.work {
            Work::Act { tasks } => {
                lines.extend(self.tasks(step, tasks, precheck));
                lines.extend(stdin::lines(&Stdin::of(tasks), indent, look));
            }
            Work::Transfer { detach_old, because } => {
                let new = self.plan.new.as_ref().map_or("the target", |new| new.as_str());
                let epoch = self.plan.epoch.0 + 1;
                lines.extend(say(Paint::Warn, &format!("point of no return: {new} becomes primary, epoch {epoch}")));
                if *detach_old {
                    lines.extend(say(Paint::Warn, &detached(self.plan.old.as_str(), because.as_ref())));
                }
            }
            Work::Detach { member, because } => {
                lines.extend(say(Paint::Warn, &detached(member.as_str(), Some(because))));
            }
            Work::Rejoin { member } => {
                lines.extend(say(Paint::Plain, &format!("{member} counts as a good standby again")));
            }
            Work::Rearm => lines.extend(say(Paint::Plain, "the group may fail over by itself again")),
            Work::ProveUnreachable { endpoints, from, guard } => {
                let guard = guard.as_ref().map_or(String::new(), |guard| format!(" (guard: {guard})"));
                let words = format!(
                    "at least {} must find that nothing answers at {}{guard}",
                    text::count(*from as usize, "coordinator"),
                    endpoints.join(", ")
                );
                lines.extend(say(Paint::Plain, &words));
            }
            Work::Confirm { text } => lines.extend(say(Paint::Warn, &format!("a person confirms: {text}"))),
            Work::Approval { text } => lines.extend(say(Paint::Warn, &format!("a second person approves: {text}"))),
        }
        lines
    }

    fn remarks(&self, step: &Step, together: bool) -> String {
        let mut remarks = Vec::new();
        if together {
            remarks.push("together with the others of its block".to_owned());
        }
        if let Some(parallel) = step.parallel {
            remarks.push(format!("{parallel} at once"));
        }
        if step.retry.attempts > 1 {
            remarks.push(format!("up to {} attempts", step.retry.attempts));
        }
        if let Some(window) = &step.window {
            remarks.push(match self.plan.overrides.contains_key("window") {
                true => format!("does not wait for window {}, which is overridden", window.name),
                false => format!("waits for window {} ({})", window.name, window.definition),
            });
        }
        if step.unreachable == Unreachable::Skip {
            remarks.push("hosts out of reach are skipped".to_owned());
        }
        if step.on_failure == OnFailure::Continue {
            remarks.push("goes on if it fails".to_owned());
        }
        if step.on_failure == OnFailure::Rollback && self.plan.is_before_transfer(step) {
            remarks.push("rolls back if it fails".to_owned());
        }
        if self.overwriting.contains(&step.id) {
            remarks.push("OVERWRITES DATA".to_owned());
        }
        let dot = self.look.dot();
        if remarks.is_empty() { String::new() } else { format!("{dot}{}", remarks.join(dot)) }
    }

    /// What each host said. The same change on several hosts is shown once.
    fn tasks(&self, step: &Step, tasks: &[Task], precheck: bool) -> Vec<Line> {
        let (look, below) = (self.look, self.indent + 2);
        let mut lines = Vec::new();
        let mut shown: HashMap<&str, &HostName> = HashMap::new();
        for task in tasks {
            let mut say = |sign: Sign, paint: Paint, words: &str| lines.extend(self.task(task, sign, paint, words));
            if task.deferred {
                say(Sign::Pending, Paint::Dim, "depends on what earlier steps find");
                continue;
            }
            let Some(observed) = self.observed.get(&(&step.id, &task.host)) else {
                say(Sign::Pending, Paint::Dim, "not asked");
                continue;
            };
            if let Some(fault) = &observed.fault {
                say(Sign::Failed, Paint::Bad, "could not be asked");
                lines.extend(paragraph(&fault.to_string(), below, Paint::Bad, look));
                continue;
            }
            match &observed.observation {
                None => say(Sign::Unknown, Paint::Warn, "no answer"),
                Some(Observation::InPlace { note }) if note.is_empty() => {
                    say(Sign::Done, Paint::Plain, "nothing to do")
                }
                Some(Observation::InPlace { note }) => {
                    say(Sign::Done, Paint::Plain, &format!("nothing to do: {note}"));
                }
                Some(Observation::CannotTell { why }) => {
                    say(Sign::Unknown, Paint::Warn, &format!("cannot tell: {why}"));
                }
                Some(Observation::Differs { change }) => {
                    let change = change.trim_end();
                    // A precheck changes nothing: it waits, or halts the run.
                    let (sign, paint, verb) = match (precheck, only_looks(&task.action)) {
                        (true, _) => (Sign::Failed, Paint::Warn, "does not hold now"),
                        // Earlier steps may see to it.
                        (false, true) => (Sign::Pending, Paint::Plain, not_yet(step)),
                        (false, false) => (Sign::Running, Paint::Plain, "would change"),
                    };
                    match shown.get(change) {
                        _ if !change.contains('\n') => say(sign, paint, &format!("{verb}: {change}")),
                        Some(host) => say(sign, paint, &format!("{verb}: the same as on {host}")),
                        None => {
                            say(sign, paint, &format!("{verb}:"));
                            lines.extend(change_lines(change, below, look));
                            shown.insert(change, &task.host);
                        }
                    }
                }
            }
        }
        lines
    }

    fn task(&self, task: &Task, sign: Sign, paint: Paint, words: &str) -> Vec<Line> {
        // Nothing runs here, so a change has a sign that does not turn.
        let (sign_paint, sign) = match sign {
            Sign::Running => (Paint::Active, if self.look.unicode { '±' } else { '~' }),
            other => self.look.sign(other, 0),
        };
        let line = Line::new(self.indent)
            .with(sign_paint, sign.to_string())
            .with(Paint::Plain, format!(" {}  ", task.host))
            .with(paint, words);
        line.flow(self.indent + 4, self.look)
    }
}

/// For a step that changes nothing, if what it checks does not hold now.
fn not_yet(step: &Step) -> &'static str {
    match step.on_failure {
        OnFailure::Halt => "is not so now; if it stays so, the run waits or halts here",
        OnFailure::Rollback => "condition not met yet; if it is still not met then, this step fails",
        OnFailure::Continue => "is not so now; if it stays so, the run goes on all the same",
    }
}

/// What a change of role leaves behind.
fn detached(member: &str, because: Option<&Sentence>) -> String {
    let why = match because {
        Some(because) if because.deferred => " (why: earlier steps decide)".to_owned(),
        Some(because) => format!(" ({})", because.text),
        None => String::new(),
    };
    format!("{member} is detached{why}: it must rejoin before the role can move again")
}

/// `service.stop on pom1, pom2`.
fn work_of(tasks: &[Task]) -> String {
    let mut actions: Vec<&str> = tasks.iter().map(|task| task.action.as_str()).collect();
    actions.dedup();
    let hosts: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
    match hosts.len() {
        0..=4 => format!("{} on {}", actions.join(", "), hosts.join(", ")),
        number => format!("{} on {}", actions.join(", "), text::count(number, "host")),
    }
}

/// A diff or SQL, line by line, with a diff's own colours.
fn change_lines(change: &str, indent: usize, look: &Look) -> Vec<Line> {
    let paint = |line: &str| match line.as_bytes().first() {
        Some(b'+') => Paint::Good,
        Some(b'-') => Paint::Bad,
        Some(b'@') => Paint::Active,
        _ => Paint::Plain,
    };
    let line = |line: &str| Line::new(indent).with(Paint::Dim, "| ").with(paint(line), line).flow(indent + 4, look);
    text::printable(change).split('\n').flat_map(line).collect()
}

fn paragraph(words: &str, indent: usize, paint: Paint, look: &Look) -> Vec<Line> {
    let wrapped = text::wrap(&text::printable(words), look.width.saturating_sub(indent));
    wrapped.into_iter().map(|line| Line::new(indent).with(paint, line)).collect()
}
