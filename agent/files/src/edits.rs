//! Computes the new file content for the `file.properties`, `file.template` and `file.copy` actions. This module never
//! writes to disk.

use async_trait::async_trait;
use baton_agent_host::{
    action::ActionContext,
    secrets::passwords,
    system::{blocking::hung_path_fault, users},
};
use baton_model::{
    action::file::{FileCopyParams, FilePropertiesParams, FileTemplateParams},
    outcome::Fault,
    text::TextWithSecrets,
};

use super::{
    DesiredFileState, FileEdit, FileEditInputs, FileOperationWorker, FileSnapshot, NewFileOptions,
    diff::DiffRedactions, encoding::is_utf16, properties::PropertiesDocument, replace_file::FileOwner,
};

pub fn desired_file(bytes: Vec<u8>, summary: impl Into<String>) -> DesiredFileState {
    DesiredFileState { bytes, summary: summary.into(), ..DesiredFileState::default() }
}

pub fn invalid_params_error(message: String, remedy: &str) -> Fault {
    Fault::new(btn::INVALID_EDIT, message, remedy)
}

/// Rejects property edits that contradict each other, because the result would be wrong in whichever order they were
/// applied.
pub fn check_properties(edits: &FilePropertiesParams) -> Result<(), Fault> {
    if edits.set.is_empty()
        && edits.unset.is_empty()
        && edits.remove_from_list.is_empty()
        && edits.add_to_list.is_empty()
    {
        let message = format!("file.properties for {} specifies no edit.", edits.path);
        return Err(invalid_params_error(message, "Specify set, unset, remove_from_list or add_to_list."));
    }
    if let Some(key) =
        edits.unset.iter().find(|key| edits.set.contains_key(*key) || edits.add_to_list.contains_key(*key))
    {
        let message = format!("file.properties for {} both sets and unsets the key {key:?}.", edits.path);
        return Err(invalid_params_error(message, "Remove one of the two edits."));
    }
    let both = edits.remove_from_list.iter().find_map(|(key, removed)| {
        let added =
            edits.add_to_list.iter().filter(|(other, _)| key == "*" || *other == key).flat_map(|(_, items)| items);
        added.into_iter().find(|item| removed.contains(item))
    });
    if let Some(item) = both {
        let message = format!("file.properties for {} both adds and removes the list item {item:?}.", edits.path);
        return Err(invalid_params_error(message, "Remove one of the two edits."));
    }
    if edits.add_to_list.contains_key("*") {
        let message = format!("file.properties for {} uses the wildcard key * in add_to_list.", edits.path);
        return Err(invalid_params_error(message, "Specify a key. Only remove_from_list accepts *."));
    }
    Ok(())
}

#[async_trait]
impl FileEdit for FilePropertiesParams {
    fn path(&self) -> &str {
        &self.path
    }

    async fn resolve_inputs(&self, context: &ActionContext) -> Result<FileEditInputs, Fault> {
        let mut texts = Vec::with_capacity(self.set.len());
        for text in self.set.values() {
            texts.push(context.resolve(text).await?);
        }
        Ok(FileEditInputs { texts, owner: None })
    }

    fn desired_content(
        &self,
        original: &FileSnapshot,
        inputs: &FileEditInputs,
        worker: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        let bytes = original.required(&self.path)?;
        if is_utf16(bytes) {
            let message =
                format!("{} is encoded as UTF-16, which Java does not support for properties files.", self.path);
            return Err(Fault::new(
                btn::FILE_ENCODING,
                message,
                "Save it as ASCII, with \\uXXXX escapes for other characters.",
            ));
        }
        let mut document = PropertiesDocument::parse(bytes);
        let mut hidden = DiffRedactions::default();
        let mut changes = Vec::new();
        for ((key, text), value) in self.set.iter().zip(&inputs.texts) {
            let holds_secret = text.plain().is_none();
            // When a secret replaces a property's value, the old value is treated as a secret too. Both values may be
            // escaped in the file, so redact their escaped and unescaped forms.
            if holds_secret {
                hidden.values.extend(document.value_representations(key));
            }
            if document.set(key, value.expose()) {
                changes.push(format!("set {key}"));
            }
            if holds_secret {
                hidden.values.extend(document.value_representations(key));
            }
        }
        for key in self.unset.iter().filter(|key| document.unset(key)) {
            changes.push(format!("removed {key}"));
        }
        let mut missing = Vec::new();
        for (key, item) in
            self.remove_from_list.iter().flat_map(|(key, items)| items.iter().map(move |item| (key, item)))
        {
            match document.remove_from_list(key, item) {
                true => changes.push(format!("removed {item} from {}", if key == "*" { "every list" } else { key })),
                false => missing.push((key, item)),
            }
        }
        // It is not an error if a list item to remove is absent. Collect similar items as hints, because the operator
        // may have meant one of them.
        let mut hints = Vec::new();
        for (key, item) in missing {
            let is_secret = |similar: &String| hidden.values.iter().any(|old| !old.is_empty() && similar.contains(old));
            let similar: Vec<String> =
                document.similar_items(key, item).into_iter().filter(|similar| !is_secret(similar)).collect();
            if !similar.is_empty() {
                let similar = passwords::mask_file_content(&worker.redactor.redact(&similar.join(", ")));
                hints.push(format!("{item} is not in the list, but similar items are: {similar}"));
            }
        }
        for (key, items) in &self.add_to_list {
            for item in items.iter().filter(|item| document.add_to_list(key, item)) {
                changes.push(format!("added {item} to {key}"));
            }
        }
        let in_place = (!hints.is_empty()).then(|| hints.join("; "));
        changes.extend(hints);
        Ok(DesiredFileState {
            hidden,
            unchanged_reason: in_place,
            ..desired_file(document.to_bytes(), changes.join(", "))
        })
    }
}

pub fn parse_mode(template: &FileTemplateParams) -> Result<Option<u32>, Fault> {
    let parse = |text: &String| {
        u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777).ok_or_else(|| {
            let message = format!("file.template for {}: {text:?} is not a valid file mode.", template.path);
            invalid_params_error(message, "Use octal digits, such as 0640.")
        })
    };
    template.mode.as_ref().map(parse).transpose()
}

#[async_trait]
impl FileEdit for FileTemplateParams {
    fn path(&self) -> &str {
        &self.path
    }

    async fn resolve_inputs(&self, context: &ActionContext) -> Result<FileEditInputs, Fault> {
        let owner = match &self.owner {
            Some(name) => Some(lookup_owner(name, context).await?),
            None => None,
        };
        Ok(FileEditInputs { texts: vec![context.resolve(&self.content).await?], owner })
    }

    fn desired_content(
        &self,
        _: &FileSnapshot,
        inputs: &FileEditInputs,
        _: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        let holds_secret = matches!(self.content, TextWithSecrets::Pieces { .. });
        let hidden = DiffRedactions { whole_file: holds_secret, ..DiffRedactions::default() };
        let new = NewFileOptions { mode: parse_mode(self)?, owner: inputs.owner, holds_secret };
        let bytes = inputs.texts.first().map(|text| text.expose().as_bytes().to_vec()).unwrap_or_default();
        Ok(DesiredFileState { new_file: new, hidden, ..desired_file(bytes, "written") })
    }
}

/// Looks up a local user and that user's primary group.
async fn lookup_owner(name: &str, context: &ActionContext) -> Result<FileOwner, Fault> {
    match users::find(name, context.lookup_timeout()).await {
        Ok(Some(user)) => Ok(FileOwner::Exactly(user.uid, user.gid)),
        Ok(None) => {
            let message = format!("user {name:?} does not exist on this host.");
            Err(Fault::new(btn::NO_SUCH_USER, message, "Correct the step's \"owner\" parameter, or create the user."))
        }
        Err(error) => {
            let message = format!("cannot look up user {name:?}: {error}.");
            let timeout_error = hung_path_fault(&error, &message);
            Err(timeout_error.unwrap_or_else(|| {
                Fault::new(btn::NO_SUCH_USER, message, "Check the host's name service, then retry.")
            }))
        }
    }
}

#[async_trait]
impl FileEdit for FileCopyParams {
    fn path(&self) -> &str {
        &self.to
    }

    fn desired_content(
        &self,
        _: &FileSnapshot,
        _: &FileEditInputs,
        worker: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        let source = worker.read(&worker.allowed_path(&self.from)?)?;
        let bytes = source.required(&self.from)?.to_vec();
        let owner = Some(FileOwner::IfAllowed(source.uid, source.gid));
        let new = NewFileOptions { mode: Some(source.mode), owner, holds_secret: false };
        Ok(DesiredFileState { new_file: new, ..desired_file(bytes, format!("copied from {}", self.from)) })
    }
}
