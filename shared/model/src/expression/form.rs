//! Splits an expression into its parts, so that a caller can tell which values it may have without evaluating it.

use cel::{
    IdedExpr,
    common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators},
};

use super::Expression;

/// The outermost operation of an expression. Each part has the source text of the whole.
pub enum ExpressionForm {
    /// `condition ? then : otherwise`. `then_matches` is the regular expression that the condition tests `then` with.
    Conditional {
        condition: Expression,
        then: Expression,
        otherwise: Expression,
        then_matches: Option<String>,
    },
    Sum(Expression, Expression),
    List(Vec<Expression>),
    Map(Vec<(Expression, Expression)>),
    /// `….map(variable, element)`.
    Mapped {
        variable: String,
        element: Expression,
    },
    Other,
}

impl Expression {
    pub fn form(&self) -> ExpressionForm {
        let part = |tree: &IdedExpr| Self::new(self.source(), tree.clone());
        match &self.0.tree.expr {
            Expr::Call(call) => match (call.func_name.as_str(), call.args.as_slice()) {
                (operators::CONDITIONAL, [condition, then, otherwise]) => ExpressionForm::Conditional {
                    then_matches: find_regex_test(condition, then),
                    condition: part(condition),
                    then: part(then),
                    otherwise: part(otherwise),
                },
                (operators::ADD, [left, right]) => ExpressionForm::Sum(part(left), part(right)),
                _ => ExpressionForm::Other,
            },
            Expr::List(list) => ExpressionForm::List(list.elements.iter().map(part).collect()),
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some((part(&entry.key), part(&entry.value))),
                    EntryExpr::StructField(_) => None,
                });
                ExpressionForm::Map(entries.collect())
            }
            Expr::Comprehension(each) => match find_appended(&each.loop_step) {
                Some(element) => ExpressionForm::Mapped { variable: each.iter_var.clone(), element: part(element) },
                None => ExpressionForm::Other,
            },
            _ => ExpressionForm::Other,
        }
    }
}

/// The macro `map` expands to a loop whose step is `result + [element]`.
fn find_appended(step: &IdedExpr) -> Option<&IdedExpr> {
    let Expr::Call(call) = &step.expr else { return None };
    match (call.func_name.as_str(), call.args.as_slice()) {
        (operators::ADD, [_, IdedExpr { expr: Expr::List(list), .. }]) => list.elements.first(),
        _ => None,
    }
}

/// Finds `subject.matches('REGEX')` among the tests that `condition` joins with `&&`.
fn find_regex_test(condition: &IdedExpr, subject: &IdedExpr) -> Option<String> {
    let Expr::Call(CallExpr { func_name, target, args }) = &condition.expr else { return None };
    match (func_name.as_str(), target, args.as_slice()) {
        (operators::LOGICAL_AND, _, tests) => tests.iter().find_map(|test| find_regex_test(test, subject)),
        ("matches", Some(target), [IdedExpr { expr: Expr::Literal(LiteralValue::String(regex)), .. }]) => {
            is_same_variable(target, subject).then(|| regex.inner().to_owned())
        }
        _ => None,
    }
}

fn is_same_variable(one: &IdedExpr, other: &IdedExpr) -> bool {
    match (&one.expr, &other.expr) {
        (Expr::Ident(one), Expr::Ident(other)) => one == other,
        (Expr::Select(one), Expr::Select(other)) => {
            one.field == other.field && is_same_variable(&one.operand, &other.operand)
        }
        _ => false,
    }
}
