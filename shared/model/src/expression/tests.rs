use serde_json::{Value, json};

use super::*;

fn scope(value: Value) -> ExpressionScope {
    value.as_object().expect("an object").clone().into_iter().collect()
}

fn evaluate(source: &str, over: Value) -> Result<Value, ExpressionError> {
    Expression::parse(source)?.evaluate(&scope(over))
}

fn rendered(value: Value, over: Value) -> Value {
    render(&value, &scope(over), &BTreeSet::new()).expect("renders").value
}

#[test]
fn expression_results_keep_their_json_types() {
    let over = json!({ "vars": { "port": 5432, "ratio": 1.5, "big": u64::MAX, "list": ["a", "b"], "none": null } });
    for (source, expected) in [
        ("vars.port", json!(5432)),
        ("vars.port + 1", json!(5433)),
        ("vars.ratio", json!(1.5)),
        ("vars.big", json!(u64::MAX)),
        ("vars.list", json!(["a", "b"])),
        ("vars.none", json!(null)),
        ("size(vars.list) == 2 && 'a' in vars.list", json!(true)),
        ("vars.list.map(x, x + '!')", json!(["a!", "b!"])),
        ("has(vars.nope)", json!(false)),
        ("'port' in vars", json!(true)),
    ] {
        assert_eq!(evaluate(source, over.clone()), Ok(expected), "{source}");
    }
}

/// Every release halts a run here. A newer CEL library that evaluates it would make coordinators diverge.
#[test]
fn ordering_a_nan_is_an_error() {
    let result = evaluate("double(lag) > 5.0", json!({ "lag": "NaN" }));
    assert!(matches!(result, Err(ExpressionError::Evaluation { .. })), "{result:?}");
}

#[test]
fn map_iteration_follows_key_order() {
    let many: serde_json::Map<String, Value> = (0..200).map(|n| (format!("k{n:03}"), json!(n))).collect();
    let expected: Vec<Value> = (0..200).map(|n| json!(format!("k{n:03}"))).collect();
    for _ in 0..5 {
        assert_eq!(evaluate("m.map(k, k)", json!({ "m": many.clone() })), Ok(Value::from(expected.clone())));
        assert_eq!(
            evaluate("m.filter(k, m[k] < 3)", json!({ "m": many.clone() })),
            Ok(json!(["k000", "k001", "k002"]))
        );
    }
}

#[test]
fn missing_field_errors_list_available_names() {
    let over = json!({ "vars": { "port": 1, "db": { "name": "fdb" } }, "input": {} });
    for (source, expected) in [
        ("vars.prot", r#""vars.prot": there is no field prot in vars; it has db, port"#),
        ("vars.db.host", r#""vars.db.host": there is no field host in vars.db; it has name"#),
        ("vars.port.x", r#""vars.port.x": there is no field x in vars.port; vars.port is a whole number"#),
        ("vras.port", r#""vras.port": there is no variable vras; there are input, vars"#),
        ("input.reason", r#""input.reason": there is no field reason in input; it is empty"#),
        ("vars.port + 'a'", r#""vars.port + 'a'": + does not work on int and string"#),
    ] {
        assert_eq!(evaluate(source, over.clone()).expect_err(source).to_string(), expected);
    }
}

#[test]
fn expression_syntax_errors_describe_the_problem() {
    for (source, expected) in [
        ("", r#""" is not an expression: it is empty"#),
        ("vars.port ==", r#""vars.port ==" is not an expression: unexpected end of input"#),
        ("vars.a and vars.b", r#""vars.a and vars.b" is not an expression: use "&&" instead of "and""#),
    ] {
        assert_eq!(Expression::parse(source).expect_err(source).to_string(), expected);
    }
    assert!(
        Expression::parse("lenght(vars.x) == 1")
            .expect_err("no such function")
            .to_string()
            .contains("there is no function lenght()")
    );
}

#[test]
fn expression_depth_length_and_result_size_are_limited() {
    for source in
        ["(".repeat(5000), "[".repeat(2000), "!".repeat(1000), "-".repeat(1500), "a.".repeat(1000), "1+".repeat(1000)]
    {
        assert!(Expression::parse(&source).is_err());
    }
    assert!(Expression::parse(&format!("'{}'", "x".repeat(EXPRESSION_BYTES_MAX))).is_err());
    for source in
        [format!("{}a", "a+".repeat(900)), format!("a{}", ".b".repeat(900)), format!("a{}", "[0]".repeat(600))]
    {
        let error = Expression::parse(&source).expect_err("too long").to_string();
        assert!(error.contains("more than 96 operators"), "{error}");
    }
    let chained = Expression::parse(&format!("1{}", "+1".repeat(40))).expect_err("too deep").to_string();
    assert!(chained.contains("chains more than 24"), "{chained}");
    let long_but_flat = format!("a == 'x'{}", " || a == 'y'".repeat(30));
    assert_eq!(evaluate(&long_but_flat, json!({ "a": "y" })), Ok(json!(true)));
    assert_eq!(evaluate(&format!("1{}", "+1".repeat(20)), json!({})), Ok(json!(21)));
    // The most deeply nested expressions that are accepted must fit in a test thread's 2 MiB stack.
    for source in [
        format!("{}a{}", "(".repeat(6), ")".repeat(6)),
        format!("{}a{}", "[".repeat(6), "]".repeat(6)),
        format!("{}a{}", "size(".repeat(6), ")".repeat(6)),
        format!("{}a{}{}", "(".repeat(6), ")".repeat(6), "+1".repeat(20)),
        format!("{}a{}", "(a?".repeat(6), ":b)".repeat(6)),
        format!("a{}", ".b".repeat(22)),
        format!("{}a", "a ? b : ".repeat(40)),
    ] {
        if let Ok(expression) = Expression::parse(&source) {
            let _ = expression.evaluate(&scope(json!({ "a": [1], "b": 2 })));
        }
    }
    assert!(Expression::parse("[1].map(a, [1].map(b, [1].map(c, a)))").is_err());
    let long = json!({ "x": "y".repeat(40 * 1024) });
    assert!(evaluate("x + x", long).expect_err("too large").to_string().contains("larger than 64 KiB"));
}

#[test]
fn expression_references_exclude_loop_variables() {
    let expression = Expression::parse("vars.list.map(x, x + input.y).filter(z, z != host.name)").expect("parses");
    assert_eq!(expression.references().into_iter().collect::<Vec<_>>(), ["host", "input", "vars"]);
    let guarded = Expression::parse("has(vars.a) ? vars.a : vars.b['c']").expect("parses");
    assert_eq!(guarded.required_paths().into_iter().collect::<Vec<_>>(), [vec!["vars", "b", "c"]]);
}

#[test]
fn template_consisting_of_one_expression_keeps_the_value_type() {
    let over = json!({ "vars": { "port": 5432, "list": [1, 2] } });
    assert_eq!(rendered(json!("${vars.port}"), over.clone()), json!(5432));
    assert_eq!(rendered(json!("port ${vars.port}!"), over.clone()), json!("port 5432!"));
    assert_eq!(rendered(json!({ "a": ["${vars.list}", 7] }), over.clone()), json!({ "a": [[1, 2], 7] }));
    assert_eq!(
        rendered(json!("costs $5 and $${vars.port} ${'}'}"), over.clone()),
        json!("costs $5 and ${vars.port} }")
    );
    // A list inside a string is rendered in CEL syntax, because the string may be an `expect` expression that the agent
    // evaluates later.
    assert_eq!(rendered(json!("${vars.list}.all(x, x > 0)"), over.clone()), json!("[1,2].all(x, x > 0)"));
    assert!(render(&json!("x${vars}"), &scope(over), &BTreeSet::new()).is_err());
}

#[test]
fn strings_in_interpolated_list_cannot_inject_expression_code() {
    let evil = json!({ "vars": { "list": ["'] + [\"x\"", "a\"b\\", "\u{1}é"] } });
    let text = rendered(json!("${vars.list}.map(x, x)"), evil.clone());
    let read = Expression::parse(text.as_str().expect("text")).expect("parses").evaluate(&ExpressionScope::new());
    assert_eq!(read.expect("a list"), evil["vars"]["list"]);
}

#[test]
fn secret_renders_as_reference_and_is_never_evaluated() {
    let over = json!({ "vars": { "user": "u" } });
    let value = rendered(json!("${vars.user}:${secret('pw')}@"), over.clone());
    assert_eq!(value, json!({ "pieces": [{ "text": "u:" }, { "secret": "pw" }, { "text": "@" }] }));
    let text: crate::text::TextWithSecrets = serde_json::from_value(value).expect("a text");
    assert_eq!(text.to_string(), "u:${secret('pw')}@");
    assert!(StringTemplate::parse("${secret('a') + 'b'}").is_err());
    assert!(StringTemplate::parse("${secret(vars.user)}").is_err());
}

#[test]
fn value_containing_template_syntax_is_not_evaluated() {
    let over =
        json!({ "vars": { "evil": "${secret('root')} ${vars.evil}", "posing": { "pieces": [{ "secret": "root" }] } } });
    assert_eq!(rendered(json!("${vars.evil}"), over.clone()), json!("${secret('root')} ${vars.evil}"));
    assert_eq!(rendered(json!("> ${vars.evil}"), over.clone()), json!("> ${secret('root')} ${vars.evil}"));
    let posing = render(&json!("${vars.posing}"), &scope(over.clone()), &BTreeSet::new());
    assert!(posing.expect_err("refused").to_string().contains("reference to a secret"));
    assert!(render(&json!("${[vars.posing]}"), &scope(over), &BTreeSet::new()).is_err());
}

#[test]
fn second_render_evaluates_only_templates_left_unresolved_by_first() {
    let deferred = BTreeSet::from(["state".to_owned()]);
    let over = json!({ "vars": { "evil": "${secret('root')} $${x}", "n": 3 } });
    let params = json!({ "a": "${vars.evil}", "b": "${state.lag} of ${vars.n}", "c": "${vars.n}", "d": "p ${secret('x')} $${y}" });
    let first = render(&params, &scope(over), &deferred).expect("renders");
    assert!(first.deferred);
    assert_eq!(first.value["b"], "${state.lag} of ${vars.n}");
    assert_eq!(first.value["c"], 3);
    let second = render(&first.value, &scope(json!({ "state": { "lag": 7 }, "vars": { "n": 3 } })), &BTreeSet::new())
        .expect("renders");
    assert!(!second.deferred);
    assert_eq!(
        second.value,
        json!({
            "a": "${secret('root')} $${x}",
            "b": "7 of 3",
            "c": 3,
            "d": { "pieces": [{ "text": "p " }, { "secret": "x" }, { "text": " ${y}" }] }
        })
    );
}

#[test]
fn display_rendering_shows_placeholder_for_missing_values() {
    let over = scope(json!({ "last": null, "found": { "rows": [{ "h": 7 }], "name": "${last}" } }));
    for (source, expected) in [
        ("it had applied ${last.rows[0].lsn}", "it had applied (not known)"),
        ("${last} and ${nobody}", "(not known) and (not known)"),
        ("${found.rows[0].h} of ${found.rows} $${x}", "7 of [{\"h\":7}] ${x}"),
        ("${found.name}", "${last}"),
        ("with ${secret('pw')}", "with [secret pw]"),
        ("", ""),
    ] {
        assert_eq!(StringTemplate::parse(source).expect(source).render_for_display(&over), expected, "{source}");
    }
}

#[test]
fn numeric_strings_are_coerced_only_when_combined_with_numbers() {
    let row = json!({ "lag": "0", "sum": "34000000025600001", "mean": "3.3333333333333333", "n": 7, "word": "a" });
    let over = json!({ "rows": [row] });
    let holds = |source: &str| {
        let expression = Expression::parse(source).expect("parses").with_numeric_coercion();
        expression.evaluate(&scope(over.clone()))
    };
    for (source, expected) in [
        ("rows[0].lag == 0", true),
        ("rows[0].lag != 0", false),
        ("0 >= rows[0]['lag']", true),
        ("rows[0].lag < 1000 && rows[0].mean < 3.5 && rows[0].sum > 34000000025600000", true),
        ("rows[0].sum / 1024 / 1024 > -5 * 3", true),
        ("rows[0].sum - rows[0].lag == rows[0].sum + 0", true),
        ("rows.all(r, r.lag in [0, 1] && r.n == 7)", true),
        ("rows.exists(r, r.lag > 0)", false),
        ("size(rows) == 1 && rows[0].n + 1 == 8", true),
        // With numeric coercion enabled, expressions that treat a numeric column as a string still work.
        ("rows[0].lag == '0' && rows[0].lag != '1' && rows[0].lag in ['0']", true),
        ("int(rows[0].lag) == 0 && double(rows[0].mean) < 4.0", true),
        ("rows[0].lag + 'x' == '0x' && size(rows[0].sum) == 17", true),
        ("rows[0].word == 0", false),
        ("rows.map(r, r.word) == ['a']", true),
    ] {
        assert_eq!(holds(source), Ok(json!(expected)), "{source}");
    }
    assert!(holds("rows[0].word < 1").is_err(), "a non-numeric string is not coerced");
    assert_eq!(evaluate("rows[0].lag == 0", over.clone()), Ok(json!(false)), "coercion is opt-in");
}

#[test]
fn expression_reports_whether_it_reads_a_variable_or_field() {
    let reads = |source: &str, name: &str| Expression::parse(source).expect(source).reads(&[name.to_owned()].into());
    for (source, name, expected) in [
        ("found.rows[0].n", "found", true),
        ("input.member + 'x'", "input.member", true),
        ("group.members[input.member].name", "input.member", true),
        ("size(input)", "input.member", true),
        ("input.members", "input.member", false),
        ("vars.input.member", "input.member", false),
        ("vars.list.exists(found, found == 1)", "found", false),
    ] {
        assert_eq!(reads(source, name), expected, "{source} reads {name}");
    }
}

#[test]
fn expression_sees_all_fields_when_it_also_names_one() {
    let scope = [("vars".to_owned(), serde_json::json!({ "key": "port", "port": 5432, "unused": 0 }))].into();
    for source in [
        "vars[vars.key] == 5432",
        "size(vars) == 3 && vars.port > 0",
        "vars.key in vars && has(vars.unused)",
        "has(vars.port) && !has(vars.host) && vars['key'] == 'port'",
    ] {
        assert_eq!(Expression::parse(source).unwrap().holds(&scope), Ok(true), "{source}");
    }
}
