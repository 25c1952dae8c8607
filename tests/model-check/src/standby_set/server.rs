//! An abstract database server: its WAL, its upstream, its synchronous setting, and its responses to orders.

pub const MEMBERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WalRecord {
    Commit(u8),
    /// Starts a timeline. Two servers that have not seen each other's promotion choose the same number.
    Promotion {
        timeline: u8,
        server: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalPosition {
    pub timeline: u8,
    /// The number of commits in the WAL.
    pub offset: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SynchronousSetting {
    pub required_acks: u8,
    pub standbys: [bool; MEMBERS],
}

/// A task of the engine, with the parameters that the engine has set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ServerOrder {
    Status,
    /// A `replica.status` whose position the run uses.
    ReadPosition,
    Stop,
    StartAsPrimary,
    StopReplication,
    ResumeReplication,
    /// A `replica.catch_up` that keeps the standby's upstream.
    AwaitWal {
        until: WalPosition,
    },
    CatchUp {
        until: WalPosition,
    },
    Promote {
        until: Option<WalPosition>,
        setting: SynchronousSetting,
    },
    SetSynchronous(SynchronousSetting),
    Follow {
        upstream: usize,
    },
}

impl ServerOrder {
    pub fn is_read_only(self) -> bool {
        matches!(self, Self::Status | Self::ReadPosition)
    }
}

/// A hashable copy of the product's `ReplicaState`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerReport {
    pub incarnation: u8,
    pub position: Option<WalPosition>,
    pub is_final: bool,
    /// The engine does not undo such a task.
    pub is_unchanged: bool,
    pub is_streaming: bool,
    pub downstreams: [bool; MEMBERS],
    pub setting: Option<SynchronousSetting>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ModelServer {
    pub wal: Vec<WalRecord>,
    pub upstream: Option<usize>,
    /// Set while the server accepts writes, with or without the primary role.
    pub setting: Option<SynchronousSetting>,
    pub incarnation: u8,
    /// The values that an undo restores.
    pub saved_upstream: Option<usize>,
    pub saved_setting: Option<SynchronousSetting>,
    /// The orders of ended runs that may still arrive, oldest first. The agent rejects them after a newer order.
    pub delayed: Vec<ServerOrder>,
}

impl ModelServer {
    pub fn is_writable(&self) -> bool {
        self.setting.is_some()
    }

    pub fn commits(&self) -> impl Iterator<Item = u8> {
        self.wal.iter().filter_map(|record| match record {
            WalRecord::Commit(commit) => Some(*commit),
            WalRecord::Promotion { .. } => None,
        })
    }

    pub fn commit_set(&self) -> u8 {
        self.commits().fold(0, |commits, commit| commits | (1 << commit))
    }

    pub fn position(&self) -> WalPosition {
        self.wal.iter().fold(WalPosition { timeline: 1, offset: 0 }, |position, record| match record {
            WalRecord::Commit(_) => WalPosition { offset: position.offset + 1, ..position },
            WalRecord::Promotion { timeline, .. } => WalPosition { timeline: *timeline, ..position },
        })
    }
}

/// The servers of all members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ModelServers(pub [ModelServer; MEMBERS]);

impl ModelServers {
    /// Returns the standby's upstream, unless it has diverged from that server.
    pub fn streams_from(&self, standby: usize) -> Option<&ModelServer> {
        let upstream = &self.0[self.0[standby].upstream?];
        upstream.wal.starts_with(&self.0[standby].wal).then_some(upstream)
    }

    /// Copies WAL from the upstream, up to the next commit.
    pub fn receive(&mut self, standby: usize) -> Option<()> {
        let missing = &self.streams_from(standby)?.wal[self.0[standby].wal.len()..];
        let next_commit = missing.iter().position(|record| matches!(record, WalRecord::Commit(_)));
        let received = missing[..next_commit.map_or(missing.len(), |index| index + 1)].to_vec();
        self.0[standby].wal.extend(received);
        Some(())
    }

    /// Returns the commits that a server can acknowledge now, as a bit set. Like PostgreSQL, a server compares the
    /// offsets of its standbys, and not their contents.
    pub fn acknowledgeable(&self) -> u8 {
        let mut commits = 0;
        for (number, server) in self.0.iter().enumerate() {
            let Some(setting) = server.setting else { continue };
            for (offset, commit) in server.commits().enumerate() {
                let confirming = self.0.iter().zip(setting.standbys).filter(|(standby, is_listed)| {
                    *is_listed && standby.upstream == Some(number) && standby.commits().count() > offset
                });
                commits |= u8::from(confirming.count() >= usize::from(setting.required_acks)) << commit;
            }
        }
        commits
    }

    /// Discards the WAL that the primary lacks, which restarts the server.
    pub fn rewind(&mut self, member: usize, primary: usize) {
        let common =
            self.0[member].wal.iter().zip(&self.0[primary].wal).take_while(|(own, other)| own == other).count();
        let server = &mut self.0[member];
        server.incarnation += u8::from(common < server.wal.len());
        server.wal.truncate(common);
    }

    /// Executes an order. Returns `None` if it fails, which changes nothing.
    pub fn execute(&mut self, member: usize, order: ServerOrder) -> Option<ServerReport> {
        let (is_writable, position) = (self.0[member].is_writable(), self.0[member].position());
        match order {
            // A change of the set reads no position from this report. Omitting it keeps the state space small.
            ServerOrder::Status => return Some(ServerReport { position: None, ..self.report(member) }),
            ServerOrder::ReadPosition => {
                let downstreams = self.0.each_ref().map(|other| other.upstream == Some(member));
                return Some(ServerReport { downstreams, is_final: false, ..self.report(member) });
            }
            ServerOrder::Stop => {
                self.0[member].saved_setting = self.0[member].setting.take();
                self.0[member].upstream = None;
            }
            ServerOrder::SetSynchronous(setting) => *self.0[member].setting.as_mut()? = setting,
            _ if is_writable => return None,
            ServerOrder::StartAsPrimary => self.0[member].setting = Some(self.0[member].saved_setting.take()?),
            ServerOrder::StopReplication => match self.0[member].upstream.take() {
                Some(upstream) => self.0[member].saved_upstream = Some(upstream),
                None => return Some(ServerReport { is_unchanged: true, ..self.report(member) }),
            },
            ServerOrder::ResumeReplication => {
                let server = &mut self.0[member];
                server.upstream = server.saved_upstream.take().or(server.upstream);
                return Some(ServerReport::default());
            }
            ServerOrder::AwaitWal { until } => {
                self.0[member].wal = self.streams_from(member).filter(|source| source.position() >= until)?.wal.clone();
            }
            ServerOrder::Follow { upstream } => {
                self.0[member].upstream = Some(upstream);
                self.0[member].saved_upstream = None;
                return Some(ServerReport::default());
            }
            ServerOrder::CatchUp { until } => {
                if position < until {
                    let mut sources =
                        self.0.iter().filter(|source| !source.is_writable() && source.position() == until);
                    self.0[member].wal =
                        sources.find(|source| source.wal.starts_with(&self.0[member].wal))?.wal.clone();
                }
                self.0[member].upstream = None;
            }
            ServerOrder::Promote { until, .. } if Some(position) < until => return None,
            ServerOrder::Promote { setting, .. } => {
                let server = &mut self.0[member];
                server.wal.push(WalRecord::Promotion { timeline: position.timeline + 1, server: member });
                (server.setting, server.upstream) = (Some(setting), None);
                server.saved_upstream = None;
            }
        }
        Some(ServerReport { downstreams: [false; MEMBERS], ..self.report(member) })
    }

    fn report(&self, member: usize) -> ServerReport {
        let server = &self.0[member];
        ServerReport {
            incarnation: server.incarnation,
            position: Some(server.position()),
            is_final: !server.is_writable() && server.upstream.is_none(),
            is_unchanged: false,
            is_streaming: self.streams_from(member).is_some(),
            downstreams: self.0.each_ref().map(|other| server.is_writable() && other.upstream == Some(member)),
            setting: server.setting,
        }
    }
}
