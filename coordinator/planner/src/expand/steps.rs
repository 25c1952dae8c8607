//! Expands a list of steps: inlines reusable step lists (blocks), substitutes named values, and adds default
//! parameters.

use std::{collections::BTreeMap, rc::Rc};

use baton_model::{
    action::SPECS,
    expression::ExpressionScope,
    yaml::{YamlEntry, YamlNode},
};

use super::{
    defaults::ActionDefaults,
    precedence::parenthesize,
    source::{ExpandResult, error, unknown_name},
    substitute::{NamedValues, condition_source, resolve_keys},
    tree::{self, ExpansionSizeBudget},
};

/// Maximum nesting of blocks.
const BLOCK_DEPTH_MAX: usize = 4;
/// The options that a step with `include`, `together` or `hook` passes on to the steps that it contains.
pub const INHERITED_KEYS: [&str; 10] =
    ["when", "window", "on", "for", "per_standby", "unreachable", "on_failure", "timeout", "retry", "parallel"];
/// The inherited keys that also apply to a step without an action, such as `role.transfer`.
const INHERITED_WITHOUT_ACTION: [&str; 3] = ["when", "window", "per_standby"];
/// The step keys whose value may be an expression without `${…}`.
pub const EXPRESSION_KEYS: [&str; 3] = ["when", "for", "overwrites_data"];
/// The step keys in which `vars` are substituted during expansion, because the expanded format allows no templates in
/// them.
const RESOLVED_KEYS: [&str; 7] = ["on", "window", "unreachable", "on_failure", "timeout", "retry", "parallel"];

/// The named values, defaults and blocks that the steps of one file can use.
#[derive(Debug, Clone, Default)]
pub struct FileScope {
    pub names: NamedValues,
    pub defaults: ActionDefaults,
    blocks: BTreeMap<String, YamlNode>,
    /// The scope of the product or group file that this runbook belongs to.
    outer: Option<Rc<FileScope>>,
    /// The group's `vars`, if they are known.
    pub variables: Rc<ExpressionScope>,
}

impl FileScope {
    /// The top-level keys that [`Self::for_file`] reads.
    pub const KEYS: [&str; 3] = ["let", "defaults", "blocks"];

    pub fn with_variables(variables: ExpressionScope) -> Self {
        Self { variables: Rc::new(variables), ..Self::default() }
    }

    /// Returns the scope of a file that also sees everything in this scope.
    pub fn for_file(&self, file: &YamlNode) -> ExpandResult<Self> {
        let mut scope = Self { blocks: BTreeMap::new(), outer: Some(Rc::new(self.clone())), ..self.clone() };
        scope.names.define_all(tree::entries_of(file, "let")?)?;
        scope.defaults.add(tree::entries_of(file, "defaults")?, &scope.names)?;
        for block in tree::entries_of(file, "blocks")? {
            tree::check_keys(&block.node, &["params", "optional", "steps"], &format!("block {:?}", block.key))?;
            if self.find_block(&block.key).is_some() {
                let message = format!("block {:?} is already defined", block.key);
                return Err(error(block.at, btn::CONTRADICTION, message, "choose another name"));
            }
            // An empty list is allowed, so that one of the product's cases can supply the steps.
            if tree::items_of(&block.node, "steps")?.is_empty() && block.node.get("steps").is_none() {
                let message = format!("block {:?} has no steps", block.key);
                return Err(error(block.at, btn::MISSING_KEY, message, "add \"steps:\" with one list item per step"));
            }
            scope.blocks.insert(block.key.clone(), block.node.clone());
        }
        Ok(scope)
    }

    /// Returns a block and the scope of the file that defines it.
    fn find_block(&self, name: &str) -> Option<(&YamlNode, &Self)> {
        self.blocks.get(name).map(|block| (block, self)).or_else(|| self.outer.as_ref()?.find_block(name))
    }

    fn block_names(&self) -> Vec<&str> {
        self.blocks.keys().map(String::as_str).chain(self.outer.iter().flat_map(|outer| outer.block_names())).collect()
    }

    /// Expands a list of steps. `hook` placeholder steps are left in place.
    pub fn expand_steps(&self, steps: &[YamlNode]) -> ExpandResult<Vec<YamlNode>> {
        StepExpander::default().expand_list(steps, self, &self.names)
    }
}

#[derive(Default)]
struct StepExpander {
    /// The blocks that are being included, outermost first.
    open_blocks: Vec<String>,
    budget: ExpansionSizeBudget,
}

impl StepExpander {
    fn expand_list(
        &mut self,
        steps: &[YamlNode],
        scope: &FileScope,
        names: &NamedValues,
    ) -> ExpandResult<Vec<YamlNode>> {
        let mut expanded = Vec::new();
        for step in steps {
            let own = resolve_keys(&substitute_step(step, names)?, &RESOLVED_KEYS, &scope.variables)?;
            let inner = if let Some(include) = own.get("include") {
                tree::check_keys(&own, &[&["include", "with"], &INHERITED_KEYS[..]].concat(), "an include")?;
                self.include(include, &own, scope)?
            } else if step.entry("together").is_some() {
                tree::check_keys(&own, &[&["together"], &INHERITED_KEYS[..]].concat(), "a \"together\" step")?;
                vec![self.together(step, scope, names)?]
            } else {
                if let Some(name) =
                    own.get("register").filter(|name| name.text().is_some_and(|name| scope.names.contains(name)))
                {
                    let message = format!("cannot register a result as {}: \"let\" defines that name", name.to_json());
                    return Err(error(name.at, btn::CONTRADICTION, message, "choose another name"));
                }
                let complete = scope.defaults.apply(&own)?;
                self.budget.charge(&complete, step.at)?;
                expanded.push(complete);
                continue;
            };
            let options = tree::without(&own, &["include", "with", "together"]);
            for inner_step in inner {
                // Count the options toward the size limit even if the inner step is an empty "together". Otherwise
                // repeating such steps could make the expansion run without bound.
                self.budget.charge(&options, step.at)?;
                expanded.push(inherit(&inner_step, &own)?);
            }
        }
        Ok(expanded)
    }

    fn together(&mut self, step: &YamlNode, scope: &FileScope, names: &NamedValues) -> ExpandResult<YamlNode> {
        let mut parallel = Vec::new();
        for item in tree::items_of(step, "together")? {
            let steps = self.expand_list(std::slice::from_ref(item), scope, names)?;
            if steps.len() != 1 || steps[0].entry("hook").is_some() {
                let message = "under \"together\", a block must have exactly one step, and a hook is not allowed";
                return Err(error(item.at, btn::CONTRADICTION, message, "move it out of \"together\""));
            }
            parallel.extend(steps);
        }
        Ok(tree::map(step.at, vec![tree::entry("together", tree::list(step.at, parallel))]))
    }

    fn include(&mut self, include: &YamlNode, step: &YamlNode, scope: &FileScope) -> ExpandResult<Vec<YamlNode>> {
        let name = tree::text_of(include, "the name of a block")?;
        let Some((block, home)) = scope.find_block(name) else {
            let message = format!("unknown block {name:?}");
            return Err(unknown_name(include.at, btn::UNKNOWN_NAME, message, name, scope.block_names()));
        };
        let chain = || format!("{} -> {name}", self.open_blocks.join(" -> "));
        if self.open_blocks.iter().any(|open| open == name) {
            let message = format!("block {name:?} includes itself: {}", chain());
            return Err(error(include.at, btn::CONTRADICTION, message, "remove one of these includes"));
        }
        if self.open_blocks.len() >= BLOCK_DEPTH_MAX {
            let message = format!("blocks are nested more than {BLOCK_DEPTH_MAX} deep: {}", chain());
            return Err(error(include.at, btn::LIMIT_EXCEEDED, message, "write the inner steps out"));
        }
        let names = bind_arguments(name, block, step, &home.names)?;
        self.open_blocks.push(name.to_owned());
        let steps = self.expand_list(tree::items_of(block, "steps")?, home, &names);
        self.open_blocks.pop();
        steps
    }
}

/// Returns the named values that the steps of an included block can use: those of the file that defines the block, plus
/// the block's parameters.
fn bind_arguments(name: &str, block: &YamlNode, step: &YamlNode, outer: &NamedValues) -> ExpandResult<NamedValues> {
    let (required, optional) = (tree::items_of(block, "params")?, tree::entries_of(block, "optional")?);
    let mut known =
        required.iter().map(|param| tree::text_of(param, "a parameter")).collect::<ExpandResult<Vec<_>>>()?;
    known.extend(optional.iter().map(|param| param.key.as_str()));
    let arguments = tree::map(step.at, tree::entries_of(step, "with")?.to_vec());
    tree::check_keys(&arguments, &known, &format!("the parameters of block {name:?}"))?;
    let mut names = outer.clone();
    for (param, key) in required.iter().zip(&known) {
        let value = arguments.get(key).ok_or_else(|| {
            let message = format!("block {name:?} needs the parameter {key:?}");
            error(step.at, btn::MISSING_KEY, message, format!("add with: {{ {key}: VALUE }}"))
        })?;
        names.define(key, param.at, value.clone())?;
    }
    for param in optional {
        let value = arguments.get(&param.key).cloned().map_or_else(|| names.substitute(&param.node), Ok)?;
        names.define(&param.key, param.at, value)?;
    }
    Ok(names)
}

/// Substitutes named values in one step, but not in its parallel steps (`together`). If an option's value becomes null,
/// the option is removed. This lets a reusable block have an optional `undo` or `register`.
pub fn substitute_step(step: &YamlNode, names: &NamedValues) -> ExpandResult<YamlNode> {
    let replaced = tree::map_values(step, |entry| match entry.key.as_str() {
        "together" => Ok(entry.node.clone()),
        key if EXPRESSION_KEYS.contains(&key) => names.substitute_expression(&entry.node),
        _ => names.substitute(&entry.node),
    })?;
    let became_null =
        |entry: &&YamlEntry| !entry.node.is_null() && replaced.get(&entry.key).is_some_and(YamlNode::is_null);
    let unset = step.entries().iter().filter(became_null).map(|entry| entry.key.as_str()).filter(|key| !is_action(key));
    Ok(tree::without(&replaced, &unset.collect::<Vec<_>>()))
}

fn is_action(key: &str) -> bool {
    SPECS.iter().any(|action| action.name == key)
}

/// Converts a step, or each step under its `together`.
pub fn map_step(step: &YamlNode, convert: &impl Fn(&YamlNode) -> ExpandResult<YamlNode>) -> ExpandResult<YamlNode> {
    let Some(together) = step.get("together") else { return convert(step) };
    let inner = together.items().iter().map(|inner| map_step(inner, convert)).collect::<ExpandResult<_>>()?;
    let mut converted = step.clone();
    tree::set(&mut converted, "together", tree::list(together.at, inner));
    Ok(converted)
}

/// Returns the step itself, or the steps under its `together`.
pub fn single_steps(step: &YamlNode) -> &[YamlNode] {
    step.get("together").map_or(std::slice::from_ref(step), YamlNode::items)
}

/// Copies options to a step from the enclosing `include`, `together` or `hook` step. If both have a `when` condition,
/// the two are joined with `&&`.
pub fn inherit(step: &YamlNode, outer: &YamlNode) -> ExpandResult<YamlNode> {
    map_step(step, &|step| {
        let takes_all = step.entries().iter().any(|entry| entry.key == "hook" || is_action(&entry.key));
        let keys = if takes_all { &INHERITED_KEYS[..] } else { &INHERITED_WITHOUT_ACTION[..] };
        let mut inherited = step.clone();
        for option in outer.entries().iter().filter(|entry| keys.contains(&entry.key.as_str())) {
            match step.get(&option.key) {
                None => tree::set(&mut inherited, &option.key, option.node.clone()),
                Some(own) if option.key == "when" => {
                    let first = parenthesize(&condition_source(&option.node)?, "", "&&");
                    let second = parenthesize(&condition_source(own)?, "&&", "");
                    tree::set(&mut inherited, "when", tree::string(own.at, format!("{first} && {second}")));
                }
                Some(_) => {}
            }
        }
        Ok(inherited)
    })
}
