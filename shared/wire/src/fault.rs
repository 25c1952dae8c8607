//! Converts between a [`Fault`] (Baton's structured error) and a gRPC status.
//!
//! A "not the leader" response is a redirect, not an error: clients silently retry at the leader.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use baton_encoding::truncate_bytes;
use baton_model::outcome::Fault;
use btn::ErrorCodeClass;
use tonic::{Code, Status, metadata::MetadataValue};

/// The gRPC metadata key that carries a [`Fault`], encoded as JSON in URL-safe base64 without padding.
pub const FAULT_KEY: &str = "baton-fault";
/// The gRPC metadata key that redirects a client to the leader. The value is the leader's address, or empty if the
/// leader is unknown.
pub const LEADER_KEY: &str = "baton-leader";

/// The metadata key of a redirect that carries the leader's name, if the leader is active.
const ACTIVE_LEADER_KEY: &str = "baton-active-leader";
/// A leader is active if a quorum has confirmed it within this time. Clients rely on this bound.
pub const ACTIVE_LEADER_AGE_MAX: Duration = Duration::from_secs(2);

/// The metadata key that marks an error as based on the last known state of a coordinator without a quorum.
const STALE_KEY: &str = "baton-stale";

/// The maximum length of an error's text in gRPC metadata. Longer text is truncated, because HTTP/2 clients drop a call
/// whose headers exceed 16 KiB in total.
const TEXT_BYTES_MAX: usize = 4 * 1024;
/// The maximum length of the plain gRPC status message, which is meant for generic gRPC tools that cannot decode
/// Baton's error metadata.
const MESSAGE_BYTES_MAX: usize = 1024;

pub fn to_status(fault: &Fault) -> Status {
    let fault = Fault {
        code: fault.code.clone(),
        message: truncate_bytes(&fault.message, TEXT_BYTES_MAX),
        remedy: truncate_bytes(&fault.remedy, TEXT_BYTES_MAX),
    };
    let json = serde_json::to_vec(&fault).expect("a fault is three strings");
    let value = MetadataValue::try_from(URL_SAFE_NO_PAD.encode(json)).expect("base64 is plain ASCII");
    let mut status = Status::new(grpc_code(&fault), truncate_bytes(&fault.to_string(), MESSAGE_BYTES_MAX));
    status.metadata_mut().insert(FAULT_KEY, value);
    status
}

/// Extracts Baton's structured error from a gRPC status.
///
/// The error is normally in the metadata. A connection-level rejection has no such metadata, so its error is parsed
/// from the status message, which starts with the error code.
pub fn from_status(status: &Status) -> Option<Fault> {
    let carried = status.metadata().get(FAULT_KEY).and_then(|value| {
        let json = URL_SAFE_NO_PAD.decode(value.as_bytes()).ok()?;
        serde_json::from_slice(&json).ok()
    });
    carried.or_else(|| {
        let (code, message) = status.message().split_once(' ')?;
        let number = code.strip_prefix("BTN-")?;
        let is_code = number.len() == 4 && number.bytes().all(|byte| byte.is_ascii_digit());
        is_code.then(|| Fault::new(code, message, ""))
    })
}

/// Builds the gRPC status that redirects a client to the leader, with the leader's address if it is known.
pub fn not_leader(leader: Option<&str>) -> Status {
    let leader = leader.unwrap_or_default();
    let text = if leader.is_empty() {
        "this coordinator is not the leader, and no leader is known".into()
    } else {
        format!("the leader is {leader}")
    };
    let mut status = Status::new(Code::FailedPrecondition, text);
    // Omit an address that is not a valid header value.
    let value = MetadataValue::try_from(leader).unwrap_or(MetadataValue::from_static(""));
    status.metadata_mut().insert(LEADER_KEY, value);
    status
}

/// Adds to a redirect that its target is active. Without this mark, the target may be a leader that has died.
pub fn mark_active_leader(mut redirect: Status, name: &str) -> Status {
    if let Ok(name) = MetadataValue::try_from(name) {
        redirect.metadata_mut().insert(ACTIVE_LEADER_KEY, name);
    }
    redirect
}

/// Returns the name of a redirect's target, if it is marked as active.
pub fn active_leader_name(redirect: &Status) -> Option<String> {
    redirect.metadata().get(ACTIVE_LEADER_KEY)?.to_str().ok().map(str::to_owned)
}

/// Marks an error as based on stale state. A coordinator with a quorum may respond differently.
pub fn mark_stale(mut status: Status) -> Status {
    status.metadata_mut().insert(STALE_KEY, MetadataValue::from_static("true"));
    status
}

pub fn is_stale(status: &Status) -> bool {
    status.metadata().contains_key(STALE_KEY)
}

/// The target of a redirect to the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderRedirect {
    /// The leader's address.
    To(String),
    /// The responding coordinator does not know the leader.
    Unknown,
}

/// Returns the redirect carried by a status, if any.
pub fn redirect(status: &Status) -> Option<LeaderRedirect> {
    let value = status.metadata().get(LEADER_KEY)?.to_str().ok()?;
    Some(if value.is_empty() { LeaderRedirect::Unknown } else { LeaderRedirect::To(value.to_owned()) })
}

fn grpc_code(fault: &Fault) -> Code {
    match fault.code.as_str() {
        btn::NO_CLIENT_CERTIFICATE => Code::Unauthenticated,
        code if ErrorCodeClass::NotFound.contains(code) => Code::NotFound,
        code if ErrorCodeClass::PermissionDenied.contains(code) => Code::PermissionDenied,
        code if ErrorCodeClass::InvalidRequest.contains(code) || ErrorCodeClass::InvalidFile.contains(code) => {
            Code::InvalidArgument
        }
        _ => Code::FailedPrecondition,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_round_trips_through_grpc_status() {
        let cases = [
            ("BTN-0110", Code::NotFound),
            ("BTN-0111", Code::NotFound),
            ("BTN-0149", Code::InvalidArgument),
            ("BTN-0301", Code::Unauthenticated),
            ("BTN-0302", Code::PermissionDenied),
            ("BTN-0224", Code::PermissionDenied),
            ("BTN-0003", Code::InvalidArgument),
            ("BTN-0102", Code::FailedPrecondition),
            ("BTN-0310", Code::FailedPrecondition),
        ];
        for (code, expected) in cases {
            let fault = Fault::new(code, "größer als 3:\n\"line two\"", "Run \"baton plan\" again.");
            let status = to_status(&fault);
            assert_eq!(status.code(), expected, "{code}");
            assert_eq!(from_status(&status), Some(fault));
            assert_eq!(redirect(&status), None);
        }
    }

    #[test]
    fn long_fault_is_truncated_to_fit_http2_headers() {
        let fault = Fault::new("BTN-0102", "é".repeat(100_000), "x".repeat(100_000));
        let status = to_status(&fault);
        let carried: usize = status
            .metadata()
            .iter()
            .map(|entry| match entry {
                tonic::metadata::KeyAndValueRef::Ascii(_, value) => value.len(),
                tonic::metadata::KeyAndValueRef::Binary(_, value) => value.as_encoded_bytes().len(),
            })
            .sum();
        // Count the status message three times, because gRPC percent-encodes it and that can triple its size.
        assert!(carried + 3 * status.message().len() < 15 * 1024, "{carried}");
        let back = from_status(&status).expect("still a fault");
        assert!(back.message.starts_with("éé") && back.message.ends_with('…'));
    }

    #[test]
    fn fault_is_parsed_from_grpc_status_message_when_metadata_is_missing() {
        let status = Status::permission_denied("BTN-0302 this call is for an operator.");
        assert_eq!(from_status(&status), Some(Fault::new("BTN-0302", "this call is for an operator.", "")));
        for text in ["no code", "BTN-12 short", "BTN-01020 long", "BTN-abcd letters", "BTN-0102"] {
            assert_eq!(from_status(&Status::internal(text)), None, "{text}");
        }
    }

    #[test]
    fn leader_redirect_is_distinguished_from_error_status() {
        let to = not_leader(Some("127.0.0.1:7402"));
        assert_eq!(to.code(), Code::FailedPrecondition);
        assert_eq!(redirect(&to), Some(LeaderRedirect::To("127.0.0.1:7402".into())));
        assert_eq!(redirect(&not_leader(None)), Some(LeaderRedirect::Unknown));
        assert_eq!(from_status(&to), None);
        assert_eq!(redirect(&Status::unavailable("x")), None);
    }
}
