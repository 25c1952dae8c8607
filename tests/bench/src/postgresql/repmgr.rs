//! repmgr, with a `repmgrd` on each host.
//!
//! The settings are the shortest that it accepts (configdata.c): `monitor_interval_secs` 1, and one attempt to
//! reconnect, without a wait before it. It has no quorum and no fence: the standby alone decides. Its commands reach
//! the other host by `ssh`. Here both hosts are this machine, and a script named `ssh` runs the command without a
//! login.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::Result;
use baton_lab::{
    packages::Programs,
    postgresql::{Server, World},
};

use super::{
    contender::{Contender, Event},
    resident::{Call, Resident},
    with_logs,
};

const MONITOR_INTERVAL_SECS: u32 = 1;
const RECONNECT_ATTEMPTS: u32 = 1;
/// Waits until the standby has its own record. A daemon that starts earlier reads the old one, and ends.
const ON_THE_STANDBY: &str = "--wait-sync=60";
/// Runs its command like `ssh`, but on this machine.
const SSH: &str = "#!/bin/sh
while :; do
    case $1 in
    -o | -l) shift 2 ;;
    -*) shift ;;
    *) break ;;
    esac
done
shift
exec sh -c \"$*\"
";

pub struct Repmgr {
    // These are dropped in this order.
    daemons: Vec<Resident>,
    world: World,
    /// The command `repmgr`. Each host calls it with its own configuration.
    program: PathBuf,
    directory: PathBuf,
    version: String,
}

impl Repmgr {
    pub async fn begin(directory: &Path, programs: &Programs) -> Result<Self> {
        let (program, daemon) = (programs.of_postgres("repmgr"), programs.of_postgres("repmgrd"));
        if !program.is_file() || !daemon.is_file() {
            anyhow::bail!("not installed: apt-get install --no-install-recommends postgresql-15-repmgr");
        }
        let version = Call::new(&program, &["--version"]).answer()?.trim().to_owned();
        let folder = directory.join("bin");
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("ssh"), SSH)?;
        fs::set_permissions(folder.join("ssh"), fs::Permissions::from_mode(0o755))?;
        let world = World::build(directory, programs).await?;
        // The daemons keep their state in the servers' shared memory, which needs this library.
        world.servers.iter().try_for_each(|server| server.script("stop"))?;
        for server in &world.servers {
            let file = server.data().join("postgresql.conf");
            let text = fs::read_to_string(&file)? + "shared_preload_libraries = 'repmgr'\n";
            fs::write(&file, text)?;
            server.script("start")?;
        }
        world.servers[0].run("CREATE DATABASE repmgr").await?;
        world.servers[0].is_followed_by(1).await?;
        let mut daemons = Vec::new();
        for (server, number) in world.servers.iter().zip(1..) {
            let file = file_of(directory, server);
            fs::write(&file, configuration(server, number, &program, &file))?;
            let words = ["-f", &file.display().to_string(), "--daemonize=false", "--no-pid-file"];
            daemons.push(Resident::new("repmgrd", &server.name, Call::new(&daemon, &words), directory));
        }
        let mut repmgr = Self { daemons, world, program, directory: directory.to_owned(), version };
        let begun = repmgr.register();
        with_logs(begun, || repmgr.last_words())?;
        Ok(repmgr)
    }

    fn register(&mut self) -> Result<()> {
        self.call(0, &["primary", "register"])?;
        self.call(1, &["standby", "register", ON_THE_STANDBY])?;
        self.daemons.iter_mut().try_for_each(|daemon| daemon.start(&self.world.registry))
    }

    /// Runs `repmgr` with this host's configuration.
    fn call(&self, host: usize, words: &[&str]) -> Result<()> {
        let file = file_of(&self.directory, &self.world.servers[host]).display().to_string();
        let path = std::env::var("PATH").unwrap_or_default();
        let path = format!("{}:{path}", self.directory.join("bin").display());
        let call = Call::new(&self.program, &[&["-f", &file][..], words].concat());
        call.with("PATH", path).answer().map(drop)
    }
}

fn file_of(directory: &Path, server: &Server) -> PathBuf {
    directory.join(format!("{}.conf", server.name))
}

fn configuration(server: &Server, number: u8, program: &Path, file: &Path) -> String {
    let Server { name, address, port, home, .. } = server;
    let (data, home) = (server.data().display().to_string(), home.display());
    let programs = program.parent().unwrap_or(Path::new("/")).display();
    let standby = format!("{} -f {} standby", program.display(), file.display());
    format!(
        "node_id={number}\nnode_name='{name}'\ndata_directory='{data}'\npg_bindir='{programs}'\n\
         conninfo='host={address} port={port} user=postgres dbname=repmgr connect_timeout=2'\n\
         pg_ctl_options='-l {home}/log'\nfailover=automatic\n\
         promote_command='{standby} promote'\nfollow_command='{standby} follow --upstream-node-id=%n'\n\
         monitor_interval_secs={MONITOR_INTERVAL_SECS}\nreconnect_attempts={RECONNECT_ATTEMPTS}\nreconnect_interval=1\n\
         promote_check_interval=1\n"
    )
}

impl Contender for Repmgr {
    fn name(&self) -> &'static str {
        "repmgr"
    }

    fn about(&self) -> String {
        format!(
            "{}; monitor_interval_secs {MONITOR_INTERVAL_SECS}, reconnect_attempts {RECONNECT_ATTEMPTS}; no login by ssh",
            self.version
        )
    }

    fn world(&self) -> &World {
        &self.world
    }

    fn switch(&mut self, _old: usize, new: usize) -> Result<()> {
        self.call(new, &["standby", "switchover"])
    }

    fn lose(&mut self, host: usize) -> Result<()> {
        self.daemons[host].kill();
        self.world.servers[host].cut()
    }

    /// repmgr leaves this to a person. The surest way is a new copy.
    fn restore(&mut self, _event: Event, old: usize, new: usize) -> Result<()> {
        let servers = &self.world.servers;
        self.daemons[old].kill();
        servers[old].copy_from(&servers[new], true)?;
        self.call(old, &["standby", "register", "--force", ON_THE_STANDBY])?;
        self.daemons[old].start(&self.world.registry)
    }

    fn last_words(&self) -> String {
        let daemons: Vec<String> = self.daemons.iter().map(Resident::last_words).collect();
        format!("{}\n{}", daemons.join("\n"), self.world.last_words())
    }
}
