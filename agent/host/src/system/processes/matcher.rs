//! Matches processes against a runbook's process selector (program, arguments and user).
//!
//! The details of a process that is hung in the kernel cannot be read, so the agent may not know whether the process
//! matches. The agent does not kill such a process on a guess, and does not report that it has exited.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_model::action::process::ProcessSelector;
use tokio::sync::OnceCell;

use super::{
    super::{blocking::BlockingCallError, users},
    ProcessInfo,
};
use crate::system::real_path::{PathAccessHook, real_path};

/// Timeout for looking up a user in the directory service. If it expires, the cached result of an earlier lookup is
/// used.
const USER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a process selector cannot be used to search for processes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProcessSelectorError {
    #[error("the selector has no program, arguments or user, so it would match every process")]
    Empty,
    #[error("user {0:?} does not exist on this host")]
    NoSuchUser(String),
    #[error("cannot look up user {user:?}: {reason}")]
    UnknownUser { user: String, reason: String },
    #[error(transparent)]
    Unresponsive(#[from] BlockingCallError),
}

/// A validated process selector.
#[derive(Debug, Clone)]
pub struct ProcessMatcher {
    program: Option<String>,
    arguments_contain: Option<String>,
    user: Option<String>,
    /// The user's id, once it has been looked up.
    uid: OnceCell<u32>,
}

impl ProcessMatcher {
    /// Creates a matcher. Fails if the selector has no program, arguments or user, because it would match every
    /// process.
    pub fn new(selector: &ProcessSelector) -> Result<Self, ProcessSelectorError> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let (program, arguments_contain) = (given(&selector.program), given(&selector.arguments_contain));
        let user = given(&selector.user);
        if program.is_none() && arguments_contain.is_none() && user.is_none() {
            return Err(ProcessSelectorError::Empty);
        }
        Ok(Self { program, arguments_contain, user, uid: OnceCell::new() })
    }

    /// The id of the selector's user, if it names one.
    pub(super) async fn uid(&self) -> Result<Option<u32>, ProcessSelectorError> {
        let Some(user) = &self.user else { return Ok(None) };
        let look_up = || async move {
            match users::find(user, USER_LOOKUP_TIMEOUT).await {
                Ok(Some(found)) => Ok(found.uid),
                Ok(None) => Err(ProcessSelectorError::NoSuchUser(user.clone())),
                Err(error) => Err(ProcessSelectorError::UnknownUser { user: user.clone(), reason: error.to_string() }),
            }
        };
        self.uid.get_or_try_init(look_up).await.copied().map(Some)
    }

    /// Resolves symlinks in the program's path, for one scan of the process table.
    pub(super) fn resolved(&self, uid: Option<u32>, enter: PathAccessHook<'_>) -> ResolvedProcessMatcher<'_> {
        let timeout_error = Cell::new(None);
        let recording_enter = |path: &Path| enter(path).inspect_err(|error| timeout_error.set(Some(error.to_string())));
        let by_path = self.program.as_deref().map(Path::new).filter(|program| program.is_absolute());
        let resolved_path = by_path.and_then(|program| real_path(program, &recording_enter).ok());
        ResolvedProcessMatcher { matcher: self, resolved_path, uid, resolve_error: timeout_error.take() }
    }
}

/// A process matcher whose program path has had its symlinks resolved, and whose user has been looked up.
pub(super) struct ResolvedProcessMatcher<'a> {
    matcher: &'a ProcessMatcher,
    resolved_path: Option<PathBuf>,
    uid: Option<u32>,
    /// Why the symlinks could not be fully resolved.
    pub resolve_error: Option<String>,
}

impl ResolvedProcessMatcher<'_> {
    pub fn matches(&self, process: &ProcessInfo) -> bool {
        let ProcessMatcher { program, arguments_contain, .. } = self.matcher;
        program.as_deref().is_none_or(|program| process.is_program(program, self.resolved_path.as_deref()))
            && arguments_contain.as_deref().is_none_or(|text| process.command_line().contains(text))
            && self.uid.is_none_or(|uid| process.uid == uid)
    }

    /// Whether a hung process might match the selector. Its command line cannot be read, so only its user and
    /// executable are compared.
    ///
    /// Returns false if the user differs, or if the executable is neither the selector's program nor an interpreter.
    /// This also excludes a process that has only renamed itself to the program's name.
    pub fn may_match(&self, process: &ProcessInfo) -> bool {
        let may_run = |program: &str| {
            process.executable.is_none()
                || process.is_interpreter()
                || process.is_program(program, self.resolved_path.as_deref())
        };
        process.unreadable
            && self.matcher.program.as_deref().is_none_or(may_run)
            && self.uid.is_none_or(|uid| process.uid == uid)
    }
}
