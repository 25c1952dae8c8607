//! Looks up users on Windows, where they are identified by a SID such as `S-1-5-18` that survives a rename.
//!
//! A lookup may need a domain controller, which may not respond. Each SID is mapped to a synthetic uid, valid only
//! within this process, so that users can be compared as on Linux.

use std::{io, path::Path, ptr, time::Duration};

use baton_platform::private_files;
use parking_lot::Mutex;
use windows_sys::Win32::{
    Foundation::{ERROR_INSUFFICIENT_BUFFER, ERROR_NONE_MAPPED},
    Security::{LookupAccountNameW, SID_NAME_USE},
};

use super::blocking::{BlockingCallError, run_blocking_call};

/// A Windows user. `gid` and `groups` are unused, because Windows groups have no numeric ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OsUser {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    pub home: String,
    pub groups: Vec<u32>,
}

/// The uid reported for a process whose owner is unknown.
pub const UNKNOWN_UID: u32 = u32::MAX;

/// The built-in Windows service accounts and their SIDs. These names work in every system language.
const WELL_KNOWN_ACCOUNTS: [(&str, &str); 3] =
    [("SYSTEM", "S-1-5-18"), ("LocalService", "S-1-5-19"), ("NetworkService", "S-1-5-20")];

/// All SIDs seen so far. A SID's index in this table is its synthetic uid.
static SID_TABLE: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Returns the synthetic uid of a SID, assigning a new one if needed.
pub fn uid_of_sid(sid: &str) -> u32 {
    let mut table = SID_TABLE.lock();
    let number = table.iter().position(|known| known == sid).unwrap_or_else(|| {
        table.push(sid.to_owned());
        table.len() - 1
    });
    u32::try_from(number).unwrap_or(UNKNOWN_UID)
}

/// Looks up a user by name on a separate thread with a timeout, so that the caller never hangs.
pub async fn find(name: &str, timeout: Duration) -> io::Result<Option<OsUser>> {
    let account = name.to_owned();
    let result = run_blocking_call(timeout, move |call| {
        call.enter(Path::new(&format!("accounts/{account}")))?;
        look_up(&account)
    });
    result.await.unwrap_or_else(|error: BlockingCallError| Err(io::Error::new(io::ErrorKind::TimedOut, error)))
}

/// A user's name for messages, or the SID.
pub fn display_name(uid: u32) -> String {
    let sid = SID_TABLE.lock().get(uid as usize).cloned();
    let sid = sid.unwrap_or_else(|| "nobody".to_owned());
    let known = WELL_KNOWN_ACCOUNTS.iter().find(|(_, known)| *known == sid);
    known.map_or(sid, |(name, _)| (*name).to_owned())
}

/// Whether this name is the agent's user. May query a domain controller.
pub fn is_agent_user(name: &str) -> bool {
    let agent_uid = agent_uid();
    let known =
        WELL_KNOWN_ACCOUNTS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, sid)| uid_of_sid(sid));
    known.or_else(|| by_name(name).map(|user| user.uid)) == Some(agent_uid)
}

/// Returns the synthetic uid of the user that the agent runs as.
pub fn agent_uid() -> u32 {
    private_files::own_user().map_or(UNKNOWN_UID, |sid| uid_of_sid(&sid))
}

/// Always returns `None`, because Windows has no equivalent of `/etc/passwd`.
pub fn find_local(_: &str) -> Option<OsUser> {
    None
}

/// Finds a user by name. May block until a domain controller times out; see [`find`].
pub fn by_name(name: &str) -> Option<OsUser> {
    look_up(name).ok().flatten()
}

fn look_up(name: &str) -> io::Result<Option<OsUser>> {
    if let Some((known, sid)) = WELL_KNOWN_ACCOUNTS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
        return Ok(Some(user(known, sid)));
    }
    let wide: Vec<u16> = name.encode_utf16().chain([0]).collect();
    let (mut id, mut domain) = ([0_u64; 16], vec![0_u16; 1024]);
    let (mut id_bytes, mut domain_length) = (size_of_val(&id) as u32, domain.len() as u32);
    let mut kind: SID_NAME_USE = 0;
    // SAFETY: the name is NUL-terminated, and the buffers are as long as stated.
    let result = unsafe {
        LookupAccountNameW(
            ptr::null(),
            wide.as_ptr(),
            id.as_mut_ptr().cast(),
            &mut id_bytes,
            domain.as_mut_ptr(),
            &mut domain_length,
            &mut kind,
        )
    };
    if result == 0 {
        let error = io::Error::last_os_error();
        return match error.raw_os_error().map(i32::cast_unsigned) {
            Some(ERROR_NONE_MAPPED) => Ok(None),
            Some(ERROR_INSUFFICIENT_BUFFER) => Err(io::Error::other("the account's SID or domain name is too long")),
            _ => Err(error),
        };
    }
    // SAFETY: the call above has filled in the SID.
    let sid = unsafe { private_files::name_of(id.as_mut_ptr().cast()) }?;
    Ok(Some(user(name, &sid)))
}

fn user(name: &str, sid: &str) -> OsUser {
    OsUser { name: name.to_owned(), uid: uid_of_sid(sid), gid: 0, home: String::new(), groups: Vec::new() }
}
