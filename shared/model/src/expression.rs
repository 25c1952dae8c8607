//! CEL expressions. They can read the variables `group`, `old`, `new`, `host`, `input`, `vars`, `facts` and `item`, and
//! the results that earlier steps saved with `register`.
//!
//! The planner, engine and agent must all compute the same result. There is therefore no clock or randomness, and maps
//! are iterated in key order. Source length, nesting and result size are limited. An expression's result is data and is
//! never evaluated again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, LazyLock},
};

use baton_encoding::truncate_chars;
use cel::{
    Context, Env, IdedExpr,
    common::ast::{CallExpr, EntryExpr, Expr},
};
use serde_json::Value;

mod explain;
mod cache;
mod form;
mod number;
mod quoted;
mod renderer;
mod template;
mod value;
mod variables;

pub(crate) use explain::RESERVED;
pub use form::ExpressionForm;
pub use quoted::escape_quoted_values;
pub use renderer::TemplateRenderer;
pub use template::{RenderedTemplateValue, StringTemplate, TemplatePart, escape, render};
use variables::LazyVariables;

/// The root variables available to an expression, by name.
pub type ExpressionScope = BTreeMap<String, Value>;

/// Maximum length of an expression, in bytes. Authors should split a longer expression, and keep intermediate results
/// in a group variable or in a step's `register` variable.
pub const EXPRESSION_BYTES_MAX: usize = 2048;
/// Maximum nesting of brackets and `? :`. In a debug build the CEL parser uses about 170 KiB of stack per level, and
/// threads have 2 MiB.
const DEPTH_MAX: u16 = 6;
/// Maximum number of operators and field accesses. The CEL parser recurses for each, and 900 overflowed a 2 MiB stack.
const OPERATORS_MAX: usize = 96;
/// Maximum syntax tree depth, which bounds the interpreter's stack.
const TREE_DEPTH_MAX: usize = 24;
/// Maximum nesting of `map`, `filter`, `all` and `exists`, which keeps evaluation at most quadratic in the list length.
const LOOPS_MAX: usize = 2;
/// Maximum size of a result, as JSON.
pub const RESULT_BYTES_MAX: usize = 64 * 1024;
/// Name of the internal CEL function that sorts a map's keys. The collection of every loop is wrapped in a call to it,
/// so that maps are iterated in key order.
const ORDERED: &str = "__ordered";

/// The CEL standard library, built once and shared by all evaluations.
static LIBRARY: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

/// A failure to parse or evaluate an expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    /// The text is not a valid expression.
    #[error("{expression:?} is not an expression: {reason}")]
    Syntax { expression: String, reason: ExpressionErrorReason },
    /// A template has `${` without `}`.
    #[error("{expression:?} is not an expression: the closing }} is missing (a literal ${{ is written $${{)")]
    UnclosedBrace { expression: String },
    /// A template uses `secret(…)` inside a larger expression.
    #[error(
        "{expression:?} is not an expression: a secret is never part of an expression; write ${{secret('name')}} with nothing else between the braces"
    )]
    EmbeddedSecret { expression: String },
    /// A variable or field does not exist. `there` lists the available ones.
    #[error("{expression:?}: there is no {missing}; {there}")]
    Missing { expression: String, missing: String, there: String },
    /// The expression is valid, but its evaluation failed with the given variables.
    #[error("{expression:?}: {reason}")]
    Evaluation { expression: String, reason: ExpressionErrorReason },
}

/// The cause of an [`ExpressionError`].
///
/// The engine stores these messages in the replicated state as the reason why a run halted, so all coordinators must
/// produce identical text. Do not reword an existing message. Add a new variant instead, and use it only once the
/// cluster's feature level shows that every coordinator has been upgraded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionErrorReason {
    #[error("use {expected:?} instead of {found:?}")]
    WrongOperator { found: String, expected: &'static str },
    #[error("{0:?} is a reserved word and cannot be used as a name")]
    ReservedWord(String),
    #[error("unexpected end of input")]
    UnexpectedEnd,
    #[error("syntax error at {0:?}")]
    UnexpectedText(String),
    #[error("list index out of range")]
    IndexOutOfRange,
    #[error("the value is {0} and cannot be inserted into a string")]
    NotText(&'static str),
    #[error("the result {0} is not a finite number")]
    NotFinite(String),
    #[error("secrets cannot be evaluated; write ${{secret('name')}} on its own")]
    SecretEvaluated,
    #[error("{0}")]
    Other(String),
}

impl ExpressionError {
    /// The source of the failing expression, possibly truncated.
    pub fn expression(&self) -> &str {
        let (Self::Syntax { expression, .. }
        | Self::UnclosedBrace { expression }
        | Self::EmbeddedSecret { expression }
        | Self::Missing { expression, .. }
        | Self::Evaluation { expression, .. }) = self;
        expression.trim_end_matches('…')
    }
}

/// A parsed expression, which is cheap to clone.
#[derive(Debug, Clone)]
pub struct Expression(Arc<ParsedExpression>);

#[derive(Debug)]
struct ParsedExpression {
    source: String,
    tree: IdedExpr,
    /// Each variable path (such as `vars.port`) that the expression reads, and whether it is only tested for presence.
    paths: Vec<(Vec<String>, bool)>,
    mentions_secret: bool,
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.0.source == other.0.source
    }
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.source)
    }
}

impl Expression {
    /// Parses an expression: the text inside `${…}`, or the value of a `when`, `expect` or `for` key.
    pub fn parse(source: &str) -> Result<Self, ExpressionError> {
        let source = source.trim();
        cache::find(source).map_or_else(|| Self::parse_uncached(source).inspect(cache::insert), Ok)
    }

    fn parse_uncached(source: &str) -> Result<Self, ExpressionError> {
        let invalid = |reason| ExpressionError::Syntax { expression: truncate_source(source), reason };
        let error = |reason: &str| invalid(ExpressionErrorReason::Other(reason.to_owned()));
        if source.is_empty() {
            return Err(error("it is empty"));
        }
        if source.len() > EXPRESSION_BYTES_MAX {
            return Err(error(&format!("it is {} bytes long; at most {EXPRESSION_BYTES_MAX}", source.len())));
        }
        if nesting(source) > usize::from(DEPTH_MAX) {
            return Err(error(&format!("brackets are nested deeper than {DEPTH_MAX}")));
        }
        if count_operators(source) > OPERATORS_MAX {
            return Err(error(&format!("it holds more than {OPERATORS_MAX} operators and fields")));
        }
        let mut tree = cel::parser::Parser::new()
            .max_recursion_depth(DEPTH_MAX + 2)
            .parse(source)
            .map_err(|errors| invalid(explain::describe_syntax_error(source, &errors)))?;
        // Limit the depth of the syntax tree too. A chain like `a + a + a …` nests without brackets, and could overflow
        // the recursive interpreter's stack.
        if height(&tree) > TREE_DEPTH_MAX {
            return Err(error(&format!("it chains more than {TREE_DEPTH_MAX} operators or fields")));
        }
        if let Some(unknown) = unknown_function(&tree) {
            return Err(error(&unknown));
        }
        if order_loops(&mut tree) > LOOPS_MAX {
            return Err(error(&format!("map, filter, all and exists are nested deeper than {LOOPS_MAX}")));
        }
        Ok(Self::new(source, tree))
    }

    fn new(source: &str, tree: IdedExpr) -> Self {
        let mut paths = Vec::new();
        collect_paths(&tree, &mut Vec::new(), &mut |path, is_tested| paths.push((path, is_tested)));
        let mentions_secret = tree.references().has_function("secret");
        Self(Arc::new(ParsedExpression { source: source.to_owned(), tree, paths, mentions_secret }))
    }

    /// Coerces numeric strings to numbers when they are combined with a number. Databases return exact numerics as
    /// text.
    pub fn with_numeric_coercion(self) -> Self {
        let mut tree = self.0.tree.clone();
        number::wrap(&mut tree);
        Self::new(&self.0.source, tree)
    }

    pub fn source(&self) -> &str {
        &self.0.source
    }

    /// The root variables that the expression reads: `vars` for `vars.port + 1`. Excludes loop variables of `map`,
    /// `filter` and similar macros.
    pub fn references(&self) -> BTreeSet<String> {
        self.roots().into_iter().map(str::to_owned).collect()
    }

    fn roots(&self) -> BTreeSet<&str> {
        self.0.paths.iter().filter_map(|(path, _)| path.first()).map(String::as_str).collect()
    }

    /// The static paths that the expression reads: `["vars", "port"]` for `vars.port + 1`.
    pub fn paths(&self) -> BTreeSet<Vec<String>> {
        self.0.paths.iter().map(|(path, _)| path.clone()).collect()
    }

    /// Like [`Expression::paths`], excluding paths guarded by `has(…)` or `'key' in map`.
    pub fn required_paths(&self) -> BTreeSet<Vec<String>> {
        let (tested, read): (Vec<_>, Vec<_>) = self.0.paths.iter().partition(|(_, is_tested)| *is_tested);
        let is_tested = |path: &[String]| tested.iter().any(|(tested, _)| path.starts_with(tested));
        read.into_iter().map(|(path, _)| path).filter(|path| !is_tested(path)).cloned().collect()
    }

    /// Whether the expression reads any of `names`. A name is a variable such as `found`, or a path such as
    /// `input.member`. Reading a parent, such as all of `input`, counts too.
    pub fn reads(&self, names: &BTreeSet<String>) -> bool {
        let is_along = |name: &String, path: &[String]| name.split('.').zip(path).all(|(one, other)| one == other);
        !names.is_empty() && self.0.paths.iter().any(|(path, _)| names.iter().any(|name| is_along(name, path)))
    }

    /// The secret's name, if the whole expression is `secret('name')`.
    pub fn secret(&self) -> Option<&str> {
        let Expr::Call(call) = &self.0.tree.expr else { return None };
        match (call.func_name.as_str(), &call.target, call.args.as_slice()) {
            ("secret", None, [argument]) => match &argument.expr {
                Expr::Literal(cel::common::ast::LiteralValue::String(name)) => Some(name.inner()),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether `secret(…)` occurs anywhere in the expression.
    pub fn mentions_secret(&self) -> bool {
        self.0.mentions_secret
    }

    /// Evaluates the expression in `scope`. Integers stay integers.
    pub fn evaluate(&self, scope: &ExpressionScope) -> Result<Value, ExpressionError> {
        if self.mentions_secret() {
            return Err(self.evaluation_error(ExpressionErrorReason::SecretEvaluated));
        }
        let variables = LazyVariables::new(self, scope)?;
        let mut context = base_context();
        context.set_variable_resolver(&variables);
        self.evaluate_in(&context).map_err(|make_error| match make_error {
            ExpressionEvaluationFailure::Evaluation(error) => {
                explain::evaluation_error(self.source(), &self.paths(), scope, &error)
            }
            ExpressionEvaluationFailure::Result(reason) => self.evaluation_error(reason),
        })
    }

    /// Evaluates against a context whose variables are already converted to CEL values.
    fn evaluate_in(&self, context: &Context<'_, '_>) -> Result<Value, ExpressionEvaluationFailure> {
        let result = cel::Value::resolve(&self.0.tree, context)
            .map_err(|error| ExpressionEvaluationFailure::Evaluation(Box::new(error)))?;
        let mut budget = RESULT_BYTES_MAX;
        value::to_json(&result, &mut budget).map_err(ExpressionEvaluationFailure::Result)
    }

    /// Evaluates the expression as a condition. The result must be a boolean.
    pub fn holds(&self, scope: &ExpressionScope) -> Result<bool, ExpressionError> {
        match self.evaluate(scope)? {
            Value::Bool(holds) => Ok(holds),
            other => Err(self.evaluation_error(ExpressionErrorReason::Other(format!(
                "the value is {}; a condition must be true or false",
                explain::type_name(&other)
            )))),
        }
    }

    fn evaluation_error(&self, reason: ExpressionErrorReason) -> ExpressionError {
        ExpressionError::Evaluation { expression: truncate_source(self.source()), reason }
    }
}

enum ExpressionEvaluationFailure {
    Evaluation(Box<cel::ExecutionError>),
    /// The result cannot be represented as JSON.
    Result(ExpressionErrorReason),
}

/// A context with the functions available to all expressions.
fn base_context<'p, 'v>() -> Context<'p, 'v> {
    let mut context = Context::with_env(Arc::clone(&LIBRARY));
    context.add_function(ORDERED, value::ordered).expect("no overload of CEL has this name");
    context.add_function(number::NAME, number::coerce_to_number).expect("no overload of CEL has this name");
    context
}

/// Truncates an expression for use in messages.
fn truncate_source(source: &str) -> String {
    truncate_chars(source, 120)
}

/// An upper bound on nesting depth, computed before the recursive parser runs.
fn nesting(source: &str) -> usize {
    let (mut depth, mut deepest) = (0usize, 0);
    let mut run = 0usize;
    for byte in source.bytes() {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        // Each consecutive `!` or `-` operator adds a level of nesting, like a bracket.
        run = if matches!(byte, b'!' | b'-') { run + 1 } else { 0 };
        deepest = deepest.max(depth + run);
    }
    deepest
}

/// The CEL functions that a runbook may call. Operators start with `_`, `!`, `-` or `@`.
const FUNCTIONS: &[&str] = &[
    "size",
    "contains",
    "startsWith",
    "endsWith",
    "matches",
    "string",
    "int",
    "uint",
    "double",
    "bool",
    "type",
    "dyn",
    "min",
    "max",
    "secret",
    ORDERED,
];

fn unknown_function(tree: &IdedExpr) -> Option<String> {
    let references = tree.references();
    let mut names: Vec<_> = references.functions();
    names.sort_unstable();
    let name = names.into_iter().find(|name| {
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && is_identifier(name)
            && !FUNCTIONS.contains(name)
    })?;
    let known = FUNCTIONS
        .iter()
        .copied()
        .filter(|name| !matches!(*name, ORDERED | "secret"))
        .chain(["has", "all", "exists", "map", "filter"]);
    Some(format!("there is no function {name}(); there are {}", known.collect::<Vec<_>>().join(", ")))
}

/// Distinguishes function names from operators such as `_+_`, `_[_]`, `_?_:_`, `!_`, `-_` and `@in`.
fn is_identifier(name: &str) -> bool {
    !name.is_empty()
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && name.chars().any(|c| c.is_ascii_alphabetic())
}

/// An upper bound on the number of operators and field accesses. Punctuation inside strings counts too, because only
/// the parser knows where a string ends.
fn count_operators(source: &str) -> usize {
    let operator = |c: char| c.is_ascii_punctuation() && !matches!(c, '_' | '\'' | '"' | '\\' | ')' | ']' | '}');
    let mut before = ' ';
    let mut count = 0;
    for c in source.chars() {
        // Count `&&`, `||`, `==`, `!=`, `<=` and `>=` as one operator each.
        let second = matches!((before, c), ('&', '&') | ('|', '|') | ('=' | '!' | '<' | '>', '='));
        count += usize::from(operator(c) && !second);
        before = if second { ' ' } else { c };
    }
    count
}

/// The depth of the tree, computed iteratively.
fn height(tree: &IdedExpr) -> usize {
    let mut pending = vec![(tree, 1)];
    let mut highest = 0;
    while let Some((tree, depth)) = pending.pop() {
        highest = highest.max(depth);
        let mut push = |inner| pending.push((inner, depth + 1));
        let entries = match &tree.expr {
            Expr::Map(map) => &map.entries[..],
            Expr::Struct(structure) => &structure.entries[..],
            _ => &[],
        };
        for entry in entries {
            match &entry.expr {
                EntryExpr::StructField(field) => push(&field.value),
                EntryExpr::MapEntry(entry) => {
                    push(&entry.key);
                    push(&entry.value);
                }
            }
        }
        match &tree.expr {
            Expr::Call(call) => call.target.as_deref().into_iter().chain(&call.args).for_each(push),
            Expr::List(list) => list.elements.iter().for_each(push),
            Expr::Select(select) => push(&select.operand),
            Expr::Comprehension(loops) => {
                [&loops.iter_range, &loops.accu_init, &loops.loop_cond, &loops.loop_step, &loops.result]
                    .into_iter()
                    .for_each(push);
            }
            Expr::Map(_) | Expr::Struct(_) | Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => {}
        }
    }
    highest
}

/// Wraps the collection of every loop in a call to [`ORDERED`], so that maps are iterated in key order. Returns the
/// loop nesting depth.
fn order_loops(tree: &mut IdedExpr) -> usize {
    match &mut tree.expr {
        Expr::Comprehension(comprehension) => {
            let range = order_loops(&mut comprehension.iter_range);
            let id = comprehension.iter_range.id;
            let inner = std::mem::take(&mut comprehension.iter_range);
            comprehension.iter_range = IdedExpr {
                id,
                expr: Expr::Call(CallExpr { func_name: ORDERED.to_owned(), target: None, args: vec![inner] }),
            };
            let body = [
                &mut comprehension.accu_init,
                &mut comprehension.loop_cond,
                &mut comprehension.loop_step,
                &mut comprehension.result,
            ];
            1 + body.into_iter().map(order_loops).max().unwrap_or(0).max(range)
        }
        Expr::Call(call) => {
            let target = call.target.as_mut().map_or(0, |target| order_loops(target));
            call.args.iter_mut().map(order_loops).max().unwrap_or(0).max(target)
        }
        Expr::List(list) => list.elements.iter_mut().map(order_loops).max().unwrap_or(0),
        Expr::Select(select) => order_loops(&mut select.operand),
        Expr::Map(map) => map.entries.iter_mut().map(|entry| order_entry(&mut entry.expr)).max().unwrap_or(0),
        Expr::Struct(structure) => {
            structure.entries.iter_mut().map(|entry| order_entry(&mut entry.expr)).max().unwrap_or(0)
        }
        Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => 0,
    }
}

fn order_entry(entry: &mut EntryExpr) -> usize {
    match entry {
        EntryExpr::StructField(field) => order_loops(&mut field.value),
        EntryExpr::MapEntry(entry) => order_loops(&mut entry.key).max(order_loops(&mut entry.value)),
    }
}

/// Calls `visit` with each path that is read and whether it is only tested for presence. `bound` holds the loop
/// variables in scope.
fn collect_paths(tree: &IdedExpr, bound: &mut Vec<String>, visit: &mut impl FnMut(Vec<String>, bool)) {
    if let Some((path, test)) = static_path(tree) {
        if !path[0].starts_with('@') && !bound.contains(&path[0]) {
            visit(path, test);
        }
        return;
    }
    match &tree.expr {
        Expr::Comprehension(comprehension) => {
            collect_paths(&comprehension.iter_range, bound, visit);
            collect_paths(&comprehension.accu_init, bound, visit);
            let outer = bound.len();
            bound.push(comprehension.iter_var.clone());
            bound.extend(comprehension.iter_var2.clone());
            bound.push(comprehension.accu_var.clone());
            for part in [&comprehension.loop_cond, &comprehension.loop_step, &comprehension.result] {
                collect_paths(part, bound, visit);
            }
            bound.truncate(outer);
        }
        Expr::Call(call) => {
            // `'key' in a.b` tests for the presence of `a.b.key`.
            if let ("@in", [key, map]) = (call.func_name.as_str(), call.args.as_slice())
                && let (Some(key), Some((mut path, _))) = (literal_text(key), static_path(map))
                && !bound.contains(&path[0])
            {
                path.push(key);
                visit(path, true);
            }
            for part in call.target.as_deref().into_iter().chain(&call.args) {
                collect_paths(part, bound, visit);
            }
        }
        Expr::List(list) => list.elements.iter().for_each(|element| collect_paths(element, bound, visit)),
        Expr::Select(select) => collect_paths(&select.operand, bound, visit),
        Expr::Map(map) => map.entries.iter().for_each(|entry| collect_entry(&entry.expr, bound, visit)),
        Expr::Struct(structure) => structure.entries.iter().for_each(|entry| collect_entry(&entry.expr, bound, visit)),
        Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => {}
    }
}

fn collect_entry(entry: &EntryExpr, bound: &mut Vec<String>, visit: &mut impl FnMut(Vec<String>, bool)) {
    match entry {
        EntryExpr::StructField(field) => collect_paths(&field.value, bound, visit),
        EntryExpr::MapEntry(entry) => {
            collect_paths(&entry.key, bound, visit);
            collect_paths(&entry.value, bound, visit);
        }
    }
}

/// Splits `a.b['c']` into segments, and reports whether it is inside `has(…)`.
fn static_path(tree: &IdedExpr) -> Option<(Vec<String>, bool)> {
    match &tree.expr {
        Expr::Ident(name) => Some((vec![name.clone()], false)),
        Expr::Select(select) => {
            let (mut path, _) = static_path(&select.operand)?;
            path.push(select.field.clone());
            Some((path, select.test))
        }
        Expr::Call(call) if call.func_name == "_[_]" => match call.args.as_slice() {
            [map, key] => {
                let (mut path, _) = static_path(map)?;
                path.push(literal_text(key)?);
                Some((path, false))
            }
            _ => None,
        },
        _ => None,
    }
}

fn literal_text(tree: &IdedExpr) -> Option<String> {
    match &tree.expr {
        Expr::Literal(cel::common::ast::LiteralValue::String(text)) => Some(text.inner().to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
