//! The directory and the sandbox of a rehearsal. Dropping them kills their processes and deletes the copy.

use std::{
    io,
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallHandle},
        ownership,
        sandbox::{Sandbox, SandboxInit, TEMPORARY_DIRECTORY},
        scratch::ScratchDirectory,
    },
};
use baton_model::outcome::Fault;
use tokio::{runtime, sync::oneshot, task};

use super::{failed, source::RehearsalSource};

pub(super) struct RehearsalWorkspace {
    /// Belongs to root. The server's user owns `data` and `tablespaces` in it.
    pub root: PathBuf,
    pub data: PathBuf,
    pub tablespaces: PathBuf,
    pub owner: (u32, u32),
    /// Has the host's network.
    pub sandbox: Sandbox,
    cleanup: WorkspaceCleanup,
}

struct WorkspaceCleanup {
    directory: Option<ScratchDirectory>,
    init: Option<SandboxInit>,
    runtime: runtime::Handle,
}

impl WorkspaceCleanup {
    /// Works in the background, and continues if the receiver is dropped.
    fn start(&mut self) -> oneshot::Receiver<io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        let Some(directory) = self.directory.take() else { return receiver };
        let init = self.init.take();
        self.runtime.spawn_blocking(move || {
            let removed = init.map_or(Ok(()), SandboxInit::kill).and_then(|()| directory.remove());
            if let Err(Err(error)) = sender.send(removed) {
                tracing::warn!(%error, "the copy of a cancelled rehearsal remains");
            }
        });
        receiver
    }
}

impl Drop for WorkspaceCleanup {
    fn drop(&mut self) {
        self.start();
    }
}

fn group_directory(context: &ActionContext) -> Result<PathBuf, Fault> {
    context.group_directory().map(Path::to_owned).ok_or_else(|| failed("a rehearsal can only run as a task"))
}

impl RehearsalWorkspace {
    pub async fn remove_leftovers(context: &ActionContext) -> Result<(), Fault> {
        let notes = group_directory(context)?;
        let remove = move || ScratchDirectory::list_leftovers(&notes).iter().try_for_each(ScratchDirectory::remove);
        task::spawn_blocking(remove).await.map_err(failed)?.map_err(failed)
    }

    pub async fn create(source: &RehearsalSource, context: &ActionContext) -> Result<Self, Fault> {
        let (parent, standby, notes) =
            (source.directory.clone(), source.server.data.clone(), group_directory(context)?);
        let runtime = runtime::Handle::current();
        let create = move |call: &BlockingCallHandle| {
            call.enter(&parent)?;
            let (owner, directory) = (ownership::of(&standby.metadata()?), ScratchDirectory::create(&parent, &notes)?);
            let root = directory.path.clone();
            let cleanup = WorkspaceCleanup { directory: Some(directory), init: None, runtime };
            let [data, tablespaces] = ["data", "tablespaces"].map(|name| root.join(name));
            [&data, &tablespaces].into_iter().try_for_each(|path| ownership::create_private_directory(path, owner))?;
            io::Result::Ok((root, data, tablespaces, owner, cleanup))
        };
        let created = blocking::run_blocking_io(context.lookup_timeout(), create).await;
        let (root, data, tablespaces, owner, mut cleanup) = created
            .map_err(|error| failed(format!("cannot create a directory in {}: {error}", source.directory.display())))?;
        let writable = root.clone();
        let created =
            blocking::run_on_new_thread(context.lookup_timeout(), move |call| Sandbox::create(&writable, call));
        let (sandbox, init) =
            created.await?.map_err(|error| failed(format!("cannot create the namespaces: {error}")))?;
        cleanup.init = Some(init);
        Ok(Self { root, data, tablespaces, owner, sandbox, cleanup })
    }

    /// Holds the socket of the copy's server, and the temporary files of all programs.
    pub fn temporary(&self) -> PathBuf {
        self.root.join(TEMPORARY_DIRECTORY)
    }

    pub async fn disconnect(&self, context: &ActionContext) -> Result<Sandbox, Fault> {
        let sandbox = self.sandbox.clone();
        let isolated = blocking::run_on_new_thread(context.lookup_timeout(), move |call| sandbox.disconnect(call));
        isolated.await?.map_err(|error| failed(format!("cannot disconnect the copy from the network: {error}")))
    }

    pub async fn discard(mut self) -> Result<(), Fault> {
        self.cleanup.start().await.map_err(failed)?.map_err(failed)
    }
}
