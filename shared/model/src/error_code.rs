//! Names and classes for the error codes that callers branch on.
//!
//! Code compares an error's code with a constant or a class from this file, never with a string literal. The
//! catalogue in `cli/console/errors` explains each code.

pub const MEMBER_DETACHED: &str = "BTN-0103";
pub const TARGET_LOST: &str = "BTN-0104";
pub const WINDOW_CLOSED: &str = "BTN-0105";
pub const NO_SUCH_RUNBOOK: &str = "BTN-0109";
pub const NO_SUCH_GROUP: &str = "BTN-0110";
pub const NO_SUCH_RUN: &str = "BTN-0111";
pub const INVALID_INPUTS: &str = "BTN-0130";
pub const TARGET_INELIGIBLE: &str = "BTN-0133";
pub const NO_ELIGIBLE_TARGET: &str = "BTN-0134";
pub const AMBIGUOUS_TARGET: &str = "BTN-0135";
pub const REQUIREMENTS_NOT_MET: &str = "BTN-0139";
pub const HOST_UNREACHABLE: &str = "BTN-0140";
pub const HOST_TIMED_OUT: &str = "BTN-0141";
pub const INVALID_NAME: &str = "BTN-0145";
pub const DEPENDS_ON_EARLIER_STEPS: &str = "BTN-0146";
pub const NO_GROUP_FILE: &str = "BTN-0147";
pub const PLAN_MISSING: &str = "BTN-0148";
pub const UNKNOWN_REQUEST: &str = "BTN-0149";
pub const INVALID_AGENT_MESSAGE: &str = "BTN-0153";
pub const SAMPLE_DISCARDED: &str = "BTN-0173";
pub const ROLE_MOVED_EXTERNALLY: &str = "BTN-0178";
pub const FAULT_TOLERANCE_REDUCED: &str = "BTN-0196";
pub const ACCESS_DENIED: &str = "BTN-0224";
pub const NO_NOTIFICATIONS: &str = "BTN-0241";
pub const NO_SUCH_CHANNEL: &str = "BTN-0249";
pub const CONFIGURATION_DRIFT: &str = "BTN-0261";
pub const STANDBY_NOT_READY: &str = "BTN-0262";
pub const INVALID_SITE_REQUEST: &str = "BTN-0271";
pub const DEPENDENCY_CANNOT_MOVE: &str = "BTN-0277";
pub const NO_CLIENT_CERTIFICATE: &str = "BTN-0301";
pub const HOST_ACCESS_DENIED: &str = "BTN-0341";
pub const STALE_LEADER: &str = "BTN-0431";
pub const UNANNOUNCED_LEADER: &str = "BTN-0432";
pub const RUN_FINISHED: &str = "BTN-0433";
pub const TASK_FINISHED: &str = "BTN-0434";
pub const STALE_ORDER: &str = "BTN-0435";
pub const AGENT_BUSY: &str = "BTN-0438";
pub const PROGRAM_NOT_STARTED: &str = "BTN-0441";
pub const PROCESS_TREE_KILLED: &str = "BTN-0442";
pub const SERVER_TOO_OLD: &str = "BTN-0479";
pub const NO_SUCH_SERVICE: &str = "BTN-0502";
pub const REPLICATION_CONNECTION_FAILED: &str = "BTN-0840";
pub const POSTGRES_CONNECTION_FAILED: &str = "BTN-0710";
pub const NO_COORDINATOR_REACHABLE: &str = "BTN-0803";
pub const NO_LEADER: &str = "BTN-0804";

/// A set of error codes that callers treat alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCodeClass {
    /// A YAML file is invalid in itself, regardless of the cluster's state.
    InvalidFile,
    /// The request is malformed: an invalid name or an unknown verb.
    InvalidRequest,
    NotFound,
    /// The caller lacks permission for this call, because of its certificate's kind or role, or because of the access
    /// file.
    PermissionDenied,
    /// Any problem with certificates, identities or local configuration.
    Identity,
    /// The host's policy rejects the action, or a secret is missing. Nothing was attempted.
    RejectedByHost,
    /// The host rejects the action, and no earlier step of a run could change that.
    PermanentlyRejectedByHost,
    /// A query failed because of its own settings, such as its CA file, login or parameters, and not because of a
    /// server problem. Queries that were cancelled, or rejected for having side effects, also belong here.
    InvalidQuery,
    /// A run cannot start, and the cause already has its own alert.
    AlertedSeparately,
}

impl ErrorCodeClass {
    pub fn contains(self, code: &str) -> bool {
        let number = code.strip_prefix("BTN-").and_then(|digits| digits.parse::<u16>().ok());
        match self {
            Self::InvalidFile => matches!(number, Some(0..=99)),
            Self::InvalidRequest => {
                matches!(
                    code,
                    INVALID_NAME
                        | NO_GROUP_FILE
                        | PLAN_MISSING
                        | UNKNOWN_REQUEST
                        | INVALID_AGENT_MESSAGE
                        | INVALID_SITE_REQUEST
                )
            }
            Self::NotFound => {
                matches!(code, NO_SUCH_RUNBOOK | NO_SUCH_GROUP | NO_SUCH_RUN | NO_NOTIFICATIONS | NO_SUCH_CHANNEL)
            }
            Self::PermissionDenied => {
                matches!(code, ACCESS_DENIED | HOST_ACCESS_DENIED) || matches!(number, Some(302..=309))
            }
            Self::Identity => matches!(number, Some(300..=399)),
            Self::RejectedByHost => matches!(number, Some(400..=429 | 543 | 571 | 591 | 619 | 844)),
            Self::PermanentlyRejectedByHost => {
                matches!(number, Some(401..=407 | 410 | 420..=429 | 543 | 571 | 591 | 619 | 844))
            }
            Self::InvalidQuery => matches!(
                number,
                Some(420..=423 | 477..=478 | 602..=603 | 612..=615 | 620..=622 | 711 | 715 | 717 | 722 | 724..=725)
            ),
            Self::AlertedSeparately => matches!(
                code,
                MEMBER_DETACHED
                    | TARGET_LOST
                    | TARGET_INELIGIBLE
                    | NO_ELIGIBLE_TARGET
                    | HOST_UNREACHABLE
                    | ROLE_MOVED_EXTERNALLY
                    | CONFIGURATION_DRIFT
                    | STANDBY_NOT_READY
            ),
        }
    }
}
