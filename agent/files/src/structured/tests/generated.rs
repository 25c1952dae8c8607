//! Seeded property tests. The generator records where it writes each value, so the expected bytes do not depend on the
//! parsers under test.

use std::ops::Range;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const SEEDS: u64 = 100;
const EXTENSIONS: [&str; 4] = ["json", "yaml", "xml", "ini"];
/// The characters of new values. Each has a special meaning in some format.
const VALUE_PARTS: [&str; 22] = [
    "a", "1", "no", " ", "\"", "'", "\\", "#", ";", ": ", ",", "<", "&", "]]>", "}", "-", "*", "=", "\n", "\t", "é",
    "😀",
];

struct GeneratedDocument {
    random: StdRng,
    extension: &'static str,
    ending: &'static str,
    text: String,
    /// The key path and the byte range of each value.
    values: Vec<(String, Range<usize>)>,
    /// The key paths to which a key can be added.
    parents: Vec<String>,
    names: usize,
}

impl GeneratedDocument {
    fn new(extension: &'static str, seed: u64) -> Self {
        let (random, ending) = (StdRng::seed_from_u64(seed), if seed.is_multiple_of(2) { "\n" } else { "\r\n" });
        let (text, values, parents) = (String::new(), Vec::new(), Vec::new());
        let mut document = Self { random, extension, ending, text, values, parents, names: 0 };
        document.write(&["", "\u{feff}"]);
        match extension {
            "json" => document.write_json("", 0),
            "yaml" => document.write_yaml("", 0),
            "xml" => document.write_xml("", 0),
            _ => document.write_ini(),
        }
        if document.random.random_bool(0.3) {
            document.text.truncate(document.text.trim_end().len());
        }
        document
    }

    /// Writes one of the alternatives.
    fn write(&mut self, alternatives: &[&str]) {
        let chosen = alternatives[self.random.random_range(0..alternatives.len())];
        self.text.push_str(&chosen.replace('\n', self.ending));
    }

    fn write_value(&mut self, path: String, alternatives: &[&str]) {
        let start = self.text.len();
        self.write(alternatives);
        self.values.push((path, start..self.text.len()));
    }

    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("k{}é", self.names)
    }

    fn write_json(&mut self, path: &str, depth: usize) {
        self.parents.push(path.to_owned());
        self.write(&["{", "{ ", "{\n", "{ // ü,\n"]);
        for index in 0..self.random.random_range(2..5) {
            if index > 0 {
                self.write(&[",", ", ", ",\n  ", ", // \"ö\": 1,\n\t", "\n, ", " /* , */ ,\n"]);
            }
            let name = self.new_name();
            self.write(&[&format!("\"{name}\":"), &format!("\"{name}\" : ")]);
            match depth < 2 && self.random.random_bool(0.3) {
                true => self.write_json(&format!("{path}/{name}"), depth + 1),
                false => self.write_value(format!("{path}/{name}"), &["1.50", "null", "\"// \\\"😀\"", "true"]),
            }
        }
        self.write(&["}\n", "\n}\n", ",\n}\n", " // }\n}\n"]);
    }

    fn write_yaml(&mut self, path: &str, depth: usize) {
        self.parents.push(path.to_owned());
        let indent = "   ".repeat(depth);
        for _ in 0..self.random.random_range(2..5) {
            let name = self.new_name();
            let key = format!("{path}/{name}");
            self.write(&["", "\n", "# ü: 1\n"]);
            self.write(&[&format!("{indent}{name}:"), &format!("{indent}'{name}' :")]);
            let scalars = ["x", "0x10", "~", "'it''s # ö'", "\"\\\" 😀\""];
            match self.random.random_range(0..6) {
                0 if depth < 2 => {
                    self.write(&["\n", " # ä\n"]);
                    self.write_yaml(&key, depth + 1);
                    continue;
                }
                1 => {
                    self.write(&[&format!("\n{indent}- "), &format!(" # - ä\n{indent}  -  ")]);
                    self.write_value(format!("{key}/0"), &scalars);
                }
                2 => {
                    self.write(&[" {a: ", " { z: [1, 2], a:  "]);
                    self.write_value(format!("{key}/a"), &scalars);
                    self.write(&["}", ", }", ", b: 1 }"]);
                    self.parents.push(key);
                }
                _ => {
                    self.write(&[" ", "   "]);
                    self.write_value(key, &scalars);
                }
            }
            self.write(&["\n", "  # 'ß\"\n", " \n"]);
        }
    }

    fn write_xml(&mut self, parent: &str, depth: usize) {
        let name = self.new_name();
        let path = format!("{parent}/{name}");
        self.write(&[&format!("<{name} a='>' b=\""), &format!("<{name}\n b = \"")]);
        self.write_value(format!("{path}/@b"), &["", "&amp;'/>", "😀"]);
        self.write(&["\">", "\" >"]);
        if depth == 0 || (depth < 2 && self.random.random_bool(0.4)) {
            self.parents.push(path.clone());
            for _ in 0..self.random.random_range(2..4) {
                self.write(&["", "\n  ", "<!-- <ü> -->\n\t"]);
                self.write_xml(&path, depth + 1);
            }
            self.write(&["\n", " <!-- ö -->\n"]);
        } else {
            self.write_value(path, &["", "&lt;ä", "<![CDATA[</x>]]>", "\n x\n"]);
        }
        self.write(&[&format!("</{name}>"), &format!("</{name} >\n")]);
    }

    fn write_ini(&mut self) {
        for _ in 0..self.random.random_range(1..4) {
            let section = self.new_name();
            self.write(&[&format!("[{section}]\n"), &format!("\n[ {section} ] ; ü\n")]);
            for _ in 0..self.random.random_range(2..5) {
                let name = self.new_name();
                self.write(&["", "\n", "; a=1\n", "  # [ö]\n"]);
                self.write(&[&format!("{name}="), &format!("{name} =\t"), &format!("{name}: ")]);
                self.write_value(format!("/{section}/{name}"), &["x", "a=b;c", "\"ä ; b\"", "C:\\"]);
                self.write(&["\n", "  \n"]);
            }
            self.parents.push(format!("/{section}"));
        }
    }

    fn new_value(&mut self) -> String {
        let mut part = || VALUE_PARTS[self.random.random_range(0..VALUE_PARTS.len())];
        [part(), part(), part()].concat()
    }

    /// Applies an edit. Returns `None` for a value that INI cannot hold; nothing else may be refused.
    fn edit(&self, text: &str, params: Value) -> Option<String> {
        match edit(self.extension, text, params.clone()) {
            Err(fault) if fault.code == "BTN-0589" && self.extension == "ini" => None,
            result => Some(result.unwrap_or_else(|fault| panic!("{params} in {text:?}: {fault:?}"))),
        }
    }
}

fn for_each_document(check: impl Fn(&mut GeneratedDocument, &str)) {
    for extension in EXTENSIONS {
        for seed in 0..SEEDS {
            check(&mut GeneratedDocument::new(extension, seed), &format!("{extension}, seed {seed}"));
        }
    }
}

#[test]
fn set_changes_only_the_bytes_of_the_value() {
    for_each_document(|document, case| {
        let (key, range) = document.values[document.random.random_range(0..document.values.len())].clone();
        let params = set(&key, document.new_value());
        let Some(after) = document.edit(&document.text, params.clone()) else { return };
        let (head, tail) = (&document.text[..range.start], &document.text[range.end..]);
        let written = after.strip_prefix(head).and_then(|rest| rest.strip_suffix(tail));
        let written = written.unwrap_or_else(|| panic!("{case}: {params} in {:?} gave {after:?}", document.text));
        if document.extension == "json" {
            assert_eq!(serde_json::from_str::<Value>(written).unwrap(), params["set"][&key], "{case}");
        }
        assert_eq!(document.edit(&after, params), Some(after), "{case}: repeated");
    });
}

#[test]
fn create_only_inserts_and_unset_takes_it_back() {
    for_each_document(|document, case| {
        let key = format!("{}/new", document.parents[document.random.random_range(0..document.parents.len())]);
        let params = create(&key, document.new_value());
        let Some(after) = document.edit(&document.text, params) else { return };
        assert!(is_subsequence(&document.text, &after), "{case}: {after:?}");
        assert_eq!(after.replace(document.ending, "").find(['\r', '\n']), None, "{case}: mixed line endings");
        assert_eq!(document.edit(&after, unset(&key)).as_ref(), Some(&document.text), "{case}");
    });
}

#[test]
fn unset_only_deletes_and_keeps_other_values() {
    for_each_document(|document, case| {
        let (key, _) = document.values[document.random.random_range(0..document.values.len())].clone();
        // A list item cannot be removed, so remove its list.
        let key = key.trim_end_matches("/0");
        let after = document.edit(&document.text, unset(key)).unwrap();
        assert!(after.len() < document.text.len() && is_subsequence(&after, &document.text), "{case}: {after:?}");
        let others = document.values.iter().filter(|(other, _)| !other.starts_with(key));
        let others: serde_json::Map<_, _> = others.map(|(other, _)| (other.clone(), json!(7))).collect();
        let set_others = json!({ "set": others });
        let set_first = document.edit(&document.text, set_others.clone()).unwrap();
        assert_eq!(document.edit(&after, set_others), document.edit(&set_first, unset(key)), "{case}");
    });
}

#[test]
fn damaged_document_is_edited_or_refused_without_panic() {
    for_each_document(|document, case| {
        let (mut damaged, key) = (document.text.clone(), document.values[0].0.clone());
        for _ in 0..2 {
            let at = damaged.floor_char_boundary(document.random.random_range(0..damaged.len()));
            damaged.insert_str(at, &document.new_value());
        }
        for params in [create(&key, "x"), create(&format!("{}/new", document.parents[0]), 1), unset(&key)] {
            if let Ok(after) = edit(document.extension, &damaged, params.clone()) {
                assert_eq!(edit(document.extension, &after, params), Ok(after), "{case}: repeated");
            }
        }
    });
}

fn is_subsequence(short: &str, long: &str) -> bool {
    let mut rest = long.chars();
    short.chars().all(|wanted| rest.any(|c| c == wanted))
}
