//! Tests of the T-SQL lexer, parser and values.

use std::cmp::Ordering;

use baton_sqlserver::interface::{SqlType, SqlValue};
use baton_sqlserver::sql::parse::batch;
use baton_sqlserver::sql::token::{SqlTokenKind, tokens};
use baton_sqlserver::sql::value::{cast, compare, format_file_timestamp, format_guid, format_time, like, parse_time};

fn kinds(text: &str) -> Vec<SqlTokenKind> {
    tokens(text).expect("the text is valid").into_iter().map(|token| token.kind).collect()
}

#[test]
fn lexer_handles_doubled_quotes_and_nested_comments() {
    assert_eq!(
        kinds("N'it''s' [a]]b] /* x /* y */ z */ -- c\n @P1 @@SPID 1.5e3 0xAF"),
        [
            SqlTokenKind::Text { value: "it's".into(), national: true },
            SqlTokenKind::Quoted("a]b".into()),
            SqlTokenKind::Variable("@P1".into()),
            SqlTokenKind::Global("@@SPID".into()),
            SqlTokenKind::Number("1.5e3".into()),
            SqlTokenKind::Binary(vec![0xaf]),
            SqlTokenKind::End,
        ]
    );
}

#[test]
fn lexer_counts_lines_and_reports_unterminated_tokens() {
    assert_eq!(tokens("a\n'x\ny'\nb").expect("whole")[2].line, 4);
    assert_eq!(tokens("select 'abc").expect_err("not closed").number, 105);
    assert_eq!(tokens("/* abc").expect_err("not closed").number, 113);
    assert_eq!(tokens("select ?").expect_err("invalid character").number, 102);
}

#[test]
fn statements_parse_without_semicolons() {
    let statements = batch("SET NOCOUNT ON SELECT 1 AS a SELECT 2; USE master KILL 57").expect("parses");
    let texts: Vec<&str> = statements.iter().map(|statement| statement.text.as_str()).collect();
    assert_eq!(texts, ["SET NOCOUNT ON", "SELECT 1 AS a", "SELECT 2", "USE master", "KILL 57"]);
}

#[test]
fn syntax_error_reports_offending_token() {
    let near = |text: &str| batch(text).expect_err("an error").0;
    assert_eq!(near("SELEC 1").number, 102);
    assert_eq!(near("SELECT 1 FROM t FOR XML PATH").number, 102);
    assert_eq!(near("KILL @p").number, 102);
    assert_eq!(near("ALTER AVAILABILITY GROUP ag EXPLODE").text, "Incorrect syntax near 'EXPLODE'.");
    assert_eq!(near("SELECT\n1,\nFROM").number, 102);
    assert_eq!(batch("SELECT\n1 +\n\nFROM").expect_err("an error").1, 4);
}

#[test]
fn deep_nesting_returns_error_without_stack_overflow() {
    let text = format!("SELECT {}1{}", "(".repeat(5000), ")".repeat(5000));
    assert!(batch(&text).is_err());
    assert!(batch(&"IF 1=1 ".repeat(5000)).is_err());
    assert!(batch(&format!("SELECT -{}1", " - ".repeat(5000))).is_err());
    assert!(batch(&format!("SELECT {}1", "NOT ".repeat(5000))).is_err());
    assert!(batch(&format!("SELECT 1{}", " + 1".repeat(50_000))).is_err());
}

#[test]
fn datetime_text_round_trips() {
    for text in ["1970-01-01T00:00:00.000", "2000-02-29T23:59:59.999", "2026-11-21T03:04:05.678"] {
        assert_eq!(format_time(parse_time(text).expect("a time"), 'T'), text);
    }
    assert_eq!(parse_time("20261121"), parse_time("2026-11-21 00:00"));
    assert_eq!(parse_time("2026-13-01"), None);
    assert_eq!(format_file_timestamp(0), "19700101000000");
}

#[test]
fn text_comparison_follows_sql_server_coercion_rules() {
    let text = |text: &str| SqlValue::Text(text.into());
    assert_eq!(compare(&text("Ab "), &text("aB")).expect("comparable"), Some(Ordering::Equal));
    assert_eq!(compare(&text("12"), &SqlValue::Int(7)).expect("comparable"), Some(Ordering::Greater));
    assert_eq!(compare(&text("x"), &SqlValue::Int(7)).expect_err("no number").number, 245);
    let guid = [7; 16];
    assert_eq!(compare(&SqlValue::Guid(guid), &text(&format_guid(&guid))).expect("comparable"), Some(Ordering::Equal));
    assert_eq!(compare(&SqlValue::Null, &text("a")).expect("comparable"), None);
    assert_eq!(cast(&SqlValue::Int(300), SqlType::TinyInt).expect_err("too large").number, 8115);
}

#[test]
fn sql_like_operator_supports_wildcards_ranges_and_escapes() {
    assert!(like("SQLAgent - Job", "sqlagent%", None));
    assert!(like("a_b", "a!_b", Some('!')) && !like("axb", "a!_b", Some('!')));
    assert!(like("b7", "[a-c][^x]", None) && !like("d7", "[a-c]_", None));
    assert!(!like(&"a".repeat(2000), &"a%".repeat(500).replace("a%", "%a%b"), None));
}
