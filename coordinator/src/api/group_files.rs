//! Returns the stored files of a group, for `baton files` and for the diff of `baton apply --dry-run`.

use baton_engine::command::DefinitionSource;
use baton_model::ids::GroupName;
use baton_status::view::{GroupFilesView, StoredFileView};
use bytes::Bytes;
use tonic::Status;

use super::{operator::OperatorApi, views::document};
use crate::blocking;

impl OperatorApi {
    pub(super) async fn group_files(&self, name: &GroupName) -> Result<Bytes, Status> {
        let (revision, definition) = self.with_group(name, |group| Ok((group.revision, group.definition.clone())))?;
        let file = |source: &DefinitionSource| StoredFileView { path: source.path.clone(), text: source.text.clone() };
        blocking::run_queued(|| {
            let runbooks = definition.runbooks.iter().map(|(name, source)| (name.clone(), file(source))).collect();
            document(&GroupFilesView { group: name.clone(), revision, group_file: file(&definition.source), runbooks })
        })
        .await
    }
}
