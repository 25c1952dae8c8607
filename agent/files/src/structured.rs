//! `file.edit`: changes values in a JSON, YAML, XML or INI file, and leaves all other bytes as they are.
//!
//! Each format parses the text into the same kind of tree, and says which bytes an edit replaces. The editor applies
//! the edit to both the text and the tree, parses the new text, and accepts it only if the two trees are equal.

use async_trait::async_trait;
use baton_agent_host::{action::ActionContext, secrets::Secret};
use baton_model::{
    action::file::edit::{EditedFileFormat, FileEditParams, FileEditTargets},
    outcome::Fault,
};

use super::{
    DesiredFileState, FileEdit, FileEditInputs, FileOperationWorker, FileSnapshot,
    edits::{desired_file, invalid_params_error},
    encoding::{DecodedFile, lookup_encoding},
};

mod brackets;
mod editor;
mod error;
mod ini;
mod json;
mod layout;
mod preview;
mod tree;
mod xml;
mod xml_encoding;
mod yaml;

use editor::{DocumentEditor, NewValue};
use error::DocumentError;
use preview::MaskedDocument;

/// Maximum size of the file. Its tree needs many times as much memory, and it is parsed again after each change.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// The `file.edit` edit: its parameters and its parsed key paths.
#[derive(Clone)]
pub struct StructuredFileEdit {
    parameters: FileEditParams,
    targets: FileEditTargets,
}

impl StructuredFileEdit {
    pub fn new(parameters: &FileEditParams) -> Result<Self, Fault> {
        let targets = parameters.parse_targets().map_err(|(message, remedy)| {
            invalid_params_error(format!("{message}."), &format!("Correct the step: {remedy}."))
        })?;
        if let Some(name) = &parameters.encoding {
            lookup_encoding(&parameters.path, name)?;
        }
        Ok(Self { parameters: parameters.clone(), targets })
    }

    /// Computes the new content of the file. `texts` are the values of `set`, with secrets substituted.
    pub fn apply(&self, bytes: &[u8], texts: &[Secret]) -> Result<DesiredFileState, Fault> {
        let (file, FileEditTargets { format, set, unset }) = (&self.parameters.path, &self.targets);
        let values = self.parameters.set.values();
        let assignments = set
            .iter()
            .zip(values.clone().zip(texts))
            .map(|(key, (value, text))| (key, NewValue { text: text.expose(), is_string: value.text().is_some() }));
        let secret_keys: Vec<_> = set.iter().zip(values).filter(|(_, v)| v.has_secret()).map(|(key, _)| key).collect();
        let fault_at = |key| move |error: DocumentError| error.to_fault(file, *format, key);

        let decoded = self.decode(bytes, texts)?;
        let mut editor = DocumentEditor::parse(*format, decoded.text().to_owned()).map_err(fault_at(None))?;
        let before = MaskedDocument::of(&editor, set, &secret_keys);
        let hidden = MaskedDocument::redactions(&editor, &secret_keys);
        let (mut changes, mut notes) = (Vec::new(), Vec::new());
        for key in unset {
            match editor.unset(key).map_err(fault_at(Some(key)))? {
                true => changes.push(format!("removed {key}")),
                false => notes.push(format!("{key} is not in the file")),
            }
        }
        for (key, value) in assignments.clone() {
            if editor.set(key, value, self.parameters.create).map_err(fault_at(Some(key)))? {
                changes.push(format!("set {key}"));
            }
        }
        // The agent repeats the step after a crash, so a second run must find nothing to change.
        for (key, value) in assignments {
            editor.verify_set(key, value).map_err(fault_at(Some(key)))?;
        }
        for key in unset {
            editor.verify_unset(key).map_err(fault_at(Some(key)))?;
        }
        let after = MaskedDocument::of(&editor, set, &secret_keys);
        let summary = [changes.as_slice(), notes.as_slice()].concat().join(", ");
        Ok(DesiredFileState {
            hidden,
            diff_texts: Some((before.render(&before), after.render(&before))),
            unchanged_reason: (!notes.is_empty()).then(|| notes.join(", ")),
            ..desired_file(decoded.encode_file(file, editor.text())?, summary)
        })
    }

    fn decode<'a>(&self, bytes: &'a [u8], texts: &[Secret]) -> Result<DecodedFile<'a>, Fault> {
        let FileEditParams { path, set, unset, encoding, .. } = &self.parameters;
        if bytes.len() > DOCUMENT_BYTES_MAX {
            let size = bytes.len();
            let message =
                format!("{path} is too large for file.edit: {size} bytes exceeds the limit of {DOCUMENT_BYTES_MAX}.");
            return Err(Fault::new(btn::FILE_TOO_LARGE, message, "Use file.line or file.replace."));
        }
        let encoding = match (encoding, self.targets.format) {
            (None, EditedFileFormat::Xml) => xml_encoding::detect(path, bytes)?,
            _ => encoding.clone(),
        };
        let keys: Vec<&str> = set.keys().chain(unset).map(String::as_str).collect();
        let read = |with_secrets: bool| {
            let values = set.values().zip(texts).filter(|(value, _)| with_secrets || !value.has_secret());
            let values: Vec<&str> = values.map(|(_, text)| text.expose()).collect();
            DecodedFile::read(path, bytes, encoding.as_deref(), &keys, &values)
        };
        // The decoder's error quotes the offending character, which must not come from a secret.
        read(true).map_err(|fault| match read(false) {
            Err(fault) => fault,
            Ok(_) => {
                let message =
                    format!("{path} is not UTF-8 and its encoding is unknown, but a value is not plain ASCII.");
                Fault { message, ..fault }
            }
        })
    }
}

#[async_trait]
impl FileEdit for StructuredFileEdit {
    fn path(&self) -> &str {
        &self.parameters.path
    }

    async fn resolve_inputs(&self, context: &ActionContext) -> Result<FileEditInputs, Fault> {
        let mut texts = Vec::with_capacity(self.parameters.set.len());
        for value in self.parameters.set.values() {
            texts.push(context.resolve(&value.to_text()).await?);
        }
        Ok(FileEditInputs { texts, owner: None })
    }

    fn desired_content(
        &self,
        original: &FileSnapshot,
        inputs: &FileEditInputs,
        _: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        self.apply(original.required(&self.parameters.path)?, &inputs.texts)
    }
}

#[cfg(test)]
mod tests;
