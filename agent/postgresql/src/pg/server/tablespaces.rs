//! Finds tablespaces whose volume is not mounted, or is full.
//!
//! PostgreSQL starts without such a volume. WAL replay then recreates the files in the empty mount point, with holes for
//! all other pages. Mounting the volume afterwards hides what was replayed, so only a new copy repairs the server.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallHandle},
        files::{if_found, remove_if_found},
        resources::DiskSpace,
    },
};
use baton_model::outcome::Fault;

use super::{obstacles::FULL_DISK_FREE_SPACE, open_session, upstream::UpstreamClient};
use crate::postmaster::LocalPgServer;

struct Tablespace {
    oid: u32,
    /// The link in `pg_tblspc`.
    link: PathBuf,
    location: PathBuf,
    /// This file records that replay has recreated the files. The evidence is gone after the next start.
    marker: PathBuf,
}

/// Says how a tablespace lacks its files, with the remedy.
struct TablespaceLoss {
    oid: u32,
    is_recreated: bool,
    description: String,
}

/// The first loss of each kind, with the remedy.
#[derive(Default)]
pub struct LostTablespaces {
    pub permanent: Option<String>,
    /// One of `temp_tablespaces`, which replay has not needed. A reboot often empties such a volume, and the server has
    /// every commit without it.
    pub temporary: Option<String>,
}

impl Tablespace {
    fn list(server: &LocalPgServer) -> Vec<Self> {
        let links = fs::read_dir(server.data.join("pg_tblspc")).into_iter().flatten().flatten();
        let describe = |link: fs::DirEntry| {
            let oid: u32 = link.file_name().to_str()?.parse().ok()?;
            let marker = server.sibling_path(&format!("lost-tablespace-{oid}"));
            Some(Self { oid, location: fs::read_link(link.path()).ok()?, link: link.path(), marker })
        };
        links.filter_map(describe).collect()
    }

    /// `started` is the start of the server, if it is running.
    fn find_loss(&self, version: u32, started: Option<SystemTime>) -> io::Result<Option<TablespaceLoss>> {
        let location = self.location.display();
        let loss = |is_recreated, description| TablespaceLoss { oid: self.oid, is_recreated, description };
        let Some(directory) = find_version_directory(&self.link, version)? else {
            // `DROP TABLESPACE` removes the directory just before the link.
            let description = format!("its tablespace in {location} is missing. Mount the volume");
            return Ok(self.link.is_symlink().then(|| loss(false, description)));
        };

        // `CREATE TABLESPACE` and a new copy create the link too. An operator moves the files while the server is down.
        let linked = self.link.symlink_metadata()?.modified()?;
        let created = directory.metadata()?.created().ok();
        let is_new = started.zip(created).is_some_and(|(started, created)| linked < started && started <= created);
        let is_recreated = is_new && has_permanent_relation(&directory)?;
        let is_marked = modified(&self.marker).is_some_and(|marked| marked >= linked);
        if is_recreated && !is_marked {
            // Without the marker, the loss is still reported until the next start.
            let _ = fs::write(&self.marker, "")
                .inspect_err(|error| tracing::warn!(%error, "cannot record a lost tablespace"));
        }

        let description = format!(
            "it was started without its tablespace in {location}, and needs a new copy. Mount the volume first"
        );
        Ok((is_recreated || is_marked).then(|| loss(true, description)))
    }
}

/// The names of temporary files and tables start with a letter.
fn has_permanent_relation(version_directory: &Path) -> io::Result<bool> {
    let is_numbered =
        |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(|c: char| c.is_ascii_digit());
    let databases = fs::read_dir(version_directory)?.flatten().filter(is_numbered);
    let mut files = databases.flat_map(|database| fs::read_dir(database.path())).flatten().flatten();
    Ok(files.any(|file| is_numbered(&file)))
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|file| file.modified()).ok()
}

/// Servers of other major versions may use the same location.
fn find_version_directory(location: &Path, version: u32) -> io::Result<Option<PathBuf>> {
    let prefix = format!("PG_{version}_");
    let mut entries = if_found(fs::read_dir(location))?.into_iter().flatten().flatten();
    Ok(entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)).map(|entry| entry.path()))
}

/// A tablespace that the agent cannot read has no finding, because that may concern only the agent.
async fn check_tablespaces<T: Send + 'static>(
    server: &LocalPgServer,
    context: &ActionContext,
    check: impl Fn(&Tablespace, &BlockingCallHandle) -> io::Result<Option<T>> + Send + 'static,
) -> Vec<T> {
    let tablespaces = Tablespace::list(server);
    if tablespaces.is_empty() {
        return Vec::new();
    }

    let find = move |call: &BlockingCallHandle| {
        Vec::from_iter(tablespaces.iter().filter_map(|tablespace| {
            let found = call.enter(&tablespace.location).and_then(|()| check(tablespace, call));
            found.inspect_err(|error| tracing::debug!(%error, "cannot check a tablespace")).ok()?
        }))
    };
    let found = blocking::run_blocking_call(context.lookup_timeout(), find).await;
    found.inspect_err(|error| tracing::debug!(%error, "cannot check the tablespaces")).unwrap_or_default()
}

pub async fn find_lost_tablespaces(
    server: &LocalPgServer,
    is_running: bool,
    upstream: Option<&UpstreamClient<'_>>,
    context: &ActionContext,
) -> Result<LostTablespaces, Fault> {
    // The postmaster writes this file before it starts WAL replay.
    let started = modified(&server.data.join("postmaster.opts")).filter(|_| is_running);
    let version = server.version;
    let losses = check_tablespaces(server, context, move |tablespace, _| tablespace.find_loss(version, started)).await;

    let mut lost = LostTablespaces::default();
    for loss in losses {
        let is_temporary = !loss.is_recreated && is_temporary(loss.oid, server, upstream, context).await?;
        let first = if is_temporary { &mut lost.temporary } else { &mut lost.permanent };
        first.get_or_insert(loss.description);
    }
    Ok(lost)
}

/// The upstream has the same catalog, so it answers for a server that admits no session, as after a reboot.
async fn is_temporary(
    oid: u32,
    server: &LocalPgServer,
    upstream: Option<&UpstreamClient<'_>>,
    context: &ActionContext,
) -> Result<bool, Fault> {
    let query = format!(
        "SELECT EXISTS (SELECT FROM pg_tablespace WHERE oid = '{oid}'
         AND quote_ident(spcname) = ANY(regexp_split_to_array(trim(current_setting('temp_tablespaces')), ' *, *')))"
    );

    let status = server.inspect(context.lookup_timeout()).await?;
    if let Ok(session) = open_session(server, &status, context).await {
        return Ok(session.row(&query, &[]).await?.get(0));
    }

    let Some(upstream) = upstream else { return Ok(false) };
    // It may hold permanent tables too, which only a new copy brings back.
    let query = format!("{query} AND NOT EXISTS (SELECT FROM pg_tablespace_databases('{oid}'))");
    let response = upstream.query_boolean(&query).await;
    Ok(response.inspect_err(|fault| tracing::warn!(%fault, "cannot read temp_tablespaces")).unwrap_or_default())
}

pub async fn describe_full_tablespace(server: &LocalPgServer, context: &ActionContext) -> Option<String> {
    let check = |tablespace: &Tablespace, call: &BlockingCallHandle| {
        let is_full = DiskSpace::of(&tablespace.link.canonicalize()?, call)?.free_bytes < FULL_DISK_FREE_SPACE.0;
        Ok(is_full.then(|| format!("its tablespace in {} is full. Free some space", tablespace.location.display())))
    };
    check_tablespaces(server, context, check).await.into_iter().next()
}

/// Call this after a new copy. A restore program may have kept the links.
pub fn forget_lost_tablespaces(server: &LocalPgServer) -> Result<(), Fault> {
    let removed = Tablespace::list(server).iter().try_for_each(|tablespace| remove_if_found(&tablespace.marker));
    removed.map_err(|error| server.file_access_fault(&error))
}
