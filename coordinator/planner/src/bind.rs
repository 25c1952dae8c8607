//! Turns the steps of a runbook into steps of a plan: hosts are named, values filled in, and each
//! turn of a `for` written out.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use baton_model::{
    action,
    expression::{Expression, Scope},
    group::Group,
    ids::{ComponentName, HostName, MemberName, StepId},
    outcome::Fault,
    plan::{Condition, Kind, Overwrite, Refusal, Stage, Step, StepWindow, Work},
    runbook::{ActionDefinition, Block, Runbook, StepDefinition, WorkDefinition},
    time::{Moment, Span},
};
use serde_json::Value;

use crate::request::{Request, Situation, named_window};

mod hosts;
mod tasks;
mod value;
mod wrong;

pub(crate) use hosts::HOSTS_TRIED;
pub(crate) use value::with_expectation;
pub(crate) use wrong::Wrong;

/// Tasks of one plan, at most: replicated state stays small.
pub const TASKS_MAX: usize = 20_000;
/// Endpoints that one step can have the coordinators try, at most: the log keeps what each of them saw.
pub const ENDPOINTS_MAX: usize = 64;

/// Timeouts of the actions, for steps that give none. Computed once, because the catalogue's
/// schemas are costly.
static TIMEOUTS: LazyLock<BTreeMap<&'static str, Span>> =
    LazyLock::new(|| action::catalogue().into_iter().map(|entry| (entry.name, entry.timeout)).collect());

/// What is the same for all steps, and what the steps so far have added.
pub(crate) struct Binding<'a> {
    group: &'a Group,
    runbook: &'a Runbook,
    situation: &'a Situation,
    new: Option<&'a MemberName>,
    /// One scope for all steps. `item` and `host` are in it while a turn and a task are bound. A
    /// scope for each would copy the whole group and every item.
    scope: Scope,
    /// The request's time. Windows are listed from here on.
    now: Moment,
    /// The names that steps register, with the hosts of the step. No hosts if several steps
    /// register the same name.
    found: BTreeMap<String, Vec<HostName>>,
    /// Names without a value yet: those in `found`, which have one only during the run, and what a
    /// trial leaves open.
    deferred: BTreeSet<String>,
    /// In a trial, the kind of each host: one host of each kind is enough.
    kinds: Option<&'a BTreeMap<HostName, String>>,
    turns: usize,
    tasks: usize,
    /// Number of tasks whose values were filled in.
    pub(crate) looks: usize,
}

pub(crate) fn stages(mut binding: Binding<'_>) -> Result<Vec<Stage>, Fault> {
    let runbook = binding.runbook;
    let mut stages = Vec::new();
    for (id, precheck, block) in blocks(runbook) {
        binding.block(block, &id, precheck, &mut stages).map_err(|wrong| wrong.told(runbook))?;
    }
    Ok(stages)
}

/// Every block in its order, with the id of its step and whether it is a precheck.
pub(crate) fn blocks(runbook: &Runbook) -> impl Iterator<Item = (String, bool, &Block)> {
    let prechecks =
        runbook.prechecks.iter().enumerate().map(|(number, block)| (format!("p{}", number + 1), true, block));
    prechecks.chain(runbook.steps.iter().enumerate().map(|(number, block)| ((number + 1).to_string(), false, block)))
}

/// An action that can lose data is only planned in a forced runbook. This holds even if the parser
/// has let the runbook through.
pub(crate) fn forced_only(runbook: &Runbook) -> Result<(), Fault> {
    let losing = |action: &ActionDefinition| runbook.kind != Kind::Forced && action::loses_data(&action.name);
    match runbook.all_actions().find(|(_, action)| losing(action)) {
        None => Ok(()),
        Some((step, action)) => Err(Fault::new(
            "BTN-0152",
            format!(
                "runbook {}, line {}, step \"{}\": {} can lose data, and the runbook is not forced.",
                runbook.name, step.line, step.name, action.name
            ),
            "Write kind: forced into the runbook, apply it and start it with \"baton failover GROUP\"; or fail over without loss.",
        )),
    }
}

impl<'a> Binding<'a> {
    pub(crate) fn new(
        group: &'a Group,
        runbook: &'a Runbook,
        situation: &'a Situation,
        new: Option<&'a MemberName>,
        scope: &Scope,
        request: &Request,
    ) -> Self {
        Self {
            group,
            runbook,
            situation,
            new,
            scope: scope.clone(),
            now: request.now,
            found: BTreeMap::new(),
            deferred: BTreeSet::new(),
            kinds: None,
            turns: 0,
            tasks: 0,
            looks: 0,
        }
    }

    /// Prepares a trial: values that nobody has given yet stay open, and few hosts of each kind are looked at.
    pub(crate) fn on_trial(mut self, open: BTreeSet<String>, kinds: &'a BTreeMap<HostName, String>) -> Self {
        self.deferred = open;
        self.kinds = Some(kinds);
        self
    }

    fn block(&mut self, block: &Block, id: &str, precheck: bool, stages: &mut Vec<Stage>) -> Result<(), Wrong> {
        match block {
            // Turns of a `for` come one after the other.
            Block::One(step) => {
                for turn in self.turns(step, id)? {
                    let steps = vec![self.step(step, turn)?];
                    stages.push(Stage { precheck, steps });
                }
            }
            Block::Together(together) => {
                let mut steps = Vec::new();
                for (number, step) in together.iter().enumerate() {
                    for turn in self.turns(step, &format!("{id}.{}", number + 1))? {
                        steps.push(self.step(step, turn)?);
                    }
                }
                stages.push(Stage { precheck, steps });
            }
        }
        self.end_block(block);
        Ok(())
    }

    /// Also a step without any turn registers its name, and expressions that read it see null.
    pub(crate) fn end_block(&mut self, block: &Block) {
        for name in block.steps().iter().filter_map(|step| step.register.as_ref()) {
            self.found.entry(name.clone()).or_default();
            self.deferred.insert(name.clone());
        }
    }

    /// The turns of a `for`, counted before any step is made of them. Without `for`, the only turn.
    pub(crate) fn turns(&mut self, step: &StepDefinition, id: &str) -> Result<Vec<Turn>, Wrong> {
        self.leave();
        let only = |is_open| Turn { id: StepId(id.to_owned()), item: None, label: None, is_open };
        let Some(each) = &step.for_each else { return Ok(vec![only(false)]) };
        let items = match self.known(step, each, "for")? {
            Some(Value::Array(items)) => items,
            Some(other) => {
                return Err(Wrong::of(
                    step,
                    format!("for: {other} is not a list known before the run"),
                    &written(each),
                ));
            }
            None => return Ok(vec![only(true)]),
        };
        self.turns += items.len();
        self.bounded()?;
        let labels = labels(&items);
        let turn = |(item, label): (Value, String)| Turn {
            id: StepId(format!("{id}[{label}]")),
            item: Some(item),
            label: Some(label),
            is_open: false,
        };
        Ok(items.into_iter().zip(labels).map(turn).collect())
    }

    /// Leaves the current turn and host.
    fn leave(&mut self) {
        for name in ["item", "host"] {
            self.scope.remove(name);
            self.deferred.remove(name);
        }
    }

    fn bounded(&self) -> Result<(), Wrong> {
        if self.turns.max(self.tasks) <= TASKS_MAX {
            return Ok(());
        }
        let message =
            format!("runbook {} makes more than {TASKS_MAX} tasks, which is all that a run holds.", self.runbook.name);
        Err(Wrong::Whole(Fault::new("BTN-0136", message, "Split it.")))
    }

    pub(crate) fn step(&mut self, step: &StepDefinition, turn: Turn) -> Result<Step, Wrong> {
        self.leave();
        if turn.is_open {
            self.deferred.insert("item".to_owned());
        }
        self.scope.extend(turn.item.iter().map(|item| ("item".to_owned(), item.clone())));
        let condition = self.condition(step)?;
        // A step that will not run needs no values, and what its expressions refer to may not exist.
        let left_out = matches!(condition, Condition::Never(_));
        let all = if left_out { Vec::new() } else { self.hosts(step)? };
        let found = step.register.as_ref().map(|name| (name, all.clone()));
        self.tasks += if matches!(step.work, WorkDefinition::Action(_)) { all.len() } else { 0 };
        self.bounded()?;
        let hosts = self.few(all);
        let work = match self.work(step, &hosts, left_out) {
            Err(_) if left_out => Work::Act { tasks: Vec::new() },
            work => work?,
        };
        // The undo actions of a step may read what the step has found.
        if let Some((name, hosts)) = found {
            self.learn(name, hosts);
        }
        let mut undo = Vec::new();
        for action in step.undo.iter().filter(|_| !left_out) {
            undo.extend(self.tasks(step, action, &hosts)?);
        }
        self.scope.remove("host");
        let named = step.window.as_ref().filter(|_| !left_out);
        let window = named.map(|name| {
            named_window(self.group, self.runbook, name).map(|window| StepWindow::new(name, window, self.now))
        });
        let window = window.transpose().map_err(Wrong::Whole)?;
        let timeout = step.timeout.unwrap_or_else(|| match &step.work {
            WorkDefinition::Action(action) => {
                TIMEOUTS.get(action.name.as_str()).copied().unwrap_or(Span::from_secs(60))
            }
            // For each connection.
            WorkDefinition::Unreachable { .. } => Span::from_secs(5),
            _ => Span::from_secs(0),
        });
        let refusal = if left_out { None } else { self.refusal(step)? };
        let overwrite = if left_out { None } else { self.overwrite(step)? };
        let name = match self.template(step, &step.name) {
            // The step will not run, so its name may stay as it is written.
            Err(_) if left_out => step.name.clone(),
            name => name?,
        };
        let name = match &turn.label {
            Some(label) if !name.contains(label.as_str()) => format!("{name} ({label})"),
            _ => name,
        };
        Ok(Step {
            id: turn.id,
            name,
            work,
            condition,
            timeout,
            retry: step.retry,
            on_failure: step.on_failure,
            unreachable: step.unreachable,
            parallel: step.parallel,
            register: step.register.clone(),
            keep: step.keep.clone(),
            item: turn.item,
            window,
            refusal,
            undo,
            overwrite,
            depends_on_earlier_steps: step.depends_on_earlier_steps,
        })
    }

    /// A condition that depends on earlier steps counts as true, because consent is needed before the run starts.
    fn overwrite(&self, step: &StepDefinition) -> Result<Option<Overwrite>, Wrong> {
        let Some(text) = &step.overwrites_data else { return Ok(None) };
        if matches!(self.evaluate(step, "overwrites_data", text)?, Condition::Never(_)) {
            return Ok(None);
        }
        let saved_to = step.saved_to.as_ref().map(|place| self.sentence(step, place)).transpose()?;
        // An unset variable or `saved_to: false` means that nothing is saved.
        let is_a_place =
            |place: &String| !["", "false", "no", "null", "~"].contains(&place.trim().to_lowercase().as_str());
        Ok(Some(Overwrite { saved_to: saved_to.map(|place| place.text).filter(is_a_place) }))
    }

    fn work(&mut self, step: &StepDefinition, hosts: &[HostName], left_out: bool) -> Result<Work, Wrong> {
        Ok(match &step.work {
            WorkDefinition::Action(_) if left_out => Work::Act { tasks: Vec::new() },
            WorkDefinition::Action(action) => Work::Act { tasks: self.tasks(step, action, hosts)? },
            WorkDefinition::Transfer { detach_old, because } => {
                let detach_old = detach_old.unwrap_or(self.runbook.kind == Kind::Forced);
                let because = because.as_ref().filter(|_| detach_old);
                let because = because.map(|text| self.sentence(step, text)).transpose()?;
                Work::Transfer { detach_old, because }
            }
            WorkDefinition::Detached { member, because } => {
                Work::Detach { member: self.member(step, member)?, because: self.sentence(step, because)? }
            }
            WorkDefinition::Rejoined { member } => Work::Rejoin { member: self.member(step, member)? },
            WorkDefinition::Rearm => Work::Rearm,
            WorkDefinition::Unreachable { .. } if left_out => {
                Work::ProveUnreachable { endpoints: Vec::new(), from: 1, guard: step.guard.clone() }
            }
            WorkDefinition::Unreachable { params } => self.unreachable(step, params, hosts)?,
            WorkDefinition::Confirm(text) => Work::Confirm { text: self.template(step, text)? },
            WorkDefinition::Approval(text) => Work::Approval { text: self.template(step, text)? },
        })
    }

    /// If several steps register one name, nobody can tell whose hosts found the value.
    fn learn(&mut self, name: &str, hosts: Vec<HostName>) {
        let known = self.found.entry(name.to_owned()).or_insert_with(|| hosts.clone());
        if *known != hosts {
            known.clear();
        }
        self.deferred.insert(name.to_owned());
    }

    /// A refusal is decided before there is a run, so it cannot depend on what the run finds.
    fn refusal(&self, step: &StepDefinition) -> Result<Option<Refusal>, Wrong> {
        let Some(text) = &step.refuse else { return Ok(None) };
        let params = match &step.work {
            WorkDefinition::Action(action) => action.params.clone(),
            _ => Value::Null,
        };
        let when = step.when.as_ref().map(|when| format!("${{{when}}}"));
        if let Some(name) = self.found_in(&Value::from_iter([params, text.as_str().into(), when.into()])) {
            let what = "it has refuse, and what is looked at before the run cannot depend on what earlier steps find";
            return Err(Wrong::of(step, what.to_owned(), name));
        }
        Ok(Some(Refusal { remedy: self.sentence(step, text)?.text, guard: step.guard.clone() }))
    }

    fn condition(&self, step: &StepDefinition) -> Result<Condition, Wrong> {
        step.when.as_ref().map_or(Ok(Condition::Always), |text| self.evaluate(step, "when", text))
    }

    fn evaluate(&self, step: &StepDefinition, key: &str, text: &str) -> Result<Condition, Wrong> {
        let expression = Expression::parse(text).map_err(|error| Wrong::of(step, format!("{key}: {error}"), text))?;
        if expression.reads(&self.deferred) {
            return Ok(Condition::Deferred(text.to_owned()));
        }
        match expression.evaluate(&self.scope).map_err(|error| Wrong::unresolved(step, &error))? {
            Value::Bool(true) => Ok(Condition::Always),
            Value::Bool(false) => Ok(Condition::Never(text.to_owned())),
            other => Err(Wrong::of(step, format!("{key}: {text} is {other}, not true or false"), text)),
        }
    }
}

/// The text of a value as it is written in the file, without `${` and `}`.
fn written(value: &Value) -> String {
    let text = value.as_str().unwrap_or_default();
    text.trim_start_matches("${").trim_end_matches('}').to_owned()
}

/// Names the turns by their items if these are distinct plain names, else by number, because a
/// step's id is unique in its plan.
fn labels(items: &[Value]) -> Vec<String> {
    let names: BTreeSet<&str> =
        items.iter().filter_map(Value::as_str).filter(|item| ComponentName::new(*item).is_ok()).collect();
    if names.len() == items.len() {
        return items.iter().filter_map(Value::as_str).map(str::to_owned).collect();
    }
    (1..=items.len()).map(|number| number.to_string()).collect()
}

/// One turn of a `for`, or the only one.
pub(crate) struct Turn {
    id: StepId,
    item: Option<Value>,
    label: Option<String>,
    /// In a trial: the items are not known yet.
    is_open: bool,
}
