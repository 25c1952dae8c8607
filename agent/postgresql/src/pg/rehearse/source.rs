//! Reads what a rehearsal needs to know about the standby, and checks that its host has room for a copy.

use std::{
    collections::BTreeMap,
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallHandle},
        files::directory_size,
        ownership,
        resources::DiskSpace,
        sandbox,
    },
};
use baton_model::{action::pg::PgRehearseParams, outcome::Fault, size::ByteSize};

use super::data_age::PrimaryPosition;
use crate::{
    pg::server::{find_and_inspect, open_session, program::run_pg_program},
    postgres::PgSocketLogin,
    postmaster::LocalPgServer,
};

/// The settings whose values are paths, which may be relative to the data directory.
pub(super) const FILE_SETTINGS: [&str; 7] =
    ["hba_file", "ident_file", "ssl_cert_file", "ssl_key_file", "ssl_ca_file", "ssl_crl_file", "ssl_dh_params_file"];

pub(super) struct RehearsalSource {
    pub server: LocalPgServer,
    pub login: PgSocketLogin,
    pub primary: PrimaryPosition,
    pub settings: BTreeMap<String, String>,
    pub size: ByteSize,
    /// The real path of the directory in which the copy is made.
    pub directory: PathBuf,
}

fn refused(message: impl Display, remedy: &str) -> Fault {
    Fault::new(btn::REHEARSAL_REFUSED, format!("cannot rehearse: {message}"), remedy)
}

impl RehearsalSource {
    pub async fn read(params: &PgRehearseParams, context: &ActionContext) -> Result<Self, Fault> {
        let (server, status) = find_and_inspect(&params.server, context).await?;
        let Some(login) = server.socket_login(&status).filter(|_| status.is_running_standby()) else {
            let message = format!("{} is not a running standby with a Unix socket: {}", server.name, status.describe());
            return Err(refused(message, "Start or rejoin the standby first."));
        };
        let available = blocking::run_on_new_thread(context.lookup_timeout(), |_| sandbox::check_available()).await?;
        available.map_err(|error| refused(format!("cannot create namespaces: {error}"), "Run the agent as root."))?;

        let directory = context.allowed_path(&params.directory).await?;
        let volumes = [vec![server.data.clone(), server.data.join("pg_wal")], server.tablespaces()].concat();
        let inspect = {
            let directory = directory.clone();
            move |call: &BlockingCallHandle| inspect_volumes(&directory, &volumes, call)
        };
        let (size, shared) = blocking::run_blocking_call(context.time_left(), inspect).await?.map_err(|error| {
            let remedy = format!("Create the directory, so that {} can enter it.", server.owner);
            refused(format!("{}: {error}", params.directory), &remedy)
        })?;
        if let Some(shared) = shared.filter(|_| !params.share_volume) {
            let message = format!("{} is on the same volume as {}", params.directory, shared.display());
            return Err(refused(message, "Use another volume, or set share_volume: true."));
        }
        let session = open_session(&server, &status, context).await?;
        let names = [&FILE_SETTINGS[..], &["config_file", "port", "restore_command"]].concat();
        let rows = session.rows("SELECT name, setting FROM pg_settings WHERE name = ANY($1)", &[&names]).await?;
        let settings = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        let primary = PrimaryPosition::read(&server, &params.primary, context).await?;
        let source = Self { server, login, primary, settings, size, directory };
        if params.restore.is_empty() {
            source.check_replication_login(context).await?;
        }
        Ok(source)
    }

    /// The options with which a client reaches the standby.
    pub fn connection_arguments(&self) -> [String; 3] {
        let host = self.login.socket.parent().unwrap_or(Path::new("/")).display();
        [format!("--host={host}"), format!("--port={}", self.setting("port")), "--no-password".to_owned()]
    }

    async fn check_replication_login(&self, context: &ActionContext) -> Result<(), Fault> {
        let query = ["psql", "-X", "--dbname=replication=true", "--command=IDENTIFY_SYSTEM"].map(str::to_owned);
        let arguments = query.into_iter().chain(self.connection_arguments()).collect();
        run_pg_program(&self.server, arguments, Vec::new(), context).await.map(drop).map_err(|fault| {
            let remedy = format!("Add \"local replication {} peer\" to pg_hba.conf, and reload.", self.server.owner);
            refused(format!("the standby allows no base backup: {}", fault.message), &remedy)
        })
    }

    pub fn setting(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    pub async fn check_room_for_copy(&self, params: &PgRehearseParams, context: &ActionContext) -> Result<(), Fault> {
        self.check_space(params, self.size.0, context).await
    }

    /// Checks that `min_free` would remain after writing this many bytes.
    pub async fn check_space(
        &self,
        params: &PgRehearseParams,
        bytes: u64,
        context: &ActionContext,
    ) -> Result<(), Fault> {
        let directory = self.directory.clone();
        let space = blocking::run_blocking_io(context.lookup_timeout(), move |call| DiskSpace::of(&directory, call));
        let space = space.await.map_err(|error| refused(format!("{}: {error}", params.directory), ""))?;
        if space.free_bytes >= params.min_free.0.saturating_add(bytes) {
            return Ok(());
        }
        let [free, needed] = [space.free_bytes, bytes].map(|bytes| ByteSize(bytes).format_rounded());
        let copy = if bytes == 0 { String::new() } else { format!("the copy needs {needed} and ") };
        let message = format!("{} has {free} free, but {copy}min_free is {}", params.directory, params.min_free);
        Err(refused(message, "Free some space, or use a larger volume."))
    }
}

/// Returns the size of the server's tables, and the first of its `volumes` that `directory` is on. Those are the data
/// directory, the WAL and the tablespaces.
fn inspect_volumes(
    directory: &Path,
    volumes: &[PathBuf],
    call: &BlockingCallHandle,
) -> io::Result<(ByteSize, Option<PathBuf>)> {
    call.enter(directory)?;
    let device = ownership::device(&directory.read_dir().and(directory.metadata())?);
    let is_inside = |volume: &&PathBuf| volume.canonicalize().is_ok_and(|volume| directory.starts_with(volume));
    if let Some(volume) = volumes.iter().find(is_inside) {
        return Err(io::Error::other(format!("it must not be inside {}", volume.display())));
    }
    let is_shared = |volume: &&PathBuf| volume.metadata().is_ok_and(|found| ownership::device(&found) == device);
    let tables = volumes.iter().take(1).map(|data| data.join("base")).chain(volumes.iter().skip(2).cloned());
    Ok((ByteSize(tables.map(|tables| directory_size(&tables)).sum()), volumes.iter().find(is_shared).cloned()))
}
