//! Expands the example group files of the products in `deploy/products`.

use std::{collections::BTreeMap, fs, path::Path};

use baton_model::{
    group::Group,
    outcome::Fault,
    parse::{parse_group, parse_runbook},
    plan::ExecutionPlan,
    runbook::Runbook,
};
use baton_planner::{
    GroupPlanningState, PlanRequest,
    expand::{ExpansionFileSources, NEWEST_LEVEL, expand_group},
};
use baton_test_kit::{products, repository};

use crate::{group_state, request};

/// The short group file that a product comes with. It uses the product's directory instead of the built-in product.
#[derive(Clone)]
pub struct ProductExample {
    path: String,
    text: String,
}

impl ProductExample {
    pub fn read(product: &str, file: &str) -> Self {
        let path = repository::path(format!("deploy/products/{product}/1/{file}")).display().to_string();
        Self { text: repository::read(&path), path }.replace(&format!("use: {product}@1"), "use: ../1")
    }

    /// Edits the file. Panics if it does not contain `from`.
    #[track_caller]
    pub fn replace(self, from: &str, to: &str) -> Self {
        assert!(self.text.contains(from), "{} does not contain {from:?}", self.path);
        Self { text: self.text.replace(from, to), ..self }
    }

    /// Adds a line such as `port: 5433` under `vars`.
    pub fn with_var(self, line: &str) -> Self {
        self.replace("\nvars:\n", &format!("\nvars:\n  {line}\n"))
    }

    /// Removes the line that sets a variable.
    pub fn without_var(self, name: &str) -> Self {
        self.replace(&format!("\n  {name}: "), "\n  # ")
    }

    /// Plans a runbook while all members are available and no run has stored a fact.
    pub fn plan(&self, runbook: &str, primary: &str, inputs: &[(&str, &str)]) -> Result<ExecutionPlan, Fault> {
        let (group, runbook) = self.expand(runbook);
        let primary = primary.parse().expect("a name");
        let state =
            GroupPlanningState { primary, member_statuses: BTreeMap::new(), facts: BTreeMap::new(), ..group_state() };
        let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        baton_planner::plan(
            &group,
            &runbook,
            &state,
            &PlanRequest { runbook: runbook.name.clone(), inputs, ..request() },
        )
    }

    /// Returns the expanded group, and its runbook with this name.
    pub fn expand(&self, runbook: &str) -> (Group, Runbook) {
        let read_file = |path: &str| {
            let path = Path::new(path);
            let files = products::product_files(path.parent().expect("a directory")).expect("the product's files");
            let source = path.file_name().and_then(|name| files.get(name.to_str()?)).ok_or("no such file")?;
            fs::read_to_string(source).map_err(|error| error.to_string())
        };
        let sources = ExpansionFileSources { read_file: &read_file, built_in: &[], level: NEWEST_LEVEL, stored: &[] };
        let expansion = expand_group(&self.path, &self.text, sources).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let files = expansion.expect("the example uses a product").files;
        let group = parse_group(&files[0].0, &files[0].1).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let (path, text) = files.iter().find(|(path, _)| path.ends_with(&format!("/{runbook}.yaml"))).expect(runbook);
        (group, parse_runbook(path, text).unwrap_or_else(|faults| panic!("{faults:#?}")))
    }
}
