//! Finds the user's setting that probably caused an error inside a built-in product, so that the error can point to it.

use baton_model::yaml::{SourcePosition, YamlEntry, YamlNode};

use super::{product::LoadedProduct, tree, variables::ReferencedVariables};

/// The settings that a group file sets, and the products' declarations of all settings.
#[derive(Debug, Default)]
pub struct SettingIndex {
    of_hosts_and_members: Vec<YamlEntry>,
    of_group: Vec<YamlEntry>,
    declarations: Vec<YamlEntry>,
}

impl SettingIndex {
    pub fn new(group: &YamlNode, products: &[LoadedProduct]) -> Self {
        let entries = |node: &YamlNode, key: &str| node.entries_under(key).to_vec();
        let owners = ["hosts", "members"].into_iter().flat_map(|section| entries(group, section));
        Self {
            of_hosts_and_members: owners.flat_map(|owner| entries(&owner.node, "vars")).collect(),
            of_group: entries(group, "vars"),
            declarations: products.iter().flat_map(|product| entries(&product.manifest, "settings")).collect(),
        }
    }

    /// Returns the position of a setting whose value the message quotes. If there is none, returns the position of a
    /// setting that the message or the failing line reads.
    pub fn likely_cause(&self, message: &str, line: &str) -> Option<SourcePosition> {
        let is_quoted = |raw: &str| ['`', '"'].iter().any(|quote| message.contains(&format!("{quote}{raw}{quote}")));
        let mut all = self.of_group.iter().chain(&self.of_hosts_and_members);
        let quoted = all.find(|setting| setting.node.scalar().is_some_and(|value| is_quoted(&value.raw)));
        quoted.or_else(|| self.find_read_by(message)).or_else(|| self.find_read_by(line)).map(|setting| setting.node.at)
    }

    /// Finds a setting that the text reads, either directly or through the defaults of other settings.
    fn find_read_by(&self, text: &str) -> Option<&YamlEntry> {
        let mut reads = ReferencedVariables::default();
        reads.add(&tree::string(SourcePosition { line: 1, column: 1 }, text));
        let find = |reads: &ReferencedVariables| {
            let of_owner = self.of_hosts_and_members.iter().find(|setting| reads.of_host_or_member(&setting.key));
            of_owner.or_else(|| self.of_group.iter().find(|setting| reads.of_group(&setting.key)))
        };
        // A default can read only the settings above it, so one pass from the bottom follows every chain.
        for declaration in self.declarations.iter().rev() {
            if let Some(setting) = find(&reads) {
                return Some(setting);
            }
            if reads.of_group(&declaration.key) || reads.of_host_or_member(&declaration.key) {
                reads.add(&tree::without(&declaration.node, &["description"]));
            }
        }
        find(&reads)
    }
}
