//! The sets of error codes that callers branch on.

use crate::*;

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
    /// A database server did not accept a connection.
    DatabaseUnreachable,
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
            Self::DatabaseUnreachable => matches!(code, MSSQL_UNREACHABLE | POSTGRES_CONNECTION_FAILED),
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
