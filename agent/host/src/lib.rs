//! Access to a host under its policy, and the actions that need no database client or file editor.
//!
//! This crate does not decide whether an action may run. The caller handles task dispatch, fencing tokens, leases and
//! the agent's on-disk journal. The modules below are listed in the best order for reading them.

pub mod policy;
pub mod secrets;
pub mod output;
pub mod system;
pub mod action;
pub mod probe_result;
pub mod sanitize;
pub mod runner;

// As a dependency, the kit would bring a second copy of this crate's types.
#[cfg(test)]
extern crate self as baton_agent_host;
#[cfg(test)]
#[path = "../../../tests/support/action-kit/src/lib.rs"]
#[macro_use]
mod test_support;

#[cfg(test)]
mod test_binder {
    test_binder!(
        DnsRecord,
        ExecCheck,
        ExecPowershell,
        ExecRun,
        HostRoom,
        HttpRequest,
        NetVirtualIp,
        ProcessStop,
        ServiceRestart,
        ServiceRunning,
        ServiceStart,
        ServiceStop,
        ServiceStopped,
        WaitHttp,
        WaitLog,
        WaitPause,
        WaitTcp,
        WaitUntil
    );
}
