//! Checks that the tests listed in `option-coverage.txt` exist and mention their option.

use std::collections::BTreeMap;

use super::{contains_word, read};

/// Parsed test source files, cached by path.
#[derive(Default)]
pub struct TestSourceCache(BTreeMap<String, TestSourceFile>);

/// A source file, split into test bodies by name and the remaining shared code.
struct TestSourceFile {
    tests: BTreeMap<String, String>,
    rest: String,
}

impl TestSourceCache {
    /// Checks that at least one of `tests` mentions `word`, the search term for an option. Returns an error message if
    /// none does. Each test is given as `FILE::TEST`. `with` lists helper files, and a mention in one of those also
    /// counts.
    pub fn check_coverage(&mut self, word: &str, tests: &[String], with: &[String]) -> Option<String> {
        let mut is_mentioned = false;
        for test in tests {
            let (file, name) = test.rsplit_once("::").expect("the test is given as FILE::TEST");
            let source = self.source(file);
            let Some(body) = source.tests.get(name) else { return Some(format!("has no test: {test} does not exist")) };
            is_mentioned |= contains_word(body, word) || contains_word(&source.rest, word);
        }
        for file in with {
            let source = self.source(file);
            is_mentioned |= contains_word(&source.rest, word);
        }
        (!is_mentioned).then(|| format!("has no test: {word:?} does not appear in {}", tests.join(" ")))
    }

    fn source(&mut self, file: &str) -> &TestSourceFile {
        self.0.entry(file.to_owned()).or_insert_with(|| TestSourceFile::parse(&read(file)))
    }
}

impl TestSourceFile {
    /// Parses rustfmt-formatted source, in which a function ends at the first brace with the same indentation.
    fn parse(text: &str) -> Self {
        let (mut tests, mut rest) = (BTreeMap::new(), String::new());
        // Replace each newline escape (a backslash and `n`) with a space. Otherwise the `n` would become part of the
        // next word, and the whole-word search would miss that word.
        let text = text.replace("\\n", " ");
        let mut lines = text.lines();
        let mut is_test = false;
        while let Some(line) = lines.next() {
            let code = line.trim_start();
            if let Some(name) = function(code).filter(|_| is_test) {
                let end = format!("{}}}", &line[..line.len() - code.len()]);
                let body: Vec<&str> = lines.by_ref().take_while(|line| *line != end).collect();
                tests.insert(name.to_owned(), body.join("\n"));
                is_test = false;
                continue;
            }
            if code.starts_with("#[") {
                is_test |= code.contains("test]") || code.contains("::test(");
            } else if !code.starts_with("//") {
                is_test = false;
            }
            rest.push_str(line);
            rest.push('\n');
        }
        Self { tests, rest }
    }
}

/// Returns the name of the function declared on this line, if any.
fn function(code: &str) -> Option<&str> {
    code.strip_prefix("async ").unwrap_or(code).strip_prefix("fn ")?.split('(').next()
}
