//! Looks up users through the host's name service (files, LDAP, …). A lookup may block on an unreachable directory
//! server, even for a local user. These functions allocate, so they must not be called between fork and exec.

use std::{collections::BTreeMap, ffi::CString, io, path::Path, time::Duration};

use nix::unistd::{Gid, Uid, User, getgrouplist};
use parking_lot::Mutex;

use super::blocking::{BlockingCallError, run_blocking_call};

/// An operating system user and its groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OsUser {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    pub home: String,
    pub groups: Vec<u32>,
}

/// The errors that libc returns for an unknown user. It returns the same ones if a directory server is unreachable.
const USER_NOT_FOUND_ERRNOS: [i32; 4] = [libc::ENOENT, libc::ESRCH, libc::EBADF, libc::EPERM];

/// The last successful lookup for each user name, used as a fallback when the name service does not respond.
static USER_CACHE: Mutex<BTreeMap<String, OsUser>> = Mutex::new(BTreeMap::new());

/// Like [`by_name`], without blocking the caller's thread. If the name service times out or gives no definite result,
/// falls back to the cache and then to the local files.
pub async fn find(name: &str, timeout: Duration) -> io::Result<Option<OsUser>> {
    find_by(name, timeout, look_up).await
}

async fn find_by(
    name: &str,
    timeout: Duration,
    look_up: impl FnOnce(&str) -> io::Result<Option<OsUser>> + Send + 'static,
) -> io::Result<Option<OsUser>> {
    let owned_name = name.to_owned();
    let result = run_blocking_call(timeout, move |call| {
        call.enter(Path::new(&format!("accounts/{owned_name}")))?;
        look_up(&owned_name)
    });
    let result = result
        .await
        .unwrap_or_else(|unresponsive: BlockingCallError| Err(io::Error::new(io::ErrorKind::TimedOut, unresponsive)));
    let cache = || USER_CACHE.lock();
    match result {
        Ok(Some(user)) => {
            cache().insert(name.to_owned(), user.clone());
            Ok(Some(user))
        }
        Ok(None) => {
            cache().remove(name);
            Ok(None)
        }
        Err(error) => {
            let cached = cache().get(name).cloned();
            match cached.or_else(|| parse_from_files(name, &read("/etc/passwd"), &read("/etc/group"))) {
                Some(user) => {
                    tracing::warn!(%error, user = name, "user lookup failed; using the cached or local entry");
                    Ok(Some(user))
                }
                None if error.raw_os_error().is_some_and(|number| USER_NOT_FOUND_ERRNOS.contains(&number)) => Ok(None),
                None => Err(error),
            }
        }
    }
}

fn read(path: &str) -> String {
    std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

/// Parses a user from the contents of `/etc/passwd` and `/etc/group`.
fn parse_from_files(name: &str, passwd: &str, group: &str) -> Option<OsUser> {
    let line = passwd.lines().find(|line| line.split(':').next() == Some(name))?;
    let fields: Vec<&str> = line.split(':').collect();
    let (uid, gid) = (fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?);
    let others = group.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        fields.get(3)?.split(',').any(|member| member == name).then(|| fields[2].parse().ok()).flatten()
    });
    let groups = std::iter::once(gid).chain(others).collect();
    Some(OsUser { name: name.to_owned(), uid, gid, home: (*fields.get(5)?).to_owned(), groups })
}

/// Returns the user's name from `/etc/passwd` for display, or the uid if it is not there.
pub fn display_name(uid: u32) -> String {
    name_in_passwd(uid, &read("/etc/passwd")).unwrap_or_else(|| uid.to_string())
}

fn name_in_passwd(uid: u32, passwd: &str) -> Option<String> {
    passwd.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        (fields.get(2)?.parse() == Ok(uid)).then(|| fields[0].to_owned())
    })
}

/// Whether this user name or uid is the agent's own user. Only the host's local files are consulted, because they are
/// always readable.
pub fn is_agent_user(name: &str) -> bool {
    let own = rustix::process::geteuid().as_raw();
    let passwd = read("/etc/passwd");
    let named = parse_from_files(name, &passwd, "").map(|user| user.uid);
    named.or_else(|| name.parse().ok()) == Some(own)
}

/// Looks up a user in `/etc/passwd` only. The result does not include supplementary groups.
pub fn find_local(name: &str) -> Option<OsUser> {
    parse_from_files(name, &read("/etc/passwd"), "")
}

/// Looks up a user by name, or by uid if the text is numeric and no such name exists. Blocks while a directory server
/// is unreachable; see [`find`].
pub fn by_name(name: &str) -> Option<OsUser> {
    look_up(name).ok().flatten()
}

fn look_up(name: &str) -> io::Result<Option<OsUser>> {
    let found = match (User::from_name(name)?, name.parse()) {
        (None, Ok(uid)) => User::from_uid(Uid::from_raw(uid))?,
        (named, _) => named,
    };
    let Some(user) = found else { return Ok(None) };
    let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid)?;
    Ok(Some(OsUser {
        name: user.name,
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
        home: user.dir.display().to_string(),
        groups: groups.into_iter().map(Gid::as_raw).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_lookup_accepts_name_or_uid() {
        let root = by_name("root").unwrap();
        assert_eq!((root.uid, root.gid, root.home.as_str()), (0, 0, "/root"));
        assert_eq!(by_name("0").as_ref(), Some(&root));
        assert!(root.groups.contains(&0));
        assert_eq!(by_name("no-such-user-here"), None);
    }

    #[tokio::test]
    async fn user_lookup_timeout_falls_back_to_cache_then_local_files() {
        const SHORT: Duration = Duration::from_millis(50);
        const LONG: Duration = Duration::from_secs(60);
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
        // Simulate a lookup that hangs, by opening a FIFO that has no writer.
        let hangs = || {
            let pipe = pipe.clone();
            move |_: &str| std::fs::File::open(pipe).map(|_| None)
        };
        let user = |name: &str| OsUser { name: name.into(), uid: 4711, gid: 7, home: "/".into(), groups: vec![7] };
        for name in ["remote", "left"] {
            let cached = user(name);
            assert_eq!(find_by(name, LONG, |_| Ok(Some(cached))).await.unwrap(), Some(user(name)));
        }
        assert_eq!(find_by("remote", SHORT, hangs()).await.unwrap(), Some(user("remote")));
        assert_eq!(find_by("root", SHORT, hangs()).await.unwrap().map(|root| root.uid), Some(0));
        // When the name service confirms that a user no longer exists, the user is removed from the cache.
        assert_eq!(find_by("left", LONG, |_| Ok(None)).await.unwrap(), None);
        for unknown in ["left", "nobody-knows"] {
            let error = find_by(unknown, SHORT, hangs()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}");
        }
        drop(std::fs::File::options().read(true).write(true).open(&pipe).unwrap());
    }

    #[test]
    fn user_groups_are_parsed_from_local_files() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\napp:x:990:991:The app,,,:/srv/app:/bin/false\n";
        let group = "root:x:0:\nssl-cert:x:113:postgres,app\napp:x:991:\napple:x:7:apple\n";
        let app = parse_from_files("app", passwd, group).unwrap();
        assert_eq!((app.uid, app.gid, app.home.as_str(), app.groups), (990, 991, "/srv/app", vec![991, 113]));
        assert_eq!(parse_from_files("ap", passwd, group), None);
        assert_eq!((name_in_passwd(990, passwd).as_deref(), name_in_passwd(991, passwd)), (Some("app"), None));
    }
}
