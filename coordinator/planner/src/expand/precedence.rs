//! Splits a CEL expression into tokens, and decides where an inserted expression needs parentheses.
//!
//! Parentheses are added only where needed, because an expression may nest only six levels deep.

use super::variables::is_word;

/// How tightly an operator binds, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OperatorPrecedence {
    Conditional,
    Or,
    And,
    Comparison,
    Sum,
    Product,
    Negation,
    Operand,
}

pub fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && text.chars().all(is_word)
}

/// Returns the tokens with their byte offsets. Whitespace is dropped, and a string literal is one token.
pub fn tokens(source: &str) -> Vec<(usize, &str)> {
    let (mut found, mut start) = (Vec::new(), 0);
    while let Some(first) = source[start..].chars().next() {
        let rest = &source[start..];
        let word = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let prefix = rest[..word].to_ascii_lowercase();
        let length = if matches!(prefix.as_str(), "" | "r" | "b" | "br") && rest[word..].starts_with(['\'', '"']) {
            word + string_length(&rest[word..], prefix.contains('r'))
        } else if word > 0 {
            word
        } else if ["&&", "||", "==", "!=", "<=", ">="].iter().any(|operator| rest.starts_with(operator)) {
            2
        } else {
            first.len_utf8()
        };
        if !first.is_whitespace() {
            found.push((start, &rest[..length]));
        }
        start += length;
    }
    found
}

/// Returns the length of the string literal at the start of `text`, or of all the text if the literal is not closed.
fn string_length(text: &str, is_raw: bool) -> usize {
    let quote = if text.starts_with("'''") || text.starts_with("\"\"\"") { &text[..3] } else { &text[..1] };
    let mut characters = text.char_indices().skip(quote.len());
    while let Some((at, character)) = characters.next() {
        if text[at..].starts_with(quote) {
            return at + quote.len();
        }
        if character == '\\' && !is_raw {
            characters.next();
        }
    }
    text.len()
}

fn operator_precedence(token: &str) -> Option<OperatorPrecedence> {
    Some(match token {
        "?" => OperatorPrecedence::Conditional,
        "||" => OperatorPrecedence::Or,
        "&&" => OperatorPrecedence::And,
        "==" | "!=" | "<" | "<=" | ">" | ">=" | "in" => OperatorPrecedence::Comparison,
        "+" | "-" => OperatorPrecedence::Sum,
        "*" | "/" | "%" => OperatorPrecedence::Product,
        "!" => OperatorPrecedence::Negation,
        _ => return None,
    })
}

/// Returns the precedence of the expression's weakest operator outside brackets.
fn expression_precedence(source: &str) -> OperatorPrecedence {
    let (mut depth, mut weakest) = (0usize, OperatorPrecedence::Operand);
    for (_, token) in tokens(source) {
        match token {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth = depth.saturating_sub(1),
            _ if depth == 0 => weakest = weakest.min(operator_precedence(token).unwrap_or(OperatorPrecedence::Operand)),
            _ => {}
        }
    }
    weakest
}

/// Returns the expression, in parentheses if the tokens before and after it would otherwise change its meaning.
pub fn parenthesize(source: &str, before: &str, after: &str) -> String {
    let own = expression_precedence(source);
    let on_left = match before {
        // A minus may be a negation, which binds more tightly than a subtraction.
        "-" => Some(OperatorPrecedence::Negation),
        _ => operator_precedence(before),
    };
    let on_right = match after {
        "." | "[" => Some(OperatorPrecedence::Negation),
        ":" => Some(OperatorPrecedence::Conditional),
        _ => operator_precedence(after),
    };
    let is_associative = matches!(own, OperatorPrecedence::Or | OperatorPrecedence::And);
    match on_left.max(on_right) {
        Some(outer) if own < outer || (own == outer && !is_associative) => format!("({source})"),
        _ => source.to_owned(),
    }
}
