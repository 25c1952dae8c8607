//! Hooks: extra steps that are defined once, in a group file or an add-on product. They are inserted into every runbook
//! that moves the primary role.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{action::ActionSpec, expression::Expression, group::DEPENDENCIES, parse::ROOTS, yaml::YamlNode};
use serde_json::json;

use super::{
    source::{ExpandResult, error, unknown_name},
    steps::{EXPRESSION_KEYS, FileScope, INHERITED_KEYS, inherit, map_step, single_steps, substitute_step},
    substitute::{NamedValues, references},
    tree::{self, ExpansionSizeBudget},
};

/// The owner name for hooks that are defined in the user's group file and not in a product.
pub const SITE_OWNER: &str = "site";

/// A point in a runbook at which hook steps run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HookPoint {
    Precheck,
    BeforeStop,
    Fence,
    AfterPromote,
}

pub const HOOK_POINTS: [(&str, HookPoint); 4] = [
    ("precheck", HookPoint::Precheck),
    ("before_stop", HookPoint::BeforeStop),
    ("fence", HookPoint::Fence),
    ("after_promote", HookPoint::AfterPromote),
];

fn parse_point(name: &YamlNode) -> ExpandResult<HookPoint> {
    let text = tree::text_of(name, "the name of a hook")?;
    HOOK_POINTS.iter().find(|(known, _)| *known == text).map(|(_, point)| *point).ok_or_else(|| {
        let known = HOOK_POINTS.map(|(known, _)| known);
        unknown_name(name.at, btn::UNKNOWN_KEY, format!("unknown hook {text:?}"), text, known)
    })
}

/// An expanded step of a hook.
#[derive(Debug)]
struct HookStep {
    step: YamlNode,
    /// If set, only runbooks of this kind run the step.
    only: Option<String>,
}

/// The hook steps of a group file and all of its products.
#[derive(Debug, Default)]
pub struct HookSteps(BTreeMap<HookPoint, Vec<HookStep>>);

impl HookSteps {
    /// Adds the hook steps of one file. In `after_promote` they run after the steps added earlier, and in the other
    /// hooks before them. So the service that is started last is stopped first.
    ///
    /// `owner` is used as a prefix for the names under which the steps save their results.
    pub fn add(&mut self, file: &YamlNode, scope: &FileScope, owner: &str) -> ExpandResult<()> {
        let Some(hooks) = file.get("hooks") else { return Ok(()) };
        let (mut own, mut budget) = (BTreeMap::<HookPoint, Vec<HookStep>>::new(), ExpansionSizeBudget::default());
        for hook in tree::entries_of(file, "hooks")? {
            let steps = own.entry(parse_point(&tree::string(hook.at, &hook.key))?).or_default();
            for written in tree::items_of(hooks, &hook.key)? {
                let only = written.get("only").map(parse_only).transpose()?;
                for step in scope.expand_steps(&[tree::without(written, &["only"])])? {
                    budget.charge(&step, written.at)?;
                    steps.push(HookStep { step, only: only.clone() });
                }
            }
        }
        let prefix = result_prefix(owner);
        let mut registered = NamedValues::default();
        for (point, mut steps) in own {
            for hook in &mut steps {
                let renamed = map_step(&hook.step, &|step| isolate(step, &registered, &prefix))?;
                for name in single_steps(&hook.step).iter().filter_map(|step| step.get("register")) {
                    let text = tree::text_of(name, "\"register\"")?;
                    if !registered.contains(text) {
                        registered.define(text, name.at, tree::string(name.at, format!("${{{prefix}{text}}}")))?;
                    }
                }
                hook.step = match point == HookPoint::AfterPromote {
                    true => map_step(&renamed, &|step| Ok(make_independent(step, owner)))?,
                    false => renamed,
                };
            }
            let all = self.0.entry(point).or_default();
            let place = if point == HookPoint::AfterPromote { all.len() } else { 0 };
            all.splice(place..place, steps);
        }
        Ok(())
    }

    /// Inserts the hook steps into a runbook's expanded prechecks and steps. Removes the `hook` placeholder steps that
    /// mark where they go.
    pub fn insert(
        &self,
        runbook: &YamlNode,
        prechecks: &mut Vec<YamlNode>,
        steps: &mut Vec<YamlNode>,
    ) -> ExpandResult<()> {
        let mut marked = Vec::new();
        for (list, is_precheck) in [(&*prechecks, true), (&*steps, false)] {
            for marker in list.iter().filter(|step| step.entry("hook").is_some()) {
                marked.push(check_marker(marker, is_precheck)?);
            }
        }
        let transfer = steps.iter().position(|step| step.entry("role.transfer").is_some());
        if let Some(transfer) = transfer {
            // Insert from the end of the runbook backwards, so that an insertion does not shift the positions still to
            // be used.
            for (name, point) in HOOK_POINTS.into_iter().rev().filter(|(_, point)| !marked.contains(point)) {
                let marker = tree::from_json(runbook.at, &json!({ "hook": name }));
                match point {
                    HookPoint::AfterPromote => steps.push(marker),
                    HookPoint::Fence => steps.insert(transfer, marker),
                    HookPoint::BeforeStop => steps.insert(0, marker),
                    HookPoint::Precheck => prechecks.push(marker),
                }
            }
        }
        let inferred = if transfer.is_some() { "planned" } else { "maintenance" };
        let kind = runbook.get("kind").and_then(YamlNode::text).unwrap_or(inferred);
        let (mut budget, mut available) = (ExpansionSizeBudget::default(), BTreeSet::new());
        for list in [prechecks, steps] {
            for step in std::mem::take(list) {
                let Some(point) = step.get("hook").map(parse_point).transpose()? else {
                    list.push(step);
                    continue;
                };
                let hooks = self.0.get(&point).into_iter().flatten();
                for hook in hooks.filter(|hook| hook.only.as_ref().is_none_or(|only| only == kind)) {
                    let inherited = inherit(&hook.step, &step)?;
                    let adapted = match (transfer, kind) {
                        (None, _) => retarget_to_primary(&inherited, point)?,
                        (Some(_), "forced") => Some(map_step(&inherited, &|own| tolerate_failed_hosts(own, point))?),
                        (Some(_), _) => Some(inherited),
                    };
                    let Some(adapted) = adapted else { continue };
                    let adapted = map_step(&adapted, &|own| self.null_missing_results(own, &available))?;
                    available.extend(results(&adapted).map(str::to_owned));
                    budget.charge(&adapted, step.at)?;
                    list.push(adapted);
                }
            }
        }
        Ok(())
    }

    /// Replaces references to the results of hook steps that this runbook omits with null, as if those steps had been
    /// skipped.
    fn null_missing_results(&self, step: &YamlNode, available: &BTreeSet<String>) -> ExpandResult<YamlNode> {
        let all = self.0.values().flatten().flat_map(|hook| results(&hook.step));
        let missing = all.filter(|name| !available.contains(*name) && results(step).all(|own| own != *name));
        let null = tree::string(step.at, "${null}");
        substitute_step(step, &NamedValues::replacing(missing.map(|name| (name, null.clone()))))
    }
}

/// The `after_promote` steps of one file form an independent sequence, unless the file chooses its own.
fn make_independent(step: &YamlNode, owner: &str) -> YamlNode {
    let mut step = step.clone();
    if step.entry("independent").is_none() {
        let name = tree::string(step.at, owner);
        tree::set(&mut step, "independent", name);
    }
    step
}

/// Returns the prefix for the result names of one file's hook steps. It prevents clashes with result names from other
/// files.
pub fn result_prefix(owner: &str) -> String {
    format!("{}_hook_", owner.replace(|c: char| !c.is_ascii_alphanumeric(), "_"))
}

/// Returns the names under which a step saves results (`register`), including those of its parallel steps (`together`).
fn results(step: &YamlNode) -> impl Iterator<Item = &str> {
    single_steps(step).iter().filter_map(|step| step.get("register")?.text())
}

fn parse_only(only: &YamlNode) -> ExpandResult<String> {
    match only.text() {
        Some(kind @ ("planned" | "forced")) => Ok(kind.to_owned()),
        _ => Err(error(
            only.at,
            btn::WRONG_VALUE,
            format!("invalid value {} for \"only\"", only.to_json()),
            "use planned or forced",
        )),
    }
}

fn check_marker(marker: &YamlNode, is_precheck: bool) -> ExpandResult<HookPoint> {
    tree::check_keys(marker, &[&["hook"], &INHERITED_KEYS[..]].concat(), "a hook marker")?;
    let point = parse_point(marker.get("hook").unwrap_or(marker))?;
    if (point == HookPoint::Precheck) != is_precheck {
        let remedy = "put the precheck hook under \"prechecks\", and the other hooks under \"steps\"";
        return Err(error(marker.at, btn::CONTRADICTION, "this hook marker is in the wrong list", remedy));
    }
    Ok(point)
}

/// Makes a hook step independent of the runbooks that it is inserted into. The step must not change member roles or the
/// values stored for later runs. It can read only the results of earlier hook steps from the same file.
fn isolate(step: &YamlNode, registered: &NamedValues, prefix: &str) -> ExpandResult<YamlNode> {
    let is_forbidden = |key: &str| {
        key.starts_with("role.")
            || matches!(key, "automatic.rearm" | "keep" | "hook")
            || ActionSpec::of(key).needs_forced_run()
    };
    if let Some(entry) = step.entries().iter().find(|entry| is_forbidden(&entry.key)) {
        let message = format!("a hook cannot use {:?}", entry.key);
        return Err(error(entry.at, btn::CONTRADICTION, message, "put this step into a runbook of your own"));
    }
    let mut names = registered.clone();
    let mut renamed_result = None;
    if let Some((name, at)) = step.get("register").and_then(|node| Some((node.text()?, node.at))) {
        renamed_result = Some(tree::string(at, format!("{prefix}{name}")));
        // The step's own undo may read its result.
        if !names.contains(name) {
            names.define(name, at, tree::string(at, format!("${{{prefix}{name}}}")))?;
        }
    }
    let bare = EXPRESSION_KEYS.iter().filter_map(|key| step.get(key)).filter_map(|node| {
        Some(Expression::parse(node.text()?).ok()?.references().into_iter().map(|name| (name, node.at)))
    });
    let is_visible =
        |name: &str| name != "input" && (ROOTS.contains(&name) || name == DEPENDENCIES || names.contains(name));
    if let Some((name, at)) = references(step).into_iter().chain(bare.flatten()).find(|(name, _)| !is_visible(name)) {
        let remedy = "a hook can read group, old, new, host, vars, facts, item, and the results of earlier hook steps";
        return Err(error(at, btn::UNKNOWN_NAME, format!("{name:?} is not defined in a hook"), remedy));
    }
    let mut isolated = substitute_step(step, &names)?;
    if let Some(name) = renamed_result {
        tree::set(&mut isolated, "register", name);
    }
    Ok(isolated)
}

/// Adapts a hook step to a runbook that does not move the primary role, such as `start`. Such a runbook has only one
/// primary instead of an old and a new one.
///
/// In the `after_promote` hook, `new` means the current primary, and steps that run only on `old` are dropped. In the
/// other hooks, `old` means the current primary, and steps that run only on `new` are dropped.
fn retarget_to_primary(step: &YamlNode, point: HookPoint) -> ExpandResult<Option<YamlNode>> {
    let mut adapted = substitute_step(step, &NamedValues::replacing([("new", tree::string(step.at, "${old}"))]))?;
    let absent = if point == HookPoint::AfterPromote { "old." } else { "new." };
    let retarget = |selector: &YamlNode| match selector.text().unwrap_or_default() {
        text if text.starts_with(absent) => None,
        text => Some(
            text.strip_prefix("new.").map_or(selector.clone(), |role| tree::string(selector.at, format!("old.{role}"))),
        ),
    };
    let (key, at, remaining): (_, _, Vec<YamlNode>) = match (step.get("together"), step.get("on")) {
        (Some(together), _) => {
            let inner = together.items().iter().filter_map(|inner| retarget_to_primary(inner, point).transpose());
            ("together", together.at, inner.collect::<ExpandResult<_>>()?)
        }
        (None, Some(on)) if on.scalar().is_some() => ("on", on.at, retarget(on).into_iter().collect()),
        (None, Some(on)) => ("on", on.at, on.items().iter().filter_map(retarget).collect()),
        (None, None) => return Ok(Some(adapted)),
    };
    match remaining.as_slice() {
        [] => return Ok(None),
        [selector] if key == "on" => tree::set(&mut adapted, key, selector.clone()),
        _ => tree::set(&mut adapted, key, tree::list(at, remaining)),
    }
    Ok(Some(adapted))
}

/// Adapts a hook step for a failover, which must not be blocked by the hosts that have failed.
///
/// Fencing steps are stricter. They may skip only an unreachable old primary, because its lease will expire. Any other
/// failure of a fencing step halts the run.
fn tolerate_failed_hosts(step: &YamlNode, point: HookPoint) -> ExpandResult<YamlNode> {
    let Some(on) = step.get("on") else { return Ok(step.clone()) };
    let is_only_on = |side: &str| tree::strings(on).iter().all(|(selector, _)| selector.starts_with(side));
    let options = match point {
        HookPoint::Precheck if step.entry("refuse").is_some() => json!({ "unreachable": "skip" }),
        HookPoint::Precheck | HookPoint::BeforeStop => json!({ "unreachable": "skip", "on_failure": "continue" }),
        HookPoint::Fence if is_only_on("old.") => json!({ "unreachable": "skip" }),
        HookPoint::AfterPromote if !is_only_on("new.") => json!({ "unreachable": "skip" }),
        HookPoint::Fence | HookPoint::AfterPromote => return Ok(step.clone()),
    };
    inherit(step, &tree::from_json(step.at, &options))
}
