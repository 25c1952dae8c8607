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

#[cfg(test)]
mod test_binder {
    crate::test_binder!(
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
