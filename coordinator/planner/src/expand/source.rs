//! The source files that an expansion reads, and the errors that it reports.
//!
//! One expanded tree contains YAML nodes from several files. To record a node's file, the file's index is stored in the
//! upper bits of the node's line number.

use baton_model::{
    diagnostic::{ConfigDiagnostic, closest_name, sort_and_limit},
    parse::format_names,
    yaml::{self, SourcePosition, YamlContent, YamlNode},
};

/// The bits of a line number that count lines. [`yaml::FILE_BYTES_MAX`] keeps every file shorter than that.
const LINE_BITS: u32 = 20;
const FILES_MAX: usize = 1000;

pub type ExpandResult<T> = Result<T, Vec<ExpansionError>>;

/// An error at a position in one of the [`SourceFiles`].
#[derive(Debug, Clone)]
pub struct ExpansionError {
    pub at: SourcePosition,
    pub code: &'static str,
    pub message: String,
    pub remedy: String,
}

pub fn error(
    at: SourcePosition,
    code: &'static str,
    message: impl Into<String>,
    remedy: impl Into<String>,
) -> Vec<ExpansionError> {
    vec![ExpansionError { at, code, message: message.into(), remedy: remedy.into() }]
}

/// Reports a name that is not among `known`, and suggests the closest one.
pub fn unknown_name<'a>(
    at: SourcePosition,
    code: &'static str,
    message: String,
    written: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Vec<ExpansionError> {
    let known: Vec<&str> = known.into_iter().collect();
    let remedy = match closest_name(written, known.iter().copied()) {
        Some(name) => format!("did you mean {name:?}?"),
        None => format!("valid names: {}", format_names(&known)),
    };
    error(at, code, message, remedy)
}

#[derive(Debug)]
struct SourceFileName {
    path: String,
    /// The file name shown in generated comments. It omits the directory, so that the output does not depend on where
    /// the files are kept.
    label: String,
    is_built_in: bool,
}

/// The files read so far. The first one is the file that is being expanded.
#[derive(Debug, Default)]
pub struct SourceFiles {
    files: Vec<SourceFileName>,
    /// For each built-in product id, the position in the group file at which errors inside that product are reported.
    product_uses: Vec<(String, SourcePosition)>,
}

impl SourceFiles {
    pub fn parse_user_file(&mut self, path: &str, text: &str) -> ExpandResult<YamlNode> {
        let label = path.rsplit('/').next().unwrap_or(path).replace(char::is_control, " ");
        self.parse(SourceFileName { path: path.to_owned(), label, is_built_in: false }, text)
    }

    /// Parses a file of a built-in product. `path` starts with the product's id.
    pub fn parse_built_in_file(&mut self, path: &str, text: &str) -> ExpandResult<YamlNode> {
        self.parse(SourceFileName { path: path.to_owned(), label: path.to_owned(), is_built_in: true }, text)
    }

    pub fn record_product_use(&mut self, id: &str, at: SourcePosition) {
        self.product_uses.push((format!("{id}/"), at));
    }

    fn parse(&mut self, name: SourceFileName, text: &str) -> ExpandResult<YamlNode> {
        if self.files.len() >= FILES_MAX {
            let message = format!("the group refers to more than {FILES_MAX} files");
            return Err(error(
                SourcePosition { line: 1, column: 1 },
                btn::LIMIT_EXCEEDED,
                message,
                "use fewer runbooks",
            ));
        }
        let offset = (self.files.len() as u32) << LINE_BITS;
        let parsed = yaml::parse(&name.path, text);
        self.files.push(name);
        let mut root = parsed.map_err(|diagnostics| {
            let errors = diagnostics.into_iter().flat_map(|found| {
                let at = SourcePosition { line: found.line + offset, column: found.column };
                error(at, found.code, found.message, found.remedy)
            });
            errors.collect::<Vec<_>>()
        })?;
        shift_lines(&mut root, offset);
        Ok(root)
    }

    fn resolve(&self, at: SourcePosition) -> (&SourceFileName, u32) {
        (&self.files[(at.line >> LINE_BITS) as usize], at.line & ((1 << LINE_BITS) - 1))
    }

    /// Formats a position as `postgresql@3/failover.yaml:31`.
    pub fn label(&self, at: SourcePosition) -> String {
        let (file, line) = self.resolve(at);
        format!("{}:{line}", file.label)
    }

    /// Formats position `at` as "line N", for use in a message that is reported at position `subject`. Adds the file
    /// name unless both positions are in the same user file.
    pub fn describe_line(&self, at: SourcePosition, subject: SourcePosition) -> String {
        let (file, line) = self.resolve(at);
        let is_same_file = at.line >> LINE_BITS == subject.line >> LINE_BITS && !file.is_built_in;
        if is_same_file { format!("line {line}") } else { format!("line {line} of {}", file.label) }
    }

    pub fn is_built_in(&self, at: SourcePosition) -> bool {
        self.resolve(at).0.is_built_in
    }

    pub fn user_paths(&self) -> impl Iterator<Item = &str> {
        self.files.iter().filter(|file| !file.is_built_in).map(|file| file.path.as_str())
    }

    /// Converts an error into a diagnostic. Users cannot edit a built-in product, so an error inside one is reported in
    /// the group file: at `cause` if that is known, and otherwise where the product is used.
    pub fn diagnostic(&self, error: ExpansionError, cause: Option<SourcePosition>) -> ConfigDiagnostic {
        let ExpansionError { mut at, code, mut message, remedy } = error;
        let (file, _) = self.resolve(at);
        let product_use = self.product_uses.iter().find(|(prefix, _)| file.path.starts_with(prefix));
        if let Some((_, used_at)) = product_use.filter(|_| file.is_built_in) {
            message = format!("{message} (in {})", self.label(at));
            at = cause.unwrap_or(*used_at);
        }
        let (file, line) = self.resolve(at);
        ConfigDiagnostic { file: file.path.clone(), line, column: at.column, code, message, remedy }
    }

    pub fn diagnostics(&self, errors: Vec<ExpansionError>) -> Vec<ConfigDiagnostic> {
        sort_and_limit(errors.into_iter().map(|error| self.diagnostic(error, None)).collect())
    }
}

fn shift_lines(node: &mut YamlNode, offset: u32) {
    node.at.line += offset;
    match &mut node.content {
        YamlContent::Scalar(_) => {}
        YamlContent::List(items) => items.iter_mut().for_each(|item| shift_lines(item, offset)),
        YamlContent::Map(entries) => {
            for entry in entries {
                entry.at.line += offset;
                shift_lines(&mut entry.node, offset);
            }
        }
    }
}
