//! Reads a PgBouncer's files and its running state, and decides which entries follow the primary.
//!
//! The *main* entries must always point to the primary. Another entry follows when the primary moves away from it,
//! unless it is *pinned*: it pointed to that server as a standby, so it is meant for that server.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use baton_agent_files::run_file_operation;
use baton_agent_host::{
    action::ActionContext,
    system::{blocking, tcp_sockets},
};
use baton_model::{action::pgbouncer::Pooler, outcome::Fault};
use futures::future::join_all;

use super::{
    console::{AdminConsole, LoadedDatabase, RunningPooler},
    ini::{DatabaseEntry, PoolerConfig},
    memory::PoolerMemory,
};

pub const WILDCARD: &str = "*";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

pub struct PoolerSurvey<'a> {
    pooler: &'a Pooler,
    /// The primary's address.
    to: &'a str,
    /// The old primary's address. Outside a move, it is the primary's.
    from: &'a str,
    pub config: PoolerConfig,
    /// `None` if PgBouncer is not running.
    pub loaded: Option<Vec<LoadedDatabase>>,
    /// The number of running processes whose admin console is configured.
    process_count: usize,
    /// The running settings.
    settings: BTreeMap<String, String>,
    /// Why the files cannot be used. PgBouncer can still be paused and resumed.
    pub config_fault: Option<Fault>,
    addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    memory: PoolerMemory,
    /// The names of the main entries.
    main: BTreeSet<String>,
}

impl<'a> PoolerSurvey<'a> {
    pub async fn take(pooler: &'a Pooler, from: &'a str, to: &'a str, context: &ActionContext) -> Result<Self, Fault> {
        let (loaded, process_count, settings) = match (AdminConsole { pooler, context }).show().await? {
            Some(RunningPooler { process_count, databases, settings }) => (Some(databases), process_count, settings),
            None => (None, 0, BTreeMap::new()),
        };
        let (config, config_fault) = match read_config(pooler, context).await {
            Ok(config) => (config, None),
            Err(fault) => (PoolerConfig::default(), Some(fault)),
        };
        let in_files = config.entries.iter().map(|entry| (&entry.host, entry.port));
        let hosts = in_files.chain(loaded.iter().flatten().map(|database| (&database.host, database.port)));
        let hosts = hosts.filter(|(_, port)| *port == pooler.server_port).flat_map(|(host, _)| host.split(','));
        let databases = loaded.iter().flatten().filter(|database| database.port == pooler.server_port);
        let in_use = databases.flat_map(|database| database.connected_to.iter().chain(&database.cached));
        let addresses = resolve(pooler, hosts.chain(in_use.map(String::as_str)).collect()).await;
        let memory = PoolerMemory::load(pooler, context).await?;
        let mut survey = Self {
            pooler,
            to,
            from,
            config,
            loaded,
            process_count,
            settings,
            config_fault,
            addresses,
            memory,
            main: BTreeSet::new(),
        };
        survey.main = survey.find_main_entries();
        Ok(survey)
    }

    /// Whether `host` and `port` mean the server with this address, and no other.
    fn is_server(&self, host: &str, port: u16, address: &str) -> bool {
        let is_same = |host: &str| {
            let both = self.addresses.get(host).zip(self.addresses.get(address));
            host.eq_ignore_ascii_case(address) || both.is_some_and(|(one, other)| !one.is_disjoint(other))
        };
        port == self.pooler.server_port && host.split(',').all(is_same)
    }

    fn is_member(&self, host: &str, port: u16) -> bool {
        self.pooler.servers.iter().any(|server| self.is_server(host, port, server))
    }

    pub fn is_primary(&self, host: &str, port: u16) -> bool {
        self.is_server(host, port, self.to)
    }

    fn is_standby(&self, host: &str, port: u16) -> bool {
        self.is_member(host, port) && !self.is_primary(host, port)
    }

    /// Whether an entry needs no change. Where an alias leads is checked on the running PgBouncer.
    pub fn reaches_primary(&self, host: &str, port: u16) -> bool {
        is_alias(self.pooler, host) || self.is_primary(host, port)
    }

    /// The entry with the configured name, or else `*`. Without either, the entries that point to the group, unless they
    /// disagree and none points to the primary.
    fn find_main_entries(&self) -> BTreeSet<String> {
        let entries = &self.config.entries;
        if entries.iter().any(|entry| entry.name == self.pooler.database) {
            return BTreeSet::from([self.pooler.database.clone()]);
        }
        let is_of_group =
            |entry: &&DatabaseEntry| is_alias(self.pooler, &entry.host) || self.is_member(&entry.host, entry.port);
        let own: Vec<&DatabaseEntry> = entries.iter().filter(is_of_group).collect();
        if own.iter().any(|entry| entry.name == WILDCARD) {
            return BTreeSet::from([WILDCARD.to_owned()]);
        }
        let agree = own.windows(2).all(|pair| pair[0].host == pair[1].host);
        let is_main = |entry: &&DatabaseEntry| {
            let DatabaseEntry { host, port, .. } = entry;
            !self.is_pinned(entry)
                && (agree
                    || self.is_follower(entry)
                    || self.reaches_primary(host, *port)
                    || self.is_server(host, *port, self.from))
        };
        own.into_iter().filter(is_main).map(|entry| entry.name.clone()).collect()
    }

    fn is_pinned(&self, entry: &DatabaseEntry) -> bool {
        self.memory.pinned.get(&entry.name) == Some(&entry.host)
    }

    /// Whether the entry is unchanged since it last pointed to the primary.
    fn is_follower(&self, entry: &DatabaseEntry) -> bool {
        self.memory.followers.get(&entry.name) == Some(&entry.host)
    }

    /// Whether the entry has missed a move, or was edited together with a main entry.
    fn is_left_behind(&self, entry: &DatabaseEntry) -> bool {
        let mut main = self.config.entries.iter().filter(|own| self.main.contains(&own.name));
        let is_with_main = main.any(|own| self.is_server(&entry.host, entry.port, &own.host));
        self.is_member(&entry.host, entry.port)
            && (self.is_follower(entry) || (is_with_main && self.memory.followers.contains_key(&entry.name)))
    }

    /// The entries that may lead to a server of the group, and that no move changes.
    pub fn names_not_following(&self) -> Vec<&str> {
        let is_local = |host: &str| {
            host.is_empty()
                || host.starts_with(['/', '@'])
                || self.addresses.get(host).is_some_and(|found| found.iter().any(IpAddr::is_loopback))
        };
        let stays = |entry: &&DatabaseEntry| {
            let DatabaseEntry { name, host, port, .. } = entry;
            !self.main.contains(name)
                && (self.is_pinned(entry) || !self.reaches_primary(host, *port))
                && *port == self.pooler.server_port
                && host.split(',').any(|host| is_local(host) || self.is_member(host, *port))
        };
        self.config.entries.iter().filter(stays).map(|entry| entry.name.as_str()).collect()
    }

    /// The entries that must be pointed at the primary, the main ones first.
    pub fn entries_to_move(&self) -> Vec<&DatabaseEntry> {
        let must_move = |entry: &&DatabaseEntry| {
            let DatabaseEntry { name, host, port, .. } = entry;
            let follows = match self.main.contains(name) {
                true => self.is_member(host, *port),
                false => {
                    !self.is_pinned(entry) && (self.is_server(host, *port, self.from) || self.is_left_behind(entry))
                }
            };
            follows && !self.reaches_primary(host, *port)
        };
        let mut entries: Vec<&DatabaseEntry> = self.config.entries.iter().filter(must_move).collect();
        entries.sort_by_key(|entry| !self.main.contains(&entry.name));
        entries
    }

    /// The entry from which PgBouncer has a database, unless that may be in a file that could not be read.
    fn entry_of(&self, database: &str) -> Option<&DatabaseEntry> {
        let find = |name: &str| self.config.entries.iter().find(|entry| entry.name == name);
        find(database).or_else(|| find(WILDCARD).filter(|_| self.config.unread.is_empty()))
    }

    fn is_routed(&self, database: &LoadedDatabase) -> bool {
        // Without the file, the named database shows which address leads to the primary.
        let mut named = self.loaded.iter().flatten().filter(|own| own.name == self.pooler.database);
        self.reaches_primary(&database.host, database.port)
            || (self.pooler.config.is_none() && named.any(|own| own.host == database.host && own.port == database.port))
    }

    /// The running databases whose host stands for the primary.
    pub fn routed(&self) -> impl Iterator<Item = &LoadedDatabase> {
        self.loaded.iter().flatten().filter(|database| self.is_routed(database))
    }

    /// The running databases that use the primary or the old primary, or should.
    pub fn affected(&self) -> Vec<&LoadedDatabase> {
        let is_affected = |database: &&LoadedDatabase| {
            let LoadedDatabase { name, host, port, connected_to, .. } = database;
            self.is_routed(database)
                || std::iter::once(host).chain(connected_to).any(|host| self.is_server(host, *port, self.from))
                || self.entry_of(name).is_some_and(|entry| self.main.contains(&entry.name))
        };
        self.loaded.iter().flatten().filter(is_affected).collect()
    }

    /// Finds a host that stands for the primary, but that this machine resolves to a standby.
    pub fn find_unmoved_host(&self) -> Option<&str> {
        self.routed().find(|own| self.is_standby(&own.host, own.port)).map(|own| own.host.as_str())
    }

    /// The databases whose host stands for the primary, each with a standby that is among these addresses of it.
    pub fn find_misdirected(&self, addresses: fn(&LoadedDatabase) -> &[String]) -> Vec<(&LoadedDatabase, &str)> {
        let find = |own| Some((own, addresses(own).iter().find(|host| self.is_standby(host, own.port))?.as_str()));
        self.routed().filter_map(find).collect()
    }

    /// Describes an entry for the primary that the running PgBouncer has not loaded.
    pub fn find_unloaded(&self) -> Option<String> {
        let loaded = self.loaded.as_ref()?;
        let mut main = self.main.iter().filter(|name| *name != WILDCARD);
        let missing = main.find(|name| loaded.iter().filter(|own| own.name == **name).count() < self.process_count);
        missing.map(|name| format!("PgBouncer has not loaded the entry {name}")).or_else(|| {
            let stale = loaded.iter().find(|database| {
                self.entry_of(&database.name).is_some_and(|entry| {
                    self.reaches_primary(&entry.host, entry.port)
                        && !self.reaches_primary(&database.host, database.port)
                })
            })?;
            Some(format!("PgBouncer still sends {} to {}, unlike its file", stale.name, stale.host))
        })
    }

    /// Finds a reason why the entries cannot follow the primary until an operator changes them.
    pub fn find_unusable_entry(&self) -> Option<Fault> {
        let (Some(path), None) = (&self.pooler.config, &self.config_fault) else { return self.config_fault.clone() };
        let unusable = |message: String, remedy: &str| Some(Fault::new(btn::PGBOUNCER_ENTRY_UNUSABLE, message, remedy));
        // A database from `*` looks like one from an unread file, until `*` has been moved.
        let is_ambiguous = self.main.contains(WILDCARD) && self.from == self.to;
        let is_hidden = |database: &LoadedDatabase| {
            self.entry_of(&database.name).is_none() && self.is_server(&database.host, database.port, self.from)
        };
        let has_hidden = self.main.is_empty() || (!is_ambiguous && self.loaded.iter().flatten().any(is_hidden));
        if let Some(fault) = self.find_unread_include().filter(|_| has_hidden) {
            return Some(fault);
        }
        if self.main.is_empty() {
            let message =
                format!("{path} has no entry {}, and none for the primary {}", self.pooler.database, self.from);
            return unusable(message, "Add an entry with the primary's address, or set \"database\" to its name.");
        }
        let mut main = self.config.entries.iter().filter(|entry| self.main.contains(&entry.name));
        let Some(DatabaseEntry { name, host, port, file, .. }) =
            main.find(|entry| !is_alias(self.pooler, &entry.host) && !self.is_member(&entry.host, entry.port))
        else {
            return self.find_load_error();
        };
        let problem = if host.contains(',') { "names several hosts" } else { "points to no server of the group" };
        let remedy = format!(
            "Write host={} port={} and reload PgBouncer. If that address follows the primary, set \"rewrite\" to false.",
            self.from, self.pooler.server_port
        );
        unusable(format!("the entry {name} {problem}: host={host} port={port} in {file}"), &remedy)
    }

    fn find_unread_include(&self) -> Option<Fault> {
        let (path, fault) = self.pooler.config.as_ref().zip(self.config.unread.first())?;
        let message = format!("cannot read a file that {path} includes: {}", fault.message);
        Some(Fault::new(btn::PGBOUNCER_ENTRY_UNUSABLE, message, &fault.remedy))
    }

    /// Finds a sign that PgBouncer cannot load its files. `RELOAD` reports no error in version 1.18.
    fn find_load_error(&self) -> Option<Fault> {
        let loaded = self.loaded.as_ref()?;
        let unknown = self.config.settings.iter().find(|(name, _)| !self.settings.contains_key(name));
        let is_missing =
            |entry: &&DatabaseEntry| entry.name != WILDCARD && loaded.iter().all(|own| own.name != entry.name);
        let message = match unknown {
            Some((name, file)) => format!("PgBouncer could not load {file}: it has no setting {name}"),
            None => {
                let DatabaseEntry { name, file, .. } = self.config.entries.iter().find(is_missing)?;
                format!("PgBouncer has not loaded the entry {name} in {file}")
            }
        };
        Some(Fault::new(
            btn::PGBOUNCER_ENTRY_UNUSABLE,
            message,
            "Correct the file, reload PgBouncer and check its log.",
        ))
    }

    /// Finds processes that share PgBouncer's port, but whose admin console is not configured. No move reaches them.
    pub async fn find_unlisted_process(&self, context: &ActionContext) -> Option<Fault> {
        let port = self.pooler.port;
        let read = blocking::run_blocking_io(context.lookup_timeout(), move |_| Ok(tcp_sockets::listeners(port)));
        let mut listeners: Vec<IpAddr> = read.await.ok()?;
        // An unrelated PgBouncer may have the same port on another address.
        let configured = self.settings.get("listen_addr").map_or("", String::as_str);
        if let Ok(own) = configured.split(',').map(|text| text.trim().parse()).collect::<Result<Vec<IpAddr>, _>>() {
            listeners.retain(|address| own.contains(address));
        }

        let sharing = listeners.iter().map(|one| listeners.iter().filter(|other| *other == one).count()).max()?;
        // A single listener is not shared, and may belong to another program while PgBouncer is stopped.
        (sharing > self.process_count.max(1)).then(|| {
            let message = format!(
                "{sharing} processes share PgBouncer's port {port}, but a move reaches only {} of them",
                self.process_count
            );
            let remedy = "List the unix_socket_dir of each process in \"socket_dir\", separated by commas.";
            Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, remedy)
        })
    }

    /// Finds that only some of the configured processes are running.
    pub fn find_stopped_process(&self) -> Option<Fault> {
        let (running, listed) = (self.process_count, self.pooler.socket_dirs().len());
        (running < listed).then(|| {
            let message = format!("only {running} of {listed} PgBouncer processes are running");
            Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Start the others, or correct \"socket_dir\".")
        })
    }

    /// Finds a reason why clients that get through now might not after the move.
    pub fn find_unsafe_move(&self) -> Option<Fault> {
        if let Some(fault) = self.find_unread_include().filter(|_| self.main.contains(WILDCARD)) {
            return Some(fault);
        }
        let is_address = |host: &str| host.parse::<IpAddr>().is_ok();
        let verifies_name = self.settings.get("server_tls_sslmode").is_some_and(|mode| mode == "verify-full");
        let loses_name = |entry: &&DatabaseEntry| verifies_name && is_address(self.to) && !is_address(&entry.host);
        let DatabaseEntry { name, host, .. } = self.entries_to_move().into_iter().find(loses_name)?;
        let message = format!(
            "the entry {name} would change from {host} to the IP address {}, but server_tls_sslmode is verify-full",
            self.to
        );
        let remedy = "Set the variable pgbouncer_host of each database host to the name in its certificate.";
        Some(Fault::new(btn::PGBOUNCER_ENTRY_UNUSABLE, message, remedy))
    }

    /// Records the databases about to be paused, and the entries if the move has not edited them yet. Afterwards, those
    /// that have followed would look pinned.
    pub async fn remember_start(&mut self, pausing: Vec<String>, context: &ActionContext) -> Result<(), Fault> {
        self.memory.update(move |memory| memory.paused.extend(pausing.clone()), self.pooler, context).await?;
        let is_at_start = self.config.entries.iter().any(|DatabaseEntry { name, host, port, .. }| {
            self.main.contains(name) && !is_alias(self.pooler, host) && self.is_server(host, *port, self.from)
        });
        if is_at_start { self.remember_entries(self.from, context).await } else { Ok(()) }
    }

    /// Records the entries if none has to move, so that they can be told apart after a move that this host has missed.
    pub async fn remember_if_in_place(&mut self, context: &ActionContext) -> Result<(), Fault> {
        let is_in_place = !self.main.is_empty() && self.entries_to_move().is_empty();
        if is_in_place { self.remember_entries(self.to, context).await } else { Ok(()) }
    }

    async fn remember_entries(&mut self, primary: &str, context: &ActionContext) -> Result<(), Fault> {
        let (mut followers, mut pinned) = (BTreeMap::new(), BTreeMap::new());
        for entry in self.config.entries.iter().filter(|entry| !is_alias(self.pooler, &entry.host)) {
            let DatabaseEntry { name, host, port, .. } = entry;
            let follows = self.main.contains(name)
                || (!self.is_pinned(entry) && (self.is_follower(entry) || self.is_server(host, *port, primary)));
            if follows {
                followers.insert(name.clone(), host.clone());
            } else if self.is_pinned(entry) || self.is_member(host, *port) {
                pinned.insert(name.clone(), host.clone());
            }
        }
        let change = move |memory: &mut PoolerMemory| {
            (memory.followers, memory.pinned) = (followers.clone(), pinned.clone());
        };
        self.memory.update(change, self.pooler, context).await
    }

    /// Resumes these databases, and all of PgBouncer if `is_paused`.
    pub async fn resume(&mut self, is_paused: bool, names: &[String], context: &ActionContext) -> Result<(), Fault> {
        if self.loaded.is_some() {
            AdminConsole { pooler: self.pooler, context }.resume(is_paused, names).await?;
        }
        self.memory.update(|memory| memory.paused.clear(), self.pooler, context).await
    }

    pub fn names_to_pause(&self) -> Vec<String> {
        let running = self.affected().into_iter().filter(|own| !own.is_paused);
        let names: BTreeSet<&String> = running.map(|own| &own.name).collect();
        names.into_iter().cloned().collect()
    }

    /// With `only_own`, a database that an operator has paused stays paused.
    pub fn names_to_resume(&self, only_own: bool) -> Vec<String> {
        let Some(loaded) = &self.loaded else { return Vec::new() };
        let is_running = |name: &String| {
            let running = loaded.iter().filter(|own| own.name == *name && !own.is_paused).count();
            let listed = loaded.iter().filter(|own| own.name == *name).count();
            running > 0 && running == listed
        };
        let affected = self.affected().into_iter().filter(|_| !only_own).map(|own| &own.name);
        let names: BTreeSet<&String> = affected.chain(&self.memory.paused).collect();
        names.into_iter().filter(|name| !is_running(name)).cloned().collect()
    }
}

pub fn is_alias(pooler: &Pooler, host: &str) -> bool {
    // A virtual IP has a prefix length, and a DNS name may have a final dot.
    let bare = |text: &str| text.split('/').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
    !bare(host).is_empty() && pooler.aliases.iter().any(|alias| bare(alias) == bare(host))
}

/// Looks up the hosts and the servers. A name that does not resolve matches only its own spelling.
async fn resolve(pooler: &Pooler, hosts: BTreeSet<&str>) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let is_name = |host: &&str| !host.is_empty() && !host.contains(['/', '@']);
    let is_other = |host: &&str| pooler.servers.iter().all(|server| server != host);
    let others: Vec<String> = hosts.into_iter().filter(is_name).filter(is_other).map(str::to_owned).collect();
    if others.is_empty() {
        return BTreeMap::new();
    }
    let lookups = others.into_iter().chain(pooler.servers.clone()).map(|host| async move {
        let lookup = tokio::net::lookup_host((host.clone(), 0));
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()?;
        Some((host, found.map(|address| address.ip()).collect()))
    });
    let lookups: Vec<_> = lookups.collect();
    join_all(lookups).await.into_iter().flatten().collect()
}

async fn read_config(pooler: &Pooler, context: &ActionContext) -> Result<PoolerConfig, Fault> {
    let Some(path) = pooler.config.clone() else { return Ok(PoolerConfig::default()) };
    run_file_operation(context, move |worker| {
        PoolerConfig::read(&path, &|path| {
            let missing = || Fault::new(btn::NO_SUCH_FILE, format!("{path} does not exist"), "Correct the path.");
            worker.read(&worker.allowed_path(path)?)?.bytes.ok_or_else(missing)
        })
    })
    .await
}
