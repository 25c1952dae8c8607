//! The exact result of each kind of edit in each format, and the edits that are refused.

use super::*;

/// Checks each case with LF and with CRLF, and that a second run changes nothing.
fn assert_edits(extension: &str, cases: &[(&str, Value, &str)]) {
    for (before, params, after) in cases {
        let endings: &[&str] = if before.contains('\n') { &["\n", "\r\n"] } else { &["\n"] };
        for ending in endings {
            let (before, after) = (before.replace('\n', ending), after.replace('\n', ending));
            assert_eq!(edit(extension, &before, params.clone()).as_ref(), Ok(&after), "{before:?} {params}");
            assert_eq!(edit(extension, &after, params.clone()).as_ref(), Ok(&after), "repeated: {params}");
        }
    }
}

fn assert_refused(extension: &str, cases: &[(&str, Value, &str, &str)]) {
    for (before, params, code, reason) in cases {
        let fault = edit(extension, before, params.clone()).expect_err(before);
        assert!(fault.code == *code && fault.message.contains(reason), "{before:?} {params}: {fault:?}");
    }
}

#[test]
fn json_edits_keep_comments_and_layout() {
    assert_edits(
        "json",
        &[
            (r#"{"a" : /* é */ "x", "b":1.50}"#, set("/a", "\"\n"), r#"{"a" : /* é */ "\"\n", "b":1.50}"#),
            (r#"{"a/b": [1, {"c": null}]}"#, set("/a~1b/1/c", true), r#"{"a/b": [1, {"c": true}]}"#),
            (r#"{"a": "\u0078", "b": 1, "b": 2}"#, set("/a", "x"), r#"{"a": "\u0078", "b": 1, "b": 2}"#),
            (r#"{"a": "1"}"#, set("/a", 1), r#"{"a": 1}"#),
            ("{\n\t\"a\": 1 // one\n}", create("/b/c", 2), "{\n\t\"a\": 1, // one\n\t\"b\": {\"c\": 2}\n}"),
            ("{\n  \"a\": 1,\n}\n", create("/b/0", 2), "{\n  \"a\": 1,\n  \"b\": [2],\n}\n"),
            ("{\n}\n", create("/a", 1), "{\n  \"a\": 1\n}\n"),
            (r#"{"a": [1]}"#, create("/a/1", 2), r#"{"a": [1, 2]}"#),
            (r#"{"a": null}"#, create("/a/b", 2), r#"{"a": {"b": 2}}"#),
            ("{\n  \"a\": 1, // one\n  \"b\": 2 // two\n}", unset("/b"), "{\n  \"a\": 1 // one\n}"),
            (r#"{"a": 1, "b": 2, "c": 3}"#, json!({ "unset": ["/a", "/c", "/d/e"] }), r#"{"b": 2}"#),
            ("{ \"a\": 1\n, \"b\": 2\n}", unset("/b"), "{ \"a\": 1\n}"),
        ],
    );
}

#[test]
fn unsafe_json_edits_are_refused() {
    assert_refused(
        "json",
        &[
            ("{\"a\": 1\n\"b\": 2}", set("/a", 2), "BTN-0585", "not valid JSON"),
            ("", create("/a", 2), "BTN-0585", "empty"),
            (r#"{"db": {"host": 1}}"#, set("/db/hots", 2), "BTN-0586", r#"/db has no "hots" (it has host)"#),
            ("[1]", create("/2", 2), "BTN-0586", "list of 1"),
            ("{\"a\": 1,\r\n\"\\u0061\": 2}", set("/a", 2), "BTN-0587", "lines 1, 2"),
            (r#"{"a": {"b": 1}}"#, set("/a", 2), "BTN-0588", "only a single value"),
            (r#"{"a": 1}"#, create("/a/b", 2), "BTN-0588", "below a single value"),
            ("[1, 2]", unset("/0"), "BTN-0588", "by position"),
            (&format!("{}{}", "[".repeat(200), "]".repeat(200)), set("/0", 1), "BTN-0588", "too deeply"),
        ],
    );
}

#[test]
fn yaml_edits_keep_comments_and_quoting_style() {
    assert_edits(
        "yaml",
        &[
            ("é: ü # ö\nb: x  # ä\n", set("/b", "10.0.0.2"), "é: ü # ö\nb: 10.0.0.2  # ä\n"),
            ("a: 'it''s' # 'c'\n", set("/a", "o'k"), "a: 'o''k' # 'c'\n"),
            ("\"a\" : \"\\\"\" # \"\n", set("/a", "x"), "\"a\" : \"x\" # \"\n"),
            ("a: no\n", set("/a", "no"), "a: \"no\"\n"),
            ("a: x\n", set("/a", "12:30"), "a: \"12:30\"\n"),
            ("a: # c\nb:\n", json!({ "set": { "/a": 1, "/b": false } }), "a: 1 # c\nb: false\n"),
            ("a: | # c\n  x\n  # y\n\nb: 1\n", set("/a", "p\nq"), "a: \"p\\nq\" # c\n\nb: 1\n"),
            ("a: one\n  two\nb: 1", set("/a", "x"), "a: x\nb: 1"),
            ("a: {b: [x, y]} # c\n", set("/a/b/1", "p,q"), "a: {b: [x, \"p,q\"]} # c\n"),
            ("a:\n-\n- - x\n", json!({ "set": { "/a/0": 1, "/a/1/0": 2 } }), "a:\n- 1\n- - 2\n"),
            ("a: &x {b: 1}\nc:\n  <<: *x\n  d: 1\n", set("/c/d", 2), "a: &x {b: 1}\nc:\n  <<: *x\n  d: 2\n"),
            ("a:\n    b: 1 # c\n# d\ne: 1", create("/a/f/g", 2), "a:\n    b: 1 # c\n    f:\n      g: 2\n# d\ne: 1"),
            ("a:\n- b: 1\n", create("/a/1/b", 2), "a:\n- b: 1\n- b: 2\n"),
            ("- a: |\n    x\n", create("/0/b", 2), "- a: |\n    x\n  b: 2\n"),
            ("a: [\n  x,\n] # c", create("/b", 2), "a: [\n  x,\n] # c\nb: 2"),
            ("---\n# c\n", create("/a", 1), "---\n# c\na: 1\n"),
            ("a:\n", create("/a/b", 1), "a: {b: 1}\n"),
            ("a:\n  b: 1\n# c\nd: 1\ne: 2", json!({ "unset": ["/a", "/e"] }), "# c\nd: 1"),
            ("a:\n  b: 1\n", unset("/a/b"), "a:\n  {}\n"),
            ("- a: 1\n  b: 2\n", unset("/0/a"), "- b: 2\n"),
            ("a: {b: 1, c: 2}\n", unset("/a/b"), "a: {c: 2}\n"),
        ],
    );
}

#[test]
fn unsafe_yaml_edits_are_refused() {
    let shared = "a: &x\n  b: 1\nc: *x\nd:\n  <<: *x\n  e: 1\n";
    assert_refused(
        "yaml",
        &[
            ("a: [1\n", set("/a", 2), "BTN-0585", "not valid YAML"),
            ("a: 1\n\0a: 2\n", set("/a", 2), "BTN-0585", "NUL"),
            ("a: 1\n'a': 2\n", unset("/a"), "BTN-0587", "lines 1, 2"),
            ("a: 1\n---\na: 2\n", set("/a", 2), "BTN-0588", "line 2, a second YAML document"),
            (shared, set("/a/b", 2), "BTN-0588", "anchor"),
            (shared, set("/c/b", 2), "BTN-0588", "line 3, the value is an alias"),
            (shared, unset("/d/b"), "BTN-0588", "merge key"),
            (shared, unset("/d/e"), "BTN-0588", "merge key"),
            ("a: !vault x\n", set("/a", 2), "BTN-0588", "tag"),
            ("? a\n: 1\n", set("/a", 2), "BTN-0588", "key: value"),
            ("a: |\n  x", create("/b", 2), "BTN-0590", "more than this key"),
        ],
    );
}

#[test]
fn xml_edits_keep_comments_and_layout() {
    assert_edits(
        "xml",
        &[
            (
                "<a><b k='x' v = 'é>'/><b k='y' v=''/></a>",
                set("/a/b[@k='x']/@v", "'\"<&\n"),
                "<a><b k='x' v = '&apos;\"&lt;&amp;&#10;'/><b k='y' v=''/></a>",
            ),
            ("<a><p><n> x </n><v>1</v></p></a>", set("/a/p[n='x']/v", 2), "<a><p><n> x </n><v>2</v></p></a>"),
            ("<a><b/><b k='>' /></a>", set("/a/b[2]", "]]>"), "<a><b/><b k='>' >]]&gt;</b></a>"),
            ("<a><![CDATA[</x>]]></a>", set("/a", "y"), "<a>y</a>"),
            ("<a xmlns='u' xmlns:p='v'><p:b/></a>", set("/a/p:b", 1), "<a xmlns='u' xmlns:p='v'><p:b>1</p:b></a>"),
            (
                "<a>\n\t<b k='x'/> <!-- c -->\n</a>",
                create("/a/b[@k='y']/@v", 1),
                "<a>\n\t<b k='x'/> <!-- c -->\n\t<b k=\"y\" v=\"1\"/>\n</a>",
            ),
            ("<a>\n</a>\n", create("/a/p[n='x']/v", 1), "<a>\n  <p><n>x</n><v>1</v></p>\n</a>\n"),
            ("<a/>", create("/a/b", 1), "<a><b>1</b></a>"),
            ("<a k='/' ><b/></a>", create("/a/@v", 1), "<a k='/' v=\"1\" ><b/></a>"),
            ("<a k='1'\n   v='2'>\n  <b/>\n</a>", json!({ "unset": ["/a/@v", "/a/b"] }), "<a k='1'>\n</a>"),
        ],
    );
}

#[test]
fn unsafe_xml_edits_are_refused() {
    assert_refused(
        "xml",
        &[
            ("<a><b></a>", set("/a/b", 1), "BTN-0585", "not valid XML"),
            ("<a/>", create("/b/c", 1), "BTN-0586", "it has a"),
            ("<a>\n<b/>\n<b/></a>", set("/a/b", 1), "BTN-0587", "lines 2, 3"),
            ("<!DOCTYPE a [<!ENTITY e 'x'>]><a>&e;</a>", set("/a", 1), "BTN-0588", "DTD"),
            ("<!DOCTYPE a SYSTEM 'a.dtd'><a/>", set("/a", 1), "BTN-0588", "DTD"),
            ("<a>x<!-- c --></a>", set("/a", 1), "BTN-0588", "comment"),
            ("<a>x</a>", create("/a/b", 1), "BTN-0588", "contains text"),
            ("<a><b/><b/></a>", unset("/a/b[1]"), "BTN-0588", "by position"),
            ("<a/>", set("/a", "\u{1}"), "BTN-0589", "control character"),
            ("<a><b k='x'/></a>", set("/a/b[@k='x']/@k", "y"), "BTN-0590", "filter"),
            ("<a/>", create("/a/p:b", 1), "BTN-0590", "would not be valid"),
        ],
    );
}

#[test]
fn ini_edits_keep_comments_and_layout() {
    assert_edits("ini", &[("[s]\nread-only = 1\n", unset("/s/read_only"), "[s]\n")]);
    assert_edits(
        "ini",
        &[
            ("[a] ; c\n  ; k=0\n  K = 1  \n[b]\nk=2", set("/A/k", "x;y"), "[a] ; c\n  ; k=0\n  K = x;y  \n[b]\nk=2"),
            ("k = \"1\" ; c\n", set("/k", "a ; b"), "k = \"a ; b\" ; c\n"),
            ("k = 1\n", set("/k", "\"a ; b\""), "k = \"a ; b\"\n"),
            ("[a]\nk: x=1\np:q=1\n", json!({ "set": { "/a/k": 2, "/a/p:q": 3 } }), "[a]\nk: 2\np:q=3\n"),
            ("[a]\nd=C:\\\nflag\n!include /x\n", set("/a/flag", 1), "[a]\nd=C:\\\nflag=1\n!include /x\n"),
            ("[a]\n\tk=1\n\n; c\n[b]\n", create("/a/n", 2), "[a]\n\tk=1\n\tn=2\n\n; c\n[b]\n"),
            ("[a]\nk = 1\n  2\n", create("/a/n", 2), "[a]\nk = 1\n  2\nn = 2\n"),
            ("k:1\n", create("/n", "a=b"), "k:1\nn = a=b\n"),
            ("[a]\nk=1", create("/b/n", 2), "[a]\nk=1\n\n[b]\nn=2"),
            ("[a]\n[b]\n", json!({ "set": { "/a/k": 1, "/n": 2 }, "create": true }), "n = 2\n[a]\nk = 1\n[b]\n"),
            ("[a]\nk=1\n; c\n[b]\nk=1 ; d\nn=2", json!({ "unset": ["/a", "/b/k"] }), "; c\n[b]\nn=2"),
        ],
    );
}

#[test]
fn unsafe_ini_edits_are_refused() {
    assert_refused(
        "ini",
        &[
            ("[a\nk=1\n", set("/k", 2), "BTN-0585", "line 1"),
            ("# c\nport 6379\n", create("/port", 2), "BTN-0585", "line 2"),
            ("[a]\nk=1\nK=2\n", set("/a/k", 2), "BTN-0587", "lines 2, 3"),
            ("[a]\nk=1\n[a]\nn=2\n", create("/a/n", 2), "BTN-0587", "lines 1, 3"),
            ("k = 1 ; c\n", set("/k", 2), "BTN-0588", "only some programs"),
            ("k:a=b\n", create("/k", 2), "BTN-0588", "at the colon"),
            ("k = 1\n  n = 2\n", set("/k", 2), "BTN-0588", "multi-line"),
            ("k = 1 \\\nn = 2\n", unset("/n"), "BTN-0588", "multi-line"),
            ("k = 1\n", set("/k", "x\nn = 2"), "BTN-0589", "line break"),
            ("k = 1\n", set("/k", "x#y"), "BTN-0589", "needs quotes"),
            ("k = 1\n", set("/k", "x #y"), "BTN-0589", "needs quotes"),
            ("k = \"1\"\n", set("/k", "x\"y"), "BTN-0589", "quotation mark"),
            ("k = 1\n", create("/a=b", 2), "BTN-0590", "more than this key"),
            ("k = 1\n", json!({ "set": { "/k": 2, "/K": 3 } }), "BTN-0590", "twice"),
        ],
    );
}
