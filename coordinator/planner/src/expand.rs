//! Expands a group file written in shorthand into the plain group and runbook files that coordinators store.
//!
//! The shorthand consists of products (reusable templates, selected with `use`), hooks, blocks (reusable step lists),
//! named values (`let`) and wildcard defaults. The CLI expands it before checking or applying files. Coordinators never
//! do, so different coordinator versions cannot disagree about the result. A file without shorthand is left unchanged
//! and keeps its digest.

use baton_model::{
    diagnostic::ConfigDiagnostic,
    yaml::{self, YamlNode},
};

mod added_settings;
mod cause;
mod changelog;
mod defaults;
mod editor_schema;
mod group;
mod hooks;
mod manifest;
mod output;
mod precedence;
mod product;
mod runbook;
mod settings;
mod source;
mod stamp;
mod steps;
mod substitute;
mod tree;
mod variables;

pub(crate) use added_settings::qualified_name;
pub use changelog::{ChangelogEntry, ProductHistory, ProductLabel, ProductVersion};
pub use editor_schema::{group_editor_schema, runbook_editor_schema};
pub use output::{ExpandedFiles, extract_original, locate_all};
pub use product::{BuiltInProduct, describe_product};
pub use stamp::read_stamp;
pub use variables::unused_variable_warnings;

use hooks::HookSteps;
use source::SourceFiles;
use steps::FileScope;

/// Where an expansion finds the products and runbooks that a group file refers to.
#[derive(Clone, Copy)]
pub struct ExpansionFileSources<'a> {
    /// Returns the text of the file at a path, or the reason why it cannot be read.
    pub read_file: &'a dyn Fn(&str) -> Result<String, String>,
    pub built_in: &'a [BuiltInProduct],
    /// The feature level of the cluster that must read the result. A `when` can read it as `feature_level`.
    pub level: u32,
    /// The group files that the cluster stores, as far as they are known. An ambiguous variable keeps its meaning in them.
    pub stored: &'a [&'a str],
}

/// The feature level to expand for if there is no cluster to ask.
pub const NEWEST_LEVEL: u32 = 10;
/// The lowest feature level for which the built-in products can be expanded.
pub const OLDEST_LEVEL: u32 = 9;
/// The lowest feature level at which the built-in products expand as they do at [`NEWEST_LEVEL`].
pub const COMPLETE_EXPANSION_LEVEL: u32 = 10;

/// Expands a group file and all of its runbooks. Returns `None` if the group file needs no expansion. Also returns
/// `None` if it is not valid YAML, because validation reports that later.
pub fn expand_group(
    path: &str,
    text: &str,
    inputs: ExpansionFileSources<'_>,
) -> Result<Option<ExpandedFiles>, Vec<ConfigDiagnostic>> {
    expand_if(group::needs_expansion, path, text, |sources, root| group::expand(sources, &root, text, inputs))
}

/// Expands a runbook whose group file needs no expansion. Returns `None` if the runbook needs none either.
pub fn expand_runbook(path: &str, text: &str) -> Result<Option<ExpandedFiles>, Vec<ConfigDiagnostic>> {
    expand_if(runbook::needs_expansion, path, text, |sources, root| {
        let expanded = runbook::expand(&root, &FileScope::default(), &HookSteps::default())?;
        let mut expansion = ExpandedFiles::new(root.at);
        expansion.add_file(path, "", &expanded, sources)?;
        Ok(expansion)
    })
}

fn expand_if(
    needs_expansion: fn(&YamlNode) -> bool,
    path: &str,
    text: &str,
    expand: impl FnOnce(&mut SourceFiles, YamlNode) -> source::ExpandResult<ExpandedFiles>,
) -> Result<Option<ExpandedFiles>, Vec<ConfigDiagnostic>> {
    if !yaml::parse(path, text).is_ok_and(|root| needs_expansion(&root)) {
        return Ok(None);
    }
    let mut sources = SourceFiles::default();
    match sources.parse_user_file(path, text).and_then(|root| expand(&mut sources, root)) {
        Ok(expansion) => Ok(Some(expansion.with_sources(sources))),
        Err(errors) => Err(sources.diagnostics(errors)),
    }
}
