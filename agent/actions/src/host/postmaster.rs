//! A PostgreSQL server of this host, seen through its files and processes: whether it takes writes, and how it is told
//! to change that.
//!
//! `postgres.rs` asks servers over a connection. Files and processes still answer when all connections are taken, the
//! server hangs or nobody can log in, so a failed login never counts as a stopped server. A server counts as down only
//! when none of its processes lives: a backend that outlives its postmaster can still acknowledge a commit.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_model::{action::pg::Place, outcome::Fault};

use super::{
    blocking::{self, Call},
    ownership,
    postgres::Door,
    processes::{self, Held, Seen, Signal},
    users,
};

mod control;
mod history;
mod lsn;
mod settings;

pub use control::{Control, State};
pub use history::{is_segment, left_at};
pub use lsn::Lsn;
pub use settings::Setting;

/// Where Debian's tools keep the configuration of `15/main`.
const DEBIANS: &str = "/etc/postgresql";
/// The names of the server's program: that of PostgreSQL, its older name, and those of EDB Postgres Advanced Server.
pub const SERVERS: [&str; 4] = ["postgres", "postmaster", "edb-postgres", "edb-postmaster"];
/// Where packages install the programs of one version.
const PROGRAMS: [&str; 3] = ["/usr/lib/postgresql/{}/bin", "/usr/pgsql-{}/bin", "/usr/edb/as{}/bin"];
/// Where programs are if only one version is installed.
const ANY_PROGRAMS: [&str; 2] = ["/usr/local/pgsql/bin", "/usr/bin"];
/// A server that starts with this file in its directory starts as a standby.
pub const SIGNAL_FILE: &str = "standby.signal";
/// Names the postmaster that was told to take writes. The server deletes its own file as soon as it has read it, and
/// may then replay its log for minutes.
const PROMOTED: &str = "baton.promoted";
/// The oldest version that can change its upstream without a restart.
const OLDEST: u32 = 13;
/// Files of this host that may be in the data directory: configuration, and the certificate with its key, by their
/// default names. A copy of another server would overwrite them.
const OWN_FILES: [&str; 7] = [
    "postgresql.conf",
    "postgresql.auto.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    "postgresql.base.conf",
    "server.crt",
    "server.key",
];

/// A server installed on this host, running or not.
#[derive(Debug, Clone)]
pub struct Server {
    /// `15/main`, or the data directory.
    pub name: String,
    pub data: PathBuf,
    /// The service that starts it.
    pub service: String,
    pub version: u32,
    /// The user that it runs as, who is also its superuser by default.
    pub owner: String,
    uid: u32,
    gid: u32,
}

/// What a server does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// No process of it lives.
    Down,
    /// It only answers queries, or soon will. Also a server that is being repaired in single-user mode, as by
    /// `pg_rewind`: no client can connect to it.
    Follows,
    /// It takes writes or soon will, or a process is left that may still write.
    Writes,
}

/// The state of a server at one moment, without a connection to it.
#[derive(Debug, Clone)]
pub struct Look {
    pub control: Control,
    /// All its living processes.
    pub processes: Vec<Seen>,
    /// Whether the file is there that makes it start as a standby.
    pub is_marked: bool,
    /// The content of [`PROMOTED`].
    promoted: Option<String>,
    lock: Lock,
}

/// `postmaster.pid`: the postmaster's pid, where it listens, and how far its start is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Lock {
    pid: Option<i32>,
    port: Option<u16>,
    socket: Option<PathBuf>,
    status: String,
}

impl Lock {
    fn parse(text: &str) -> Self {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let line = |number: usize| lines.get(number).copied().unwrap_or_default();
        let socket = Some(line(4)).filter(|folder| folder.starts_with('/')).map(PathBuf::from);
        Self { pid: line(0).parse().ok(), port: line(3).parse().ok(), socket, status: line(7).to_owned() }
    }
}

impl Look {
    pub fn mode(&self) -> Mode {
        if self.processes.is_empty() {
            return Mode::Down;
        }
        if self.is_repaired() {
            return Mode::Follows;
        }
        let begins = self.is_starting();
        match self.control.state {
            _ if self.is_promoted() => Mode::Writes,
            State::InRecovery if self.postmaster().is_some() => Mode::Follows,
            // A standby on its way down.
            State::StoppedInRecovery if !begins => Mode::Follows,
            // The control file still shows the state before this start; the server has not read the standby mark yet.
            _ if begins && self.is_marked => Mode::Follows,
            _ => Mode::Writes,
        }
    }

    /// A single-user server runs as one process without a postmaster, and writes its pid as a negative number.
    fn is_repaired(&self) -> bool {
        let own = self.lock.pid.filter(|pid| *pid < 0).and_then(i32::checked_neg);
        own.is_some_and(|own| self.processes.iter().all(|seen| seen.pid == own))
    }

    /// A postmaster writes its pid first, and its status once it has its memory and its sockets.
    pub fn is_starting(&self) -> bool {
        self.postmaster().is_some() && matches!(self.lock.status.as_str(), "" | "starting")
    }

    /// Whether it was told to take writes. Only its end can prevent that now.
    pub fn is_promoted(&self) -> bool {
        self.postmaster().is_some_and(|seen| self.promoted.as_deref() == Some(identity(seen).as_str()))
    }

    /// Whether it takes writes already.
    pub fn takes_writes(&self) -> bool {
        self.is_open() && self.control.state == State::InProduction
    }

    /// Whether it accepts connections.
    pub fn is_open(&self) -> bool {
        self.lock.status == "ready" && self.postmaster().is_some()
    }

    /// The state in one word. Of those that do not run, `stopped` took writes and was shut down cleanly, `ended` was a
    /// standby, and `dead` was not shut down cleanly.
    pub fn role(&self) -> &'static str {
        match (self.mode(), self.control.state) {
            (Mode::Writes, _) => "primary",
            (Mode::Follows, _) => "standby",
            (Mode::Down, State::Stopped) => "stopped",
            (Mode::Down, _) if self.was_standby() => "ended",
            (Mode::Down, _) => "dead",
        }
    }

    /// Whether it took writes, was not shut down cleanly, and no process of it is left.
    pub fn has_died(&self) -> bool {
        self.role() == "dead"
    }

    /// Whether it was a standby when it last ran. It may then lack transactions that others have.
    pub fn was_standby(&self) -> bool {
        matches!(self.control.state, State::StoppedInRecovery | State::InRecovery)
    }

    /// The position behind the last record of its log. It is known only of a server that took writes and was shut down
    /// cleanly: a standby's last checkpoint is one that its primary made long before, and after a crash nothing is
    /// certain.
    pub fn end(&self) -> Option<Lsn> {
        let is_known = self.mode() == Mode::Down && self.control.state == State::Stopped;
        is_known.then(|| Lsn(self.control.checkpoint.0 + 1))
    }

    /// The parent of all its other processes.
    pub fn postmaster(&self) -> Option<&Seen> {
        let pid = self.lock.pid?;
        self.processes.iter().find(|seen| seen.pid == pid)
    }

    /// Whether its dead postmaster is still a zombie. Below the first process of some containers this lasts for
    /// seconds, and the server refuses to start until then.
    pub fn is_unasked(&self) -> bool {
        self.lock.pid.is_some_and(processes::is_unasked)
    }

    /// The state in one line, for a person.
    pub fn told(&self) -> String {
        let state = match self.control.state {
            State::New => "has never run",
            State::Stopped => "was stopped in order",
            State::StoppedInRecovery => "was stopped in order as a standby",
            State::Stopping => "is, or was, stopping",
            State::InCrashRecovery => "replays its log after a crash",
            State::InRecovery => "is in recovery",
            State::InProduction => "is in production",
        };
        let mode = match (self.mode(), self.processes.len()) {
            (Mode::Down, _) => "no process of it lives".to_owned(),
            _ if self.is_repaired() => "somebody works on it in single-user mode".to_owned(),
            _ if self.is_promoted() && !self.takes_writes() => "it was told to take writes, and will".to_owned(),
            (_, number) if self.postmaster().is_none() => format!("{number} processes of it live without a postmaster"),
            (Mode::Follows, _) => "it only answers".to_owned(),
            (Mode::Writes, _) => "it takes writes".to_owned(),
        };
        format!("{mode}; pg_control: it {state}, timeline {}", self.control.timeline)
    }
}

impl Server {
    /// Finds the server by its files.
    pub async fn find(place: &Place, patience: Duration) -> Result<Self, Fault> {
        let wanted = place.clone();
        let found = blocking::ask(patience, move |call: &Call| find(&wanted, call)).await?;
        let server = found.map_err(|why| {
            let message = format!("there is no PostgreSQL server {} here: {why}", place.name());
            Fault::new("BTN-0830", message, "Correct server: 15/main as pg_lsclusters shows it, or { data, service }.")
        })?;
        if server.version < OLDEST {
            let Self { name, version, .. } = &server;
            let message = format!("{name} is of version {version}, and pg.* needs PostgreSQL {OLDEST} or later");
            let remedy = "Upgrade it with pg_upgrade. Until then a runbook of your own commands can move it: exec.run.";
            return Err(Fault::new("BTN-0830", message, remedy));
        }
        Ok(server)
    }

    /// Reads its files and its processes.
    pub async fn look(&self, patience: Duration) -> Result<Look, Fault> {
        let own = ownership::own();
        if own != 0 && own != self.uid {
            let message = format!("this agent may not see what runs of {}, which belongs to {}", self.name, self.owner);
            return Err(Fault::new("BTN-0831", message, "Run the agent as root, or as that user."));
        }
        let look = self.glance(patience).await?;
        // A standby that was started between the reading of its files and that of its processes seems to have no
        // postmaster, and would be killed for it.
        let may_be_new = look.is_marked && look.mode() == Mode::Writes && look.postmaster().is_none();
        if may_be_new { self.glance(patience).await } else { Ok(look) }
    }

    async fn glance(&self, patience: Duration) -> Result<Look, Fault> {
        let data = self.data.clone();
        let read = blocking::ask(patience, move |call: &Call| {
            call.enter(&data)?;
            let control = control_of(&data)?;
            let lock = fs::read_to_string(data.join("postmaster.pid")).map(|text| Lock::parse(&text));
            let promoted = fs::read_to_string(data.join(PROMOTED)).ok();
            Ok::<_, io::Error>((control, lock.unwrap_or_default(), data.join(SIGNAL_FILE).exists(), promoted))
        });
        let (control, lock, is_marked, promoted) = read.await?.map_err(|error| self.unread(&error))?;
        // The processes are read last: one that ends in between is then seen as living, never the other way round.
        let processes = processes::working_in(&self.data, &SERVERS).await?;
        Ok(Look { control, processes, is_marked, promoted, lock })
    }

    /// Reads `pg_control` alone, which shows when a promotion is complete. This is cheaper than a full look, for
    /// callers that poll.
    pub async fn control(&self, patience: Duration) -> Result<Control, Fault> {
        let data = self.data.clone();
        let read = blocking::ask(patience, move |call: &Call| call.enter(&data).and_then(|()| control_of(&data)));
        read.await?.map_err(|error| self.unread(&error))
    }

    fn unread(&self, error: &io::Error) -> Fault {
        let message = format!("the files of {} cannot be read: {error}", self.name);
        Fault::new("BTN-0831", message, format!("See {} on the host.", self.data.display()))
    }

    /// Decides whether it starts as a standby or as a primary next time. A standby forgets where an earlier recovery was
    /// to end.
    pub fn mark(&self, is_standby: bool) -> Result<(), Fault> {
        let path = self.data.join(SIGNAL_FILE);
        let done = match is_standby {
            true => self.put(&path, b"", 0o600).and_then(|()| self.forget_targets()),
            false => match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            },
        };
        done.map_err(|error| self.unread(&error))
    }

    /// Writes a file that belongs to the server's user.
    fn put(&self, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
        use baton_platform::atomic_file::{WriteOptions, write};
        let options = WriteOptions { mode: Some(mode), owner: Some((self.uid, self.gid)), ..WriteOptions::default() };
        write(path, bytes, &options).map_err(io::Error::other)
    }

    /// Promotes it as `pg_ctl promote` does, without a connection, and does not wait for the result. The files are not
    /// synced first, because clients are waiting. From now on the server counts as one that takes writes, so that the
    /// role does not leave it while it still may.
    pub fn promote(&self, look: &Look) -> Result<(), Fault> {
        let (mark, word) = (self.data.join(PROMOTED), self.data.join("promote"));
        let who = look.postmaster().map(identity).unwrap_or_default();
        let written = match look.is_promoted() {
            // On a full disk a second attempt would only empty the file.
            true => Ok(()),
            false => fs::write(&mark, who).and_then(|()| ownership::give(&mark, (self.uid, self.gid))),
        };
        written.and_then(|()| fs::File::create(word)).map_err(|error| self.unread(&error))?;
        self.signal(look, Signal::USR1)
    }

    /// Called when the server takes writes: from now on its own state says so.
    pub fn promotion_is_over(&self) {
        // If the file stays, it names this postmaster and so says nothing about a later one.
        let _ = fs::remove_file(self.data.join(PROMOTED));
    }

    /// The timeline that it is on. After a promotion `pg_control` shows the old one for a while, so its log files count
    /// too.
    pub fn timeline(&self, control: &Control) -> u32 {
        history::newest(&self.log_files()).unwrap_or(0).max(control.timeline)
    }

    /// The newest timeline for which it has a history file.
    pub fn newest_timeline(&self) -> u32 {
        history::told(&self.log_files()).max().unwrap_or(0)
    }

    /// The names of all files in the folder of its log.
    pub fn log_files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.data.join("pg_wal")).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// The path of a mark that exists while `pg_rewind` works, and stays if that breaks off. Such data is inconsistent,
    /// yet a server would start on it. The mark is beside the data directory, since `pg_rewind` deletes files that its
    /// source does not have.
    pub fn rewinding(&self) -> PathBuf {
        self.beside("rewinding")
    }

    /// The path `DATA.WORD`, beside the data directory.
    pub fn beside(&self, word: &str) -> PathBuf {
        PathBuf::from(format!("{}.{word}", self.data.display()))
    }

    /// The value of a setting in the file that the server itself writes, if it is there.
    pub fn written(&self, setting: &str) -> Option<String> {
        Self::written_in(&self.data, setting)
    }

    /// The same in a folder where [`Server::keep_own_files`] has put that file.
    pub fn written_in(folder: &Path, setting: &str) -> Option<String> {
        settings::value_of(&fs::read_to_string(folder.join(settings::FILE)).ok()?, setting)
    }

    /// The socket where it accepts its own user; `None` if it listens on none.
    pub fn door(&self, look: &Look) -> Option<Door> {
        let socket = look.lock.socket.as_ref()?.join(format!(".s.PGSQL.{}", look.lock.port?));
        Some(Door { socket, user: self.owner.clone(), uid: self.uid })
    }

    /// Sends a signal to its postmaster.
    pub fn signal(&self, look: &Look, signal: Signal) -> Result<(), Fault> {
        look.postmaster().map_or(Ok(()), |postmaster| self.send(postmaster, signal))
    }

    /// Sends a signal to one of its processes. A process that has ended is no error.
    pub fn send(&self, process: &Seen, signal: Signal) -> Result<(), Fault> {
        let sent = Held::hold(process).and_then(|held| held.map_or(Ok(()), |held| held.signal(signal)));
        sent.map_err(|error| {
            let message = format!("{process} of {} cannot be sent {signal:?}: {error}", self.name);
            Fault::new("BTN-0831", message, "Run the agent as root, or as the server's own user.")
        })
    }

    /// Its `postgresql.conf`, which Debian keeps apart from the data; `None` if it is in neither place.
    pub fn configuration(&self) -> Option<PathBuf> {
        // A server that Debian's tools do not manage has its data directory as its name, and `join` takes that alone.
        Some(Path::new(DEBIANS).join(&self.name).join("postgresql.conf")).filter(|file| file.is_file())
    }

    /// The path of a program that belongs to the server's version.
    pub fn program(&self, name: &str) -> Result<String, Fault> {
        let version = self.version.to_string();
        let places = PROGRAMS.iter().map(|place| place.replace("{}", &version));
        let mut paths = places.chain(ANY_PROGRAMS.map(str::to_owned)).map(|place| format!("{place}/{name}"));
        paths.find(|path| Path::new(path).is_file()).ok_or_else(|| {
            let message = format!("the program {name} of PostgreSQL {version} is not on this host");
            Fault::new("BTN-0830", message, "Install the package that has it: postgresql-client beside postgresql.")
        })
    }

    /// Restores the server's own files after a copy of another server. `from` is the directory as it was before. Links
    /// are not copied between servers, so one that is still there is the server's own.
    pub fn keep_own_files(&self, from: &Path, to: &Path) -> Result<(), Fault> {
        for name in OWN_FILES.into_iter().filter(|name| !to.join(name).is_symlink()) {
            let kept = match fs::read(from.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read.and_then(|bytes| self.put(&to.join(name), &bytes, 0o600)),
            };
            kept.map_err(|error| self.unread(&error))?;
        }
        Ok(())
    }
}

/// Identifies a process even if its pid is used again later.
fn identity(seen: &Seen) -> String {
    format!("{} {}", seen.pid, seen.started_ticks)
}

fn find(place: &Place, call: &Call) -> Result<Server, String> {
    let told = |what: &Path, error: io::Error| format!("{}: {error}", what.display());
    let (name, data) = match place {
        Place::Installation(own) => (own.data.clone(), PathBuf::from(&own.data)),
        Place::Cluster(name) => {
            let (version, cluster) = name.split_once('/').ok_or("it is not written as 15/main")?;
            if [version, cluster].iter().any(|part| part.is_empty() || part.starts_with('.') || part.contains('/')) {
                return Err("it is not written as 15/main".to_owned());
            }
            let file = Path::new(DEBIANS).join(name).join("postgresql.conf");
            call.enter(&file).map_err(|error| told(&file, error))?;
            let text = fs::read_to_string(&file).map_err(|error| told(&file, error))?;
            let data = settings::value_of(&text, "data_directory");
            let data = data.unwrap_or_else(|| format!("/var/lib/postgresql/{name}"));
            (name.clone(), PathBuf::from(data))
        }
    };
    if !data.is_absolute() {
        return Err(format!("{} is no absolute path", data.display()));
    }
    let file = data.join("PG_VERSION");
    call.enter(&file).map_err(|error| told(&file, error))?;
    let data = data.canonicalize().map_err(|error| told(&data, error))?;
    let text = fs::read_to_string(&file).map_err(|error| told(&file, error))?;
    let version = text.trim().split('.').next().and_then(|major| major.parse().ok());
    let version: u32 = version.ok_or_else(|| format!("{} says {text:?}", file.display()))?;
    let about = data.metadata().map_err(|error| told(&data, error))?;
    let (uid, gid) = ownership::of(&about);
    Ok(Server { name, data, service: place.service(), version, owner: users::shown(uid), uid, gid })
}

/// Reads `pg_control` until two readings are equal, because the server may be writing it.
fn control_of(data: &Path) -> io::Result<Control> {
    let path = data.join("global/pg_control");
    let mut before = fs::read(&path)?;
    loop {
        let bytes = fs::read(&path)?;
        if bytes == before {
            return Control::parse(&bytes).map_err(|why| io::Error::other(format!("{}: {why}", path.display())));
        }
        before = bytes;
    }
}

#[cfg(test)]
pub(crate) mod tests;
