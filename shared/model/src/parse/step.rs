//! Parses one runbook step: its single action or built-in operation, its target hosts and its options.

use serde_json::Value;

mod hosts;
mod keys;
mod naming;

use naming::default_name;

use super::{
    DiagnosticSink,
    names::{CrossFileReferences, NamesInScope, YamlStringMode, report_syntax_error},
    schema_check::SchemaValidator,
};
use crate::{
    action::{self, ActionCatalogueEntry as Action, ActionSpec},
    diagnostic::{ConfigDiagnostic, closest_name},
    expression::{Expression, StringTemplate},
    plan::{RetryPolicy, StepFailurePolicy, UnreachableHostPolicy},
    runbook::{
        ActionDefinition, MarkMemberDetachedParams, MarkMemberRejoinedParams, PrecheckTiming, RETRY_DELAY,
        RearmFailoverParams, RetrySpec, RoleTransferParams, StepDefinition, StepOperationDefinition,
    },
    schema,
    time::TimeSpan,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

/// The context of a step within its runbook.
#[derive(Clone, Copy)]
pub(super) struct RunbookStepContext {
    pub(super) precheck: bool,
    pub(super) together: bool,
    /// The runbook's default failure policy.
    pub(super) on_failure: StepFailurePolicy,
}

/// Step types that are not host actions.
const NON_ACTION_STEPS: &[&str] = &[
    "role.transfer",
    "role.rejoined",
    "role.detached",
    "automatic.rearm",
    "coordinators.unreachable",
    "confirm",
    "approval",
];
/// The name of the step that checks that coordinators cannot connect to given endpoints. Coordinators execute it, not
/// agents.
pub(super) const UNREACHABLE: &str = "coordinators.unreachable";
/// The YAML keys of a step that this module parses by hand. All other keys are deserialized into [`StepOptions`].
const OWN_KEYS: &[&str] = &["name", "on", "when", "for", "undo", "refuse", "overwrites_data", "saved_to"];

struct StepParser<'a, 'f> {
    names: NamesInScope,
    uses: &'a mut CrossFileReferences,
    faults: &'a mut DiagnosticSink<'f>,
}

/// Parses a step. Returns `None` if it is unusable, after recording the errors in `faults`.
pub(super) fn read(
    node: &YamlNode,
    context: RunbookStepContext,
    names: &NamesInScope,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Option<StepDefinition> {
    let YamlContent::Map(entries) = &node.content else {
        faults.add(
            node.at,
            btn::WRONG_VALUE,
            "a step must be a mapping (key: value)",
            "write it as - service.stop: { name: NAME }",
        );
        return None;
    };
    let catalogue = schema::actions();
    let mut reader = StepParser { names: names.clone(), uses, faults };
    let options = reader.options(entries, catalogue);
    reader.names.item = node.entry("for").is_some() || options.per_standby;
    if let Some(name) = &options.register {
        reader.check_register(name, node);
    }
    let (work_entry, work) = reader.work(node, entries, catalogue)?;
    let is_action = matches!(work, StepOperationDefinition::Action(_));
    let on = reader.on(node, work_entry, is_action);
    if !is_action {
        reader.refuse_host_keys(entries, work_entry);
    }
    if let (Some(guard), Some(entry)) = (&options.guard, node.entry("guard")) {
        reader.check_guard(guard, entry, work_entry, node.entry("refuse").is_some());
    }
    let refuse = node.entry("refuse").map(|entry| reader.refuse(entry, node, work_entry, is_action, context));
    reader.check_placement(node, work_entry, &work, context);
    reader.check_holds(node, context);
    let name = match node.get("name") {
        Some(name) => reader.display_text(name, "\"name\""),
        None => default_name(&work),
    };
    let when = node.get("when").and_then(|when| reader.condition(when, "when"));
    let overwrites_data = node.get("overwrites_data").and_then(|flag| reader.condition(flag, "overwrites_data"));
    let saved_to = node.get("saved_to").map(|context| reader.display_text(context, "\"saved_to\""));
    if let Some(entry) = node.entry("saved_to").filter(|_| node.entry("overwrites_data").is_none()) {
        let message = "\"saved_to\" has no effect without \"overwrites_data\"";
        reader.faults.add(entry.at, btn::MISSING_KEY, message, "add overwrites_data: true, or remove saved_to");
    }
    let for_each = node.entry("for").and_then(|each| reader.for_each(each));
    if let Some(register) = &options.register {
        reader.names.known.insert(register.clone());
    }
    let undo = node.entry("undo").map(|undo| reader.undo(undo, context, catalogue)).unwrap_or_default();
    let retry = match options.retry {
        None => RetryPolicy { attempts: 1, delay: TimeSpan::default() },
        Some(RetrySpec::Attempts(attempts)) => RetryPolicy { attempts, delay: RETRY_DELAY },
        Some(RetrySpec::Spaced(retry)) => RetryPolicy { attempts: retry.attempts, delay: retry.delay },
    };
    if let Some(window) = node.get("window").filter(|window| window.text().is_some()) {
        reader.uses.windows.push((window.text().unwrap_or_default().to_owned(), window.at));
    }
    Some(StepDefinition {
        name,
        on,
        work,
        when,
        for_each,
        per_standby: options.per_standby,
        parallel: options.parallel,
        unreachable: options.unreachable.unwrap_or(UnreachableHostPolicy::Fail),
        timeout: options.timeout,
        retry,
        undo,
        on_failure: options.on_failure.unwrap_or(context.on_failure),
        register: options.register,
        keep: options.keep,
        window: options.window,
        refuse,
        guard: options.guard,
        holds_later: options.holds == Some(PrecheckTiming::Later),
        overwrites_data,
        saved_to,
        depends_on_earlier_steps: options.depends_on_earlier_steps,
        independent: options.independent,
        line: node.at.line,
    })
}

impl StepParser<'_, '_> {
    fn check_register(&mut self, name: &str, node: &YamlNode) {
        let is_reserved = super::names::ROOTS.contains(&name) || name == "secret" || name == "rows";
        if is_reserved && let Some(entry) = node.entry("register") {
            let message = format!("cannot register a result as {name:?}: the name is reserved in expressions");
            self.faults.add(entry.node.at, btn::CONTRADICTION, message, "choose a different name for \"register\"");
        }
    }

    /// Parses the step's single action or built-in operation.
    fn work<'e>(
        &mut self,
        node: &YamlNode,
        entries: &'e [YamlEntry],
        catalogue: &[Action],
    ) -> Option<(&'e YamlEntry, StepOperationDefinition)> {
        let is_work =
            |key: &str| NON_ACTION_STEPS.contains(&key) || catalogue.iter().any(|action| action.spec.name == key);
        let mut works = entries.iter().filter(|entry| is_work(&entry.key));
        let Some(first) = works.next() else {
            // A misspelled action has already been reported as an unknown key.
            let already_reported =
                self.faults.list.iter().any(|fault| {
                    fault.code == btn::UNKNOWN_KEY && entries.iter().any(|entry| entry.at.line == fault.line)
                });
            if !already_reported {
                let remedy = "add one action (service.stop, sql.exec, exec.run, …), confirm, approval or role.transfer";
                self.faults.add(node.at, btn::MISSING_KEY, "the step has no action", remedy);
            }
            return None;
        };
        for second in works {
            let message = format!("the step has two actions, {:?} and {:?}", first.key, second.key);
            self.faults.add(second.at, btn::CONTRADICTION, message, "split it into one step per action");
        }
        let work = match first.key.as_str() {
            "confirm" => StepOperationDefinition::Confirm(self.prompt(first)),
            "approval" => StepOperationDefinition::Approval(self.prompt(first)),
            "role.transfer" => {
                let transfer: RoleTransferParams = self.decode_or_default(first, schema::transfer_types());
                if let (Some(false), Some(because)) = (transfer.detach_old, first.node.entry("because")) {
                    let message = "\"because\" has no effect with detach_old: false, since no member is detached";
                    self.faults.add(
                        because.at,
                        btn::CONTRADICTION,
                        message,
                        "remove either \"because\" or detach_old: false",
                    );
                }
                StepOperationDefinition::Transfer { detach_old: transfer.detach_old, because: transfer.because }
            }
            "role.rejoined" => {
                let rejoined: Option<MarkMemberRejoinedParams> = self.try_decode(first, schema::rejoined_types());
                let member = rejoined.map(|rejoined| rejoined.member).unwrap_or_default();
                StepOperationDefinition::Rejoined { member: self.expand_member_input(member) }
            }
            "role.detached" => {
                let detached: Option<MarkMemberDetachedParams> = self.try_decode(first, schema::detached_types());
                let MarkMemberDetachedParams { member, because, maintenance } = detached.unwrap_or_default();
                StepOperationDefinition::Detached { member: self.expand_member_input(member), because, maintenance }
            }
            "automatic.rearm" => {
                let _: RearmFailoverParams = self.decode_or_default(first, schema::rearm_types());
                StepOperationDefinition::Rearm
            }
            UNREACHABLE => {
                StepOperationDefinition::Unreachable { params: self.params(first, schema::unreached_types()) }
            }
            _ => StepOperationDefinition::Action(self.action(first, catalogue)),
        };
        Some((first, work))
    }

    /// Rewrites a template such as `${input.back}` to `${input.back.name}` if that input has type `member`. Such an
    /// input is an object, but the step needs the member's name. Any other value is returned unchanged.
    fn expand_member_input(&self, member: String) -> String {
        let whole = StringTemplate::parse(&member).ok().and_then(|template| template.single_expression().cloned());
        match whole.as_ref().and_then(|expression| expression.source().strip_prefix("input.")) {
            Some(input) if self.names.members.contains(input) => format!("${{input.{input}.name}}"),
            _ => member,
        }
    }

    fn decode_or_default<T: serde::de::DeserializeOwned + Default>(&mut self, entry: &YamlEntry, schema: &Value) -> T {
        self.try_decode(entry, schema).unwrap_or_default()
    }

    fn try_decode<T: serde::de::DeserializeOwned>(&mut self, entry: &YamlEntry, schema: &Value) -> Option<T> {
        serde_json::from_value(self.params(entry, schema)).ok()
    }

    fn params(&mut self, entry: &YamlEntry, schema: &Value) -> Value {
        let strings = YamlStringMode::Templates { names: &self.names, uses: self.uses };
        SchemaValidator { root: schema, strings, faults: self.faults }.read(&entry.node, schema, &entry.key, entry.at)
    }

    /// Parses an action's parameters. Any scalar may be a template.
    fn action(&mut self, entry: &YamlEntry, catalogue: &[Action]) -> ActionDefinition {
        let schema =
            catalogue.iter().find(|action| action.spec.name == entry.key).map(|action| action.schema.as_value());
        let before = self.faults.list.len();
        let params = schema.map_or(Value::Null, |schema| self.params(entry, schema));
        self.explain_misplaced_keys(entry, before);
        let spec = ActionSpec::of(&entry.key);
        if let Some(variables) = spec.expect.filter(|_| spec.parser_checks_expect) {
            let unless_expect = entry.node.get("unless").and_then(|unless| unless.get("expect"));
            for (key, expect) in [("expect", entry.node.get("expect")), ("unless.expect", unless_expect)] {
                expect.into_iter().for_each(|expect| variables.check(expect, key, self.faults));
            }
        }
        // Validate the parameters fully only if all their values are known now. Templates are not resolved until later.
        // Neither are connection names, because they refer to the group file.
        let named = |value: Option<&Value>| value.is_some_and(Value::is_string);
        let replicas = params.get("replicas").and_then(Value::as_array);
        let is_static = !params.to_string().contains("${")
            && !named(params.get("connection"))
            && !replicas.is_some_and(|all| all.iter().any(Value::is_string));
        if self.faults.list.len() == before
            && is_static
            && let Err(error) = action::Action::parse(&entry.key, &params)
        {
            self.faults.add(entry.at, btn::WRONG_VALUE, error.to_string(), "");
        }
        ActionDefinition { name: entry.key.clone(), params }
    }

    /// Improves the suggested fix for two indentation mistakes: a step key nested inside the action, and an action
    /// parameter placed at step level.
    fn explain_misplaced_keys(&mut self, entry: &YamlEntry, before: usize) {
        let options = &schema::step_types()["properties"];
        let misplaced = |fault: &ConfigDiagnostic| {
            entry.node.entries().iter().any(|inner| {
                let is_step_key = options.get(&inner.key).is_some() || OWN_KEYS.contains(&inner.key.as_str());
                is_step_key && fault.line == inner.at.line && fault.column == inner.at.column
            })
        };
        for fault in &mut self.faults.list[before..] {
            if fault.code == btn::UNKNOWN_KEY && misplaced(fault) {
                fault.remedy = format!(
                    "this is a step option: put it at the same indentation level as {}, not inside it",
                    entry.key
                );
            } else if fault.code == btn::MISSING_KEY && entry.node.is_null() {
                fault.remedy.push_str(&format!("; put it under {}, indented by two more spaces", entry.key));
            }
        }
    }

    fn prompt(&mut self, entry: &YamlEntry) -> String {
        let text = self.display_text(&entry.node, &format!("{:?}", entry.key));
        if text.trim().is_empty() && entry.node.scalar().is_some() {
            let message = format!("{:?} has an empty prompt", entry.key);
            self.faults.add(entry.at, btn::WRONG_VALUE, message, "describe what the operator must verify");
        }
        text
    }

    /// Parses user-facing text. Templates are allowed, secrets are not.
    fn display_text(&mut self, node: &YamlNode, label: &str) -> String {
        let Some(text) = node.scalar() else {
            self.faults.add(
                node.at,
                btn::WRONG_VALUE,
                format!("{label} must be text"),
                "quote the text if it contains \": \" or starts with [ or {",
            );
            return String::new();
        };
        let mut strings = YamlStringMode::Templates { names: &self.names, uses: self.uses };
        if strings.is_template(&text.raw) {
            strings.check_template(&text.raw, node.at, label, false, self.faults);
        }
        text.raw.clone()
    }

    /// Parses an expression, with or without an enclosing `${}`.
    fn condition(&mut self, node: &YamlNode, key: &str) -> Option<String> {
        let Some(scalar) = node.scalar().filter(|scalar| !scalar.value.is_null()) else {
            self.faults.add(
                node.at,
                btn::WRONG_VALUE,
                format!("{key:?} must be an expression"),
                format!("write it as in {key}: input.mode == 'full'"),
            );
            return None;
        };
        let text = scalar.raw.trim();
        let bare = match StringTemplate::parse(text) {
            Ok(template) => match template.single_expression() {
                Some(expression) => expression.source().to_owned(),
                None => text.to_owned(),
            },
            Err(_) => text.to_owned(),
        };
        match Expression::parse(&bare) {
            Ok(expression) => {
                self.names.check(&expression, node.at, self.uses, self.faults);
                Some(bare)
            }
            Err(error) => {
                report_syntax_error(&error, node.at, self.faults);
                None
            }
        }
    }

    /// Parses `for`: a list, or an expression that evaluates to a list at planning time.
    fn for_each(&mut self, entry: &YamlEntry) -> Option<Value> {
        let node = &entry.node;
        // The loop variable `item` is not in scope in the expression that produces the `for` list.
        let names = NamesInScope { item: false, ..self.names.clone() };
        match &node.content {
            YamlContent::List(items) if items.is_empty() => {
                self.faults.add(node.at, btn::WRONG_VALUE, "the \"for\" list is empty", "write for: [first, second]");
                None
            }
            YamlContent::List(_) => {
                let strings = YamlStringMode::Templates { names: &names, uses: self.uses };
                Some(SchemaValidator { root: &Value::Null, strings, faults: self.faults }.read_any(node))
            }
            YamlContent::Scalar(scalar) if scalar.value.is_string() => {
                let text = scalar.raw.trim();
                let expression = match StringTemplate::parse(text).map(|template| template.single_expression().cloned())
                {
                    Ok(Some(expression)) => Ok(expression),
                    Ok(None) => Expression::parse(text),
                    Err(error) => Err(error),
                };
                match expression {
                    Ok(expression) => {
                        names.check(&expression, node.at, self.uses, self.faults);
                        Some(Value::from(format!("${{{}}}", expression.source())))
                    }
                    Err(_) if text.contains(',') && !text.contains("${") => {
                        let message = format!("\"for\" must be a list, not the text {text:?}");
                        self.faults.add(node.at, btn::WRONG_VALUE, message, format!("write for: [{text}]"));
                        None
                    }
                    Err(error) => {
                        report_syntax_error(&error, node.at, self.faults);
                        None
                    }
                }
            }
            YamlContent::Scalar(_) | YamlContent::Map(_) => {
                let remedy = "write for: [first, second] or for: \"${vars.names}\"";
                self.faults.add(node.at, btn::WRONG_VALUE, "\"for\" must be a list", remedy);
                None
            }
        }
    }

    fn undo(&mut self, entry: &YamlEntry, context: RunbookStepContext, catalogue: &[Action]) -> Vec<ActionDefinition> {
        if context.precheck {
            self.faults.add(
                entry.at,
                btn::CONTRADICTION,
                "\"undo\" is not allowed in a precheck, because prechecks are read-only",
                "remove \"undo\"",
            );
            return Vec::new();
        }
        let nodes: Vec<&YamlNode> = match &entry.node.content {
            YamlContent::List(items) => items.iter().collect(),
            YamlContent::Map(_) => vec![&entry.node],
            YamlContent::Scalar(_) => Vec::new(),
        };
        if nodes.is_empty() {
            self.faults.add(
                entry.node.at,
                btn::WRONG_VALUE,
                "\"undo\" must be an action",
                "write it as in undo: { service.start: { name: NAME } }",
            );
        }
        let mut undo = Vec::new();
        for action in nodes.into_iter().flat_map(YamlNode::entries) {
            if catalogue.iter().any(|known| known.spec.name == action.key) {
                undo.push(self.action(action, catalogue));
                continue;
            }
            let remedy = match closest_name(&action.key, catalogue.iter().map(|known| known.spec.name)) {
                Some(name) => format!("did you mean {name:?}?"),
                None => "write it as in undo: { service.start: { name: NAME } }".to_owned(),
            };
            self.faults.add(
                action.at,
                btn::UNKNOWN_KEY,
                format!("unknown action {:?} in \"undo\"", action.key),
                remedy,
            );
        }
        undo
    }

    fn check_placement(
        &mut self,
        node: &YamlNode,
        entry: &YamlEntry,
        work: &StepOperationDefinition,
        context: RunbookStepContext,
    ) {
        match work {
            StepOperationDefinition::Action(action) if context.precheck && !action.spec().is_allowed_in_precheck() => {
                let message = format!("{} is not allowed in prechecks, which must be read-only", action.name);
                let remedy =
                    "move it to steps, or check with service.running, process.running, sql.query or exec.check";
                self.faults.add(entry.at, btn::CONTRADICTION, message, remedy);
            }
            StepOperationDefinition::Transfer { .. }
            | StepOperationDefinition::Rejoined { .. }
            | StepOperationDefinition::Detached { .. }
            | StepOperationDefinition::Rearm
                if context.precheck =>
            {
                let message = format!("{} is not allowed in prechecks, which must be read-only", entry.key);
                self.faults.add(entry.at, btn::CONTRADICTION, message, "move it to steps");
            }
            StepOperationDefinition::Transfer { .. } if context.together => {
                let remedy = "move it out of \"together\"; the role transfer cannot run in parallel with other steps";
                self.faults.add(
                    entry.at,
                    btn::CONTRADICTION,
                    "role.transfer is not allowed inside \"together\"",
                    remedy,
                );
            }
            _ => {}
        }
        if let Some(entry) = node.entry("per_standby").filter(|_| context.together || node.entry("for").is_some()) {
            let message = "\"per_standby\" is not allowed with \"for\", or inside \"together\"";
            self.faults.add(entry.at, btn::CONTRADICTION, message, "remove one of them");
        }
        let is_transfer = matches!(work, StepOperationDefinition::Transfer { .. });
        for key in ["for", "per_standby", "when"] {
            if is_transfer && let Some(entry) = node.entry(key) {
                let message = format!("{key:?} is not allowed on role.transfer, which must run exactly once");
                self.faults.add(
                    entry.at,
                    btn::CONTRADICTION,
                    message,
                    "remove it, and write a separate runbook for each variant",
                );
            }
        }
    }
}
