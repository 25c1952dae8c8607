//! The source file that validation findings refer to.

use baton_model::{
    diagnostic::ConfigDiagnostic,
    yaml::{self, SourcePosition, YamlNode},
};

#[derive(Debug, Clone, Copy)]
pub struct ConfigSourceFile<'a> {
    pub path: &'a str,
    pub text: &'a str,
}

impl ConfigSourceFile<'_> {
    pub(super) fn root(&self) -> Option<YamlNode> {
        yaml::parse(self.path, self.text).ok()
    }

    pub(super) fn diagnostic(&self, at: SourcePosition, message: String, remedy: &str) -> ConfigDiagnostic {
        ConfigDiagnostic::new(self.path, at, btn::UNPLANNABLE, message, remedy)
    }
}
