//! The ways in which a secondary replica can be unfit, and how to cause and repair each on the simulator.

use baton_lab::{
    machine::Fleet,
    sqlserver::{
        Control, SERVICE,
        control::{StatementFault, What},
        world::{World, database::State, fault::Clients},
    },
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The instance is not running.
    Stopped,
    /// The instance accepts connections and responds to nothing.
    Frozen,
    /// The link to the primary is down.
    Disconnected,
    /// The secondary stays connected, but its redo makes no progress.
    RedoStalled,
    /// The secondary stays connected, but receives no log.
    SendStalled,
    Suspended,
    Suspect,
    /// The database has left the availability group on this replica.
    NotJoined,
}

/// One database of a secondary replica.
pub struct Secondary<'a> {
    pub fleet: &'a Fleet,
    pub control: &'a Control,
    pub machine: &'a str,
    pub instance: &'a str,
    pub primary: &'a str,
    pub database: &'a str,
}

impl Fault {
    /// The assessment that status must show, and a part of its reason.
    pub fn expected_status(self) -> (&'static str, &'static str) {
        match self {
            Fault::Stopped | Fault::Frozen => ("unknown", ""),
            Fault::Disconnected => ("not_ready", "connected"),
            Fault::RedoStalled | Fault::SendStalled => ("lagging", ""),
            Fault::Suspended => ("not_ready", "suspended"),
            Fault::Suspect => ("not_ready", "SUSPECT"),
            Fault::NotJoined => ("not_ready", "not joined"),
        }
    }
}

impl Secondary<'_> {
    pub fn inject(&self, fault: Fault) {
        let (instance, database) = (self.instance, self.database);
        match fault {
            Fault::Stopped => assert!(self.fleet.kill(self.machine, SERVICE).expect("killed")),
            // SIGSTOP could stop the process while it holds the lock that all simulated instances share.
            Fault::Frozen => self.change(|world| {
                world.clients.insert(instance.to_owned(), Clients::Silent);
                world.cut_link(self.primary, instance);
            }),
            Fault::Disconnected => self.control.cut_link(self.primary, instance).expect("cut"),
            Fault::RedoStalled => self.control.set_redo_limit(instance, Some(0)).expect("limited"),
            Fault::SendStalled => self.control.set_send_limit(instance, Some(0)).expect("limited"),
            Fault::Suspended => self.change(|world| world.suspend_movement(instance, database).expect("suspended")),
            Fault::Suspect => self.set_state(State::Suspect),
            Fault::NotJoined => self.change(|world| world.leave_group(instance, database).expect("left")),
        }
    }

    pub async fn repair(&self, fault: Fault) {
        let (instance, database) = (self.instance, self.database);
        match fault {
            Fault::Stopped => drop(self.fleet.service(self.machine, SERVICE, "start").await.expect("started")),
            Fault::Frozen | Fault::Disconnected | Fault::RedoStalled | Fault::SendStalled => {
                self.control.heal().expect("healed");
            }
            Fault::Suspended => self.change(|world| world.resume_movement(instance, database).expect("resumed")),
            Fault::Suspect => self.set_state(State::Online),
            Fault::NotJoined => panic!("an unjoined database needs a reseed"),
        }
    }

    fn set_state(&self, state: State) {
        self.change(|world| {
            let server = world.servers.get_mut(self.instance).expect("the instance");
            server.databases.get_mut(self.database).expect("the database").state = state;
        });
    }

    fn change(&self, change: impl FnOnce(&mut World)) {
        self.control.change(change).expect("the simulator's state");
    }
}

/// Lowers SESSION_TIMEOUT from 10 s, so that a cut link is noticed sooner.
pub fn shorten_session_timeout(control: &Control) {
    let shorten = |world: &mut World| {
        for group in world.groups.values_mut() {
            let configs = group.replicas.values_mut().map(|replica| &mut replica.known).chain([&mut group.store]);
            configs.flat_map(|config| config.members.values_mut()).for_each(|one| one.session_timeout_seconds = 2);
        }
    };
    control.change(shorten).expect("the simulator's state");
}

/// Makes the instance refuse the next planned failover with error 41142.
pub fn refuse_next_failover(control: &Control, instance: &str) {
    let fault = StatementFault {
        instance: Some(instance.to_owned()),
        statement: "] failover".to_owned(),
        times: Some(1),
        what: What::Refuse { number: 41142, text: None },
    };
    control.add_fault(fault).expect("the simulator's state");
}
