//! Runs the unit test that must detect an injected bug.
//!
//! Only the test's own result line counts. Cargo also fails if the build does, and succeeds if no test has that name.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail};

use super::{NO_MUTATION, SWITCH, tree::MutatedTree};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UnitTest {
    pub(super) package: String,
    /// The full name, with its modules.
    name: String,
}

impl UnitTest {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let (package, name) = text.split_once(' ').with_context(|| format!("{text:?} is not PACKAGE TEST"))?;
        Ok(Self { package: package.to_owned(), name: name.to_owned() })
    }

    /// Describes the test if it fails with this mutation. `packages` must be the same in every call, because cargo may
    /// rebuild the dependencies for another selection.
    pub(super) fn detect(&self, tree: &MutatedTree, packages: &BTreeSet<&str>, number: &str) -> Result<Option<String>> {
        if !self.passes(tree, packages, NO_MUTATION)? {
            bail!("test {} fails with all mutations disabled, so the result would be meaningless", self.name);
        }
        let is_detected = !self.passes(tree, packages, number)?;
        Ok(is_detected.then(|| format!("test {} of {}", self.name, self.package)))
    }

    fn passes(&self, tree: &MutatedTree, packages: &BTreeSet<&str>, enabled: &str) -> Result<bool> {
        let mut command = tree.cargo("test");
        command.args(packages.iter().flat_map(|package| ["--package", *package]));
        command.args(["--tests", "--", "--format=pretty", "--color=never", "--exact"]).arg(&self.name);
        command.env(SWITCH, enabled).env_remove("RUST_TEST_NOCAPTURE");
        let output = command.output().context("start cargo")?;

        self.read_result(&String::from_utf8_lossy(&output.stdout)).with_context(|| {
            format!("test {} did not run exactly once: {}", self.name, String::from_utf8_lossy(&output.stderr))
        })
    }

    /// Returns whether the test has passed, or `None` unless it has run exactly once.
    fn read_result(&self, output: &str) -> Option<bool> {
        let prefix = format!("test {} ... ", self.name);
        let results: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();
        match results[..] {
            ["ok"] => Some(true),
            ["FAILED"] => Some(false),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_result_of_named_test_counts() {
        let test = UnitTest::parse("baton-engine a::b").expect("a package and a test");
        for (output, expected) in [
            ("running 1 test\ntest a::b ... ok\n", Some(true)),
            ("running 1 test\ntest a::b ... FAILED\n", Some(false)),
            ("", None),
            ("running 0 tests\n\ntest result: ok. 0 passed\n", None),
            ("test a::b ... ignored\n", None),
            ("test a::bc ... FAILED\n", None),
            ("test a::b ... ok\ntest a::b ... FAILED\n", None),
        ] {
            assert_eq!(test.read_result(output), expected, "{output}");
        }
    }
}
