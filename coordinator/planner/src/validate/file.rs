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
        ConfigDiagnostic {
            file: self.path.to_owned(),
            line: at.line,
            column: at.column,
            code: btn::UNPLANNABLE,
            message,
            remedy: remedy.to_owned(),
        }
    }
}
