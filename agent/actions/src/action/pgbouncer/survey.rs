//! Reads a PgBouncer's files and its running state, and decides which entries follow the primary.
//!
//! The *main* entries must always point to the primary. Another entry follows when the primary moves away from it,
//! unless it is *pinned*: it pointed to that server as a standby, so it is meant for that server.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use baton_model::{action::pgbouncer::Pooler, outcome::Fault};
use futures::future::join_all;

use super::{
    console::{AdminConsole, LoadedDatabase},
    ini::{DatabaseEntry, PoolerConfig},
    memory::PoolerMemory,
};
use crate::action::{ActionContext, file::run_file_operation};

const WILDCARD: &str = "*";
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
    /// Why the files cannot be used. PgBouncer can still be paused and resumed.
    pub config_fault: Option<Fault>,
    addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    memory: PoolerMemory,
    /// The names of the main entries.
    main: BTreeSet<String>,
}

impl<'a> PoolerSurvey<'a> {
    pub async fn take(pooler: &'a Pooler, from: &'a str, to: &'a str, context: &ActionContext) -> Result<Self, Fault> {
        let loaded = AdminConsole { pooler, context }.databases().await?;
        let (config, config_fault) = match read_config(pooler, context).await {
            Ok(config) => (config, None),
            Err(fault) => (PoolerConfig::default(), Some(fault)),
        };
        let in_files = config.entries.iter().map(|entry| (&entry.host, entry.port));
        let hosts = in_files.chain(loaded.iter().flatten().map(|database| (&database.host, database.port)));
        let hosts = hosts.filter(|(_, port)| *port == pooler.server_port).map(|(host, _)| host);
        let addresses = resolve(pooler, hosts.collect()).await;
        let memory = PoolerMemory::load(pooler, context).await?;
        let mut survey =
            Self { pooler, to, from, config, loaded, config_fault, addresses, memory, main: BTreeSet::new() };
        survey.main = survey.find_main_entries();
        Ok(survey)
    }

    /// Whether `host` and `port` mean the server with this address.
    fn is_server(&self, host: &str, port: u16, address: &str) -> bool {
        let both = self.addresses.get(host).zip(self.addresses.get(address));
        port == self.pooler.server_port
            && (host.eq_ignore_ascii_case(address) || both.is_some_and(|(one, other)| !one.is_disjoint(other)))
    }

    fn is_member(&self, host: &str, port: u16) -> bool {
        self.pooler.servers.iter().any(|server| self.is_server(host, port, server))
    }

    pub fn is_primary(&self, host: &str, port: u16) -> bool {
        self.is_server(host, port, self.to)
    }

    fn reaches_primary(&self, host: &str, port: u16) -> bool {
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
                && (agree || self.reaches_primary(host, *port) || self.is_server(host, *port, self.from))
        };
        own.into_iter().filter(is_main).map(|entry| entry.name.clone()).collect()
    }

    fn is_pinned(&self, entry: &DatabaseEntry) -> bool {
        self.memory.pinned.get(&entry.name) == Some(&entry.host)
    }

    /// Whether the entry has missed a move together with the main entry, as when that move did not finish.
    fn is_left_behind(&self, entry: &DatabaseEntry) -> bool {
        let mut main = self.config.entries.iter().filter(|own| self.main.contains(&own.name));
        self.memory.followers.get(&entry.name) == Some(&entry.host)
            && main.any(|own| self.is_server(&entry.host, entry.port, &own.host))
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

    /// The running databases that use the primary or the old primary, or should.
    pub fn affected(&self) -> Vec<&LoadedDatabase> {
        let all = || self.loaded.iter().flatten();
        let named = all().find(|database| database.name == self.pooler.database);
        let is_affected = |database: &&LoadedDatabase| {
            let LoadedDatabase { name, host, port, .. } = database;
            self.reaches_primary(host, *port)
                || self.is_server(host, *port, self.from)
                || self.entry_of(name).is_some_and(|entry| self.main.contains(&entry.name))
                // Without the file, the named database shows which address leads to the primary.
                || (self.pooler.config.is_none() && named.is_some_and(|named| (&named.host, named.port) == (host, *port)))
        };
        let affected: Vec<&LoadedDatabase> = all().filter(is_affected).collect();
        // If nothing shows that, any database may be affected.
        if affected.is_empty() && self.pooler.config.is_none() && self.pooler.aliases.is_empty() {
            return all().collect();
        }
        affected
    }

    /// Describes an entry for the primary that the running PgBouncer has not loaded.
    pub fn find_unloaded(&self) -> Option<String> {
        let loaded = self.loaded.as_ref()?;
        let mut main = self.main.iter().filter(|name| *name != WILDCARD);
        let missing = main.find(|name| loaded.iter().all(|database| database.name != **name));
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
        let has_wildcard = self.main.contains(WILDCARD);
        let is_hidden = |database: &LoadedDatabase| {
            self.entry_of(&database.name).is_none() && self.is_server(&database.host, database.port, self.from)
        };
        if let Some(fault) = self.config.unread.first()
            && (self.main.is_empty() || (!has_wildcard && self.loaded.iter().flatten().any(is_hidden)))
        {
            return unusable(format!("cannot read a file that {path} includes: {}", fault.message), &fault.remedy);
        }
        if self.main.is_empty() {
            let message =
                format!("{path} has no entry {}, and none for the primary {}", self.pooler.database, self.from);
            return unusable(message, "Add an entry with the primary's address, or set \"database\" to its name.");
        }
        let mut main = self.config.entries.iter().filter(|entry| self.main.contains(&entry.name));
        let DatabaseEntry { name, host, port, file, .. } =
            main.find(|entry| !is_alias(self.pooler, &entry.host) && !self.is_member(&entry.host, entry.port))?;
        let problem = if host.contains(',') { "names several hosts" } else { "points to no server of the group" };
        let remedy = format!(
            "Write host={} port={} and reload PgBouncer. If that address follows the primary, set \"rewrite\" to false.",
            self.from, self.pooler.server_port
        );
        unusable(format!("the entry {name} {problem}: host={host} port={port} in {file}"), &remedy)
    }

    /// Records which entries point to the primary and which to a standby, and the databases about to be paused. The
    /// entries are judged only until a move's first edit, because afterwards those that have followed look pinned.
    pub async fn remember(&mut self, pausing: &[String], context: &ActionContext) -> Result<(), Fault> {
        let mut memory = self.memory.clone();
        memory.paused.extend(pausing.iter().cloned());
        let entries = self.config.entries.iter();
        let (main, others): (Vec<_>, Vec<_>) = entries.partition(|entry| self.main.contains(&entry.name));
        let is_at_start = |entry: &&DatabaseEntry| self.is_server(&entry.host, entry.port, self.from);
        if main.iter().any(is_at_start) {
            let of_group = others.into_iter().filter(|entry| self.is_member(&entry.host, entry.port));
            let (followers, pinned) = of_group.partition(|entry| is_at_start(entry) && !self.is_pinned(entry));
            let hosts = |entries: Vec<&DatabaseEntry>| {
                entries.into_iter().map(|entry| (entry.name.clone(), entry.host.clone())).collect()
            };
            (memory.followers, memory.pinned) = (hosts(followers), hosts(pinned));
        }
        self.memory.update(memory, self.pooler, context).await
    }

    /// Resumes the affected databases, and all of PgBouncer if `is_paused`.
    pub async fn resume(&mut self, is_paused: bool, context: &ActionContext) -> Result<(), Fault> {
        if self.loaded.is_some() {
            AdminConsole { pooler: self.pooler, context }.resume(is_paused, &self.names_to_resume()).await?;
        }
        let memory = PoolerMemory { paused: BTreeSet::new(), ..self.memory.clone() };
        self.memory.update(memory, self.pooler, context).await
    }

    pub fn names_to_pause(&self) -> Vec<String> {
        self.affected().into_iter().filter(|own| !own.is_paused).map(|own| own.name.clone()).collect()
    }

    pub fn names_to_resume(&self) -> Vec<String> {
        let Some(loaded) = &self.loaded else { return Vec::new() };
        let is_running = |name: &String| loaded.iter().any(|own| own.name == *name && !own.is_paused);
        let affected = self.affected().into_iter().map(|own| &own.name);
        let names: BTreeSet<&String> = affected.chain(&self.memory.paused).collect();
        names.into_iter().filter(|name| !is_running(name)).cloned().collect()
    }
}

fn is_alias(pooler: &Pooler, host: &str) -> bool {
    // A virtual IP has a prefix length, and a DNS name may have a final dot.
    let bare = |text: &str| text.split('/').next().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
    !bare(host).is_empty() && pooler.aliases.iter().any(|alias| bare(alias) == bare(host))
}

/// Looks up the hosts and the servers. A name that does not resolve matches only its own spelling.
async fn resolve(pooler: &Pooler, hosts: BTreeSet<&String>) -> BTreeMap<String, BTreeSet<IpAddr>> {
    let is_name = |host: &&String| !host.is_empty() && !host.contains(['/', ',', '@']) && !is_alias(pooler, host);
    let others: Vec<&String> =
        hosts.into_iter().filter(is_name).filter(|host| !pooler.servers.contains(host)).collect();
    if others.is_empty() {
        return BTreeMap::new();
    }
    let lookups = others.into_iter().chain(&pooler.servers).map(|host| {
        let host = host.clone();
        async move {
            let lookup = tokio::net::lookup_host((host.clone(), 0));
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()?;
            Some((host, found.map(|address| address.ip()).collect()))
        }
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
