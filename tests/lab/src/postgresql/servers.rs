//! Real PostgreSQL servers. The first one is primary and the others stream from it. An init script starts each, as on a
//! real host.
//!
//! Tests of Baton's actions use these too. They know nothing about Baton. `fsync` is on if something is measured.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio_postgres::{Client, NoTls};

use crate::processes::{self, Process, kill_until_gone, registry, table};

/// How long a server may take for anything that it does by itself.
const PATIENCE: Duration = Duration::from_secs(60);

/// One server, whose files are all below one folder.
#[derive(Debug, Clone)]
pub struct Server {
    pub name: String,
    pub address: String,
    pub port: u16,
    pub home: PathBuf,
    /// The directory of PostgreSQL's programs.
    programs: PathBuf,
    scripts: PathBuf,
}

/// How the servers are set up.
#[derive(Debug, Clone)]
pub struct Setting {
    pub programs: PathBuf,
    /// The name, address and port of each server. The first one is the primary.
    pub places: Vec<(String, String, u16)>,
    /// Whether a commit reaches the disk.
    pub fsync: bool,
}

impl Server {
    pub fn data(&self) -> PathBuf {
        self.home.join("data")
    }

    /// The server as a runbook's step names it.
    pub fn place(&self) -> Value {
        json!({ "data": self.data(), "service": self.service() })
    }

    /// Its init script's name.
    pub fn service(&self) -> String {
        format!("postgresql-{}", self.name)
    }

    pub async fn client(&self) -> Result<Client> {
        let mut config = tokio_postgres::Config::new();
        config.host(&self.address).port(self.port).user("postgres").dbname("postgres");
        config.connect_timeout(Duration::from_secs(5)).application_name("lab");
        let (client, connection) = config.connect(NoTls).await.with_context(|| format!("log in at {}", self.name))?;
        // This task ends with the client, which gets the error.
        tokio::spawn(connection);
        Ok(client)
    }

    pub async fn run(&self, sql: &str) -> Result<()> {
        let client = self.client().await.with_context(|| self.last_words())?;
        client.batch_execute(sql).await.with_context(|| format!("{}: {sql}", self.name))
    }

    /// Whether the server accepts writes. Fails if it does not answer.
    pub async fn writes(&self) -> Result<bool> {
        let row = self.client().await?.query_one("SELECT NOT pg_is_in_recovery()", &[]).await?;
        Ok(row.get(0))
    }

    /// The last lines of its log.
    pub fn last_words(&self) -> String {
        let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(5).collect();
        format!("{} said last: {}", self.name, lines.into_iter().rev().collect::<Vec<_>>().join(" | "))
    }

    /// The process that was started with this data directory. None if the server does not run.
    pub fn postmaster(&self) -> Option<i32> {
        let data = self.data().display().to_string();
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        let is_match = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut words = line.split(|byte| *byte == 0);
            words.next().is_some_and(|program| program.ends_with(b"/postgres"))
                && words.any(|word| word == data.as_bytes())
        };
        // A child has the same command line for a moment after its fork.
        let parent = |pid: &i32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse::<i32>().ok())
        };
        pids.filter(is_match).find(|pid| parent(pid).is_some_and(|parent| !is_match(&parent)))
    }

    /// Runs `start`, `stop` or `status` of its init script.
    pub fn script(&self, word: &str) -> Result<()> {
        let status = Command::new(self.scripts.join(self.service())).arg(word).status()?;
        ensure!(status.success(), "{} {word}: {status}; {}", self.service(), self.last_words());
        Ok(())
    }

    /// All its living processes. The postmaster's children work in its data directory, and have names of their own.
    fn processes(&self) -> Vec<Process> {
        let (data, postmaster) = (self.data(), self.postmaster());
        let is_its = |process: &Process| {
            let works_there = process.name == "postgres" && process.directory.as_ref() == Some(&data);
            works_there || Some(process.id.pid) == postmaster
        };
        table::all().into_iter().filter(is_its).collect()
    }

    /// Kills its postmaster with SIGKILL, as the kernel does when memory is short. The other processes end by
    /// themselves. This waits for them, but not for a server that somebody starts again at once.
    pub fn kill(&self) -> Result<()> {
        let living = self.processes();
        self.signal(libc::SIGKILL)?;
        // Processes that are stopped do not notice the end of the postmaster.
        for frozen in living.iter().filter(|process| process.stopped) {
            processes::signal(frozen.id, Signal::KILL);
        }
        self.wait_until_gone(&living)
    }

    /// Ends the server at once with SIGQUIT, without a checkpoint. If it was dead already, its lock files go, too.
    pub fn end(&self) -> Result<()> {
        let living = self.processes();
        if self.postmaster().is_some() {
            self.signal(libc::SIGQUIT)?;
        }
        self.wait_until_gone(&living)?;
        registry::forget_dead_server(&self.data());
        Ok(())
    }

    /// Kills all its processes with SIGKILL, as if its host had lost its power.
    pub fn cut(&self) -> Result<()> {
        kill_until_gone(|| self.processes(), PATIENCE)?;
        Ok(())
    }

    /// Starts it as a booting host starts an enabled service, without asking which server is primary now.
    pub fn boot(&self) -> Result<()> {
        registry::forget_dead_server(&self.data());
        self.script("start")
    }

    /// Stops the processes that send its log. Clients go on writing, and no standby receives it.
    pub fn hold_back(&self) {
        let sends = |process: &Process| process.command.iter().any(|word| word.contains("walsender"));
        for sender in self.processes().iter().filter(|process| sends(process)) {
            processes::signal(sender.id, Signal::STOP);
        }
    }

    /// Stops all its processes. Connections stay open, and nothing answers.
    pub fn freeze(&self) {
        for process in self.processes() {
            processes::signal(process.id, Signal::STOP);
        }
    }

    /// Stops the postmaster alone. Open sessions keep working, and new connections hang.
    pub fn freeze_postmaster(&self) -> Result<()> {
        self.signal(libc::SIGSTOP)
    }

    pub fn thaw(&self) {
        for process in self.processes() {
            processes::signal(process.id, Signal::CONT);
        }
    }

    fn signal(&self, signal: i32) -> Result<()> {
        let pid = self.postmaster().with_context(|| format!("{} does not run", self.name))?;
        // SAFETY: no memory is involved; the process is one that this world started.
        let sent = unsafe { libc::kill(pid, signal) };
        ensure!(sent == 0, "signal {} ({pid}): {}", self.name, std::io::Error::last_os_error());
        Ok(())
    }

    fn wait_until_gone(&self, living: &[Process]) -> Result<()> {
        let end = Instant::now() + PATIENCE;
        while living.iter().any(|process| process.id.alive()) {
            ensure!(Instant::now() < end, "{} does not end", self.name);
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Waits until so many standbys stream from it and have replayed everything.
    pub async fn is_followed_by(&self, standbys: i64) -> Result<()> {
        self.is_followed_within(PATIENCE, standbys).await
    }

    /// The same with a time limit.
    pub async fn is_followed_within(&self, within: Duration, standbys: i64) -> Result<()> {
        let end = Instant::now() + within;
        let client = self.client().await?;
        let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn >= pg_current_wal_flush_lsn()";
        loop {
            let found: i64 = client.query_one(sql, &[]).await?.get(0);
            if found >= standbys {
                return Ok(());
            }
            ensure!(
                Instant::now() < end,
                "{} of {standbys} standbys follow {}: {}",
                found,
                self.name,
                self.last_words()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs a program of PostgreSQL as the server's own user.
    pub fn postgres(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--"]).arg(self.programs.join(program)).args(arguments);
        let ended = command.current_dir("/").stdin(Stdio::null()).output().context("start runuser")?;
        let (said, complained) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
        ensure!(ended.status.success(), "{program} {arguments:?}: {}: {}", ended.status, complained.trim());
        Ok(said.into_owned())
    }

    /// Replaces its data with a fresh copy of `upstream`, and follows that under its own name. It must not run.
    pub fn copy_from(&self, upstream: &Server, fsync: bool) -> Result<()> {
        // The lock file of its socket is outside of its data.
        registry::forget_dead_server(&self.data());
        match fs::remove_dir_all(self.data()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("remove {}", self.data().display()));
            }
            _ => {}
        }
        let data = self.data().display().to_string();
        let from =
            format!("host={} port={} user=postgres application_name={}", upstream.address, upstream.port, self.name);
        self.postgres("pg_basebackup", &["-D", &data, "-d", &from, "-X", "stream", "-c", "fast"])?;
        self.configure(fsync)?;
        self.follow(&from)?;
        self.script("start")
    }

    /// Lets it start as a standby of this upstream. `pg_basebackup -R` writes options of its own version, and an older
    /// server that does not know them never connects.
    fn follow(&self, upstream: &str) -> Result<()> {
        let upstream = format!("primary_conninfo = '{upstream}'\n");
        if self.version()? < 12 {
            let file = self.data().join("recovery.conf");
            fs::write(&file, format!("standby_mode = 'on'\n{upstream}")).context("write recovery.conf")?;
            return give(&file);
        }
        let file = self.data().join("postgresql.auto.conf");
        let made = fs::read_to_string(&file).context("read postgresql.auto.conf")?;
        fs::write(&file, made + &upstream).context("write postgresql.auto.conf")?;
        let signal = self.data().join("standby.signal");
        fs::write(&signal, "").context("write standby.signal")?;
        give(&signal)
    }

    /// Its major version.
    fn version(&self) -> Result<u32> {
        let version = fs::read_to_string(self.data().join("PG_VERSION")).context("read PG_VERSION")?;
        version.trim().parse().with_context(|| format!("PG_VERSION says {version:?}"))
    }

    fn configure(&self, fsync: bool) -> Result<()> {
        let file = self.data().join("postgresql.conf");
        let made = fs::read_to_string(&file)?;
        let version = self.version()?;
        // Older versions have other names for these settings, or do not have them.
        let log = if version < 13 { "wal_keep_segments = 16" } else { "wal_keep_size = 256MB" };
        let compiler = if version < 11 { "" } else { "jit = off" };
        let own = format!(
            "\nlisten_addresses = '{}'\nport = {}\nunix_socket_directories = '{}'\nfsync = {fsync}\nshared_buffers = 32MB\n\
             max_connections = 50\n{log}\ndynamic_shared_memory_type = mmap\n{compiler}\n\
             wal_retrieve_retry_interval = 100ms\n",
            self.address,
            self.port,
            self.home.display()
        );
        // A copied file has the other server's lines too, and the last ones count.
        fs::write(&file, made + &own).context("write postgresql.conf")
    }

    fn write_script(&self) -> Result<()> {
        let control = format!(
            "runuser -u postgres -- {}/pg_ctl -D {} -l {}/log -w -t 60",
            self.programs.display(),
            self.data().display(),
            self.home.display()
        );
        let text = format!(
            "#!/bin/sh\ncd /\ncase $1 in\nstart) {control} start >/dev/null 2>&1 </dev/null ;;\n\
             stop) {control} -m fast stop >/dev/null 2>&1 </dev/null; exit 0 ;;\nstatus) {control} status ;;\nesac\n"
        );
        let path = self.scripts.join(self.service());
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).context("let the init script be run")
    }
}

/// The numbers of the user postgres and of its group.
pub fn account() -> Result<(u32, u32)> {
    let accounts = fs::read_to_string("/etc/passwd")?;
    let line = accounts.lines().find(|line| line.starts_with("postgres:")).context("there is no user postgres")?;
    let mut numbers = line.split(':').skip(2).map(str::parse::<u32>);
    let (Some(Ok(uid)), Some(Ok(gid))) = (numbers.next(), numbers.next()) else {
        anyhow::bail!("the user postgres has no numbers: {line}");
    };
    Ok((uid, gid))
}

/// Gives the path to the user postgres.
pub fn give(path: &Path) -> Result<()> {
    let (uid, gid) = account()?;
    chown(path, Some(uid), Some(gid)).with_context(|| format!("give {} to postgres", path.display()))
}

/// Builds the servers below `folder`, which the user postgres must be able to enter. All run, and the others follow the
/// first one under their names.
pub async fn build(folder: &Path, setting: &Setting) -> Result<Vec<Server>> {
    let folder = folder.canonicalize()?;
    let scripts = folder.join("init.d");
    fs::create_dir_all(&scripts)?;
    let of = |(name, address, port): &(String, String, u16)| Server {
        name: name.clone(),
        address: address.clone(),
        port: *port,
        home: folder.join(name),
        programs: setting.programs.clone(),
        scripts: scripts.clone(),
    };
    let servers: Vec<Server> = setting.places.iter().map(of).collect();
    for server in &servers {
        fs::create_dir_all(&server.home)?;
        give(&server.home)?;
        server.write_script()?;
    }
    let (first, others) = servers.split_first().context("a world has a server")?;
    let data = first.data().display().to_string();
    first.postgres("initdb", &["-D", &data, "-U", "postgres", "-A", "trust", "-k", "--no-sync"])?;
    let hba = "local all postgres peer\nhost all all 127.0.0.0/8 trust\nhost replication all 127.0.0.0/8 trust\n";
    fs::write(first.data().join("pg_hba.conf"), hba)?;
    first.configure(setting.fsync)?;
    first.script("start")?;
    for server in others {
        server.copy_from(first, setting.fsync)?;
    }
    first.is_followed_by(others.len() as i64).await?;
    Ok(servers)
}
