//! Coerces numeric strings to numbers when an expression combines them with a number. Databases return exact numerics
//! as text to preserve precision.
//!
//! Only agents use this coercion, for the rows of SQL queries. Coordinators do not, because their expression results go
//! into the Raft log and must be identical in every Baton version.

use cel::{
    IdedExpr, Value,
    common::ast::{CallExpr, Expr, LiteralValue},
};

/// The name of the internal function that converts a numeric string to a number.
pub(super) const NAME: &str = "__number";

/// Operators that do not apply to strings.
const ARITHMETIC: [&str; 4] = ["_-_", "_*_", "_/_", "_%_"];
/// Operators that accept strings, so an operand is coerced only if the other is a number.
const STRING_OR_NUMBER: [&str; 7] = ["_==_", "_!=_", "_<_", "_<=_", "_>_", "_>=_", "_+_"];
/// Functions that always return a number.
const NUMERIC_FUNCTIONS: [&str; 4] = ["size", "int", "uint", "double"];

/// Wraps the operands that need coercion in the conversion function. For example, `rows[0].lag / 1024 < 5` becomes
/// `__number(rows[0].lag) / 1024 < 5`.
pub(super) fn wrap(tree: &mut IdedExpr) {
    child_expressions(tree).into_iter().for_each(wrap);
    let Expr::Call(call) = &mut tree.expr else { return };
    let [left, right] = call.args.as_mut_slice() else { return };
    let name = call.func_name.as_str();
    let (both, either) = (ARITHMETIC.contains(&name), STRING_OR_NUMBER.contains(&name));
    let (number, other) = (is_number(left), is_number(right));
    if both || (either && other) || (name == "@in" && holds_numbers(right)) {
        coerce_operand(left);
    }
    if both || (either && number) {
        coerce_operand(right);
    }
}

fn child_expressions(tree: &mut IdedExpr) -> Vec<&mut IdedExpr> {
    match &mut tree.expr {
        Expr::Call(call) => call.target.as_deref_mut().into_iter().chain(&mut call.args).collect(),
        Expr::List(list) => list.elements.iter_mut().collect(),
        Expr::Select(select) => vec![&mut *select.operand],
        Expr::Comprehension(all) => {
            let all = &mut **all;
            vec![&mut all.iter_range, &mut all.accu_init, &mut all.loop_cond, &mut all.loop_step, &mut all.result]
        }
        Expr::Map(_) | Expr::Struct(_) | Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => Vec::new(),
    }
}

fn is_number(tree: &IdedExpr) -> bool {
    match &tree.expr {
        Expr::Literal(LiteralValue::Int(_) | LiteralValue::UInt(_) | LiteralValue::Double(_)) => true,
        Expr::Call(call) => match call.func_name.as_str() {
            "-_" => true,
            "_+_" => call.args.iter().any(is_number),
            name => ARITHMETIC.contains(&name) || NUMERIC_FUNCTIONS.contains(&name),
        },
        _ => false,
    }
}

fn holds_numbers(tree: &IdedExpr) -> bool {
    matches!(&tree.expr, Expr::List(list) if !list.elements.is_empty() && list.elements.iter().all(is_number))
}

/// Wraps the operand in the string-to-number conversion if it reads a variable, field or element. Any other operand
/// already has a known type.
fn coerce_operand(tree: &mut IdedExpr) {
    let is_read = match &tree.expr {
        Expr::Ident(name) => !name.starts_with('@'),
        Expr::Select(select) => !select.test,
        Expr::Call(call) => call.func_name == "_[_]",
        _ => false,
    };
    if is_read {
        let inner = std::mem::take(tree);
        let call = CallExpr { func_name: NAME.to_owned(), target: None, args: vec![inner] };
        tree.expr = Expr::Call(call);
    }
}

/// Converts a numeric string to a number, and returns any other value unchanged. This implements the CEL function
/// [`NAME`].
pub(super) fn coerce_to_number(value: Value) -> Value {
    let number = match &value {
        Value::String(text) => text.parse().map(Value::Int).ok().or_else(|| {
            let number = text.parse::<f64>().ok().filter(|number| number.is_finite());
            number.map(Value::Float)
        }),
        _ => None,
    };
    number.unwrap_or(value)
}
