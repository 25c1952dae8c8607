//! The private certificate authority (CA) of an installation.
//!
//! Anyone with `ca-key.pem` can issue any identity. The CA is therefore never a network service, and no coordinator or
//! agent holds its key.

mod authority;
mod issued;

mod invitation;
mod request;
mod signing;
mod ledger;
mod rotation;

use std::path::PathBuf;
use std::time::Duration;

use crate::identity::IdentityNameError;
use crate::tls::TlsError;

pub use authority::{CaOptions, CertificateAuthority, CertificateOptions};
pub use invitation::EnrollmentInvitation;
pub use issued::IssuedCertificate;
pub use ledger::{CaLedger, LEDGER_FILE};
pub use request::KeyAwaitingCertificate;
pub(crate) use request::discard_stale_pending_key;
pub use rotation::{CaRotation, CaTrustState};
pub use signing::{CertificateSigningDecision, CertificateSigningRejection};

/// The CA certificate, in the CA directory and in each identity directory.
pub const CA_CERTIFICATE_FILE: &str = "ca.pem";
/// The CA's private key, stored only in the CA directory.
pub const CA_KEY_FILE: &str = "ca-key.pem";
/// The certificate of an identity.
pub const CERTIFICATE_FILE: &str = "cert.pem";
/// The key of an identity.
pub const KEY_FILE: &str = "key.pem";
/// The file for the new private key during a certificate renewal. It is kept until the new certificate is installed.
pub const NEXT_KEY_FILE: &str = "next-key.pem";

/// The default validity of a CA certificate.
pub const CA_VALIDITY_DEFAULT: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The default validity of a certificate.
pub const CERTIFICATE_VALIDITY_DEFAULT: Duration = Duration::from_secs(365 * 86_400);
/// Certificates are backdated by this much, so that hosts with slow clocks accept them.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3_600);

/// An error from a CA operation.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// An invalid identity name.
    #[error("BTN-0310 cannot create the certificate: {0}")]
    Name(#[from] IdentityNameError),
    /// A name that is neither a DNS name nor an IP address.
    #[error("BTN-0311 invalid certificate address `{0}`: expected a DNS name or an IP address")]
    AlternativeName(String),
    /// A coordinator certificate was requested without a DNS name or IP address, so no client could verify it.
    #[error("BTN-0312 a coordinator certificate needs at least one DNS name or IP address that clients connect to")]
    NoAlternativeName,
    /// The file exists already.
    #[error("BTN-0313 the file {} already exists and will not be overwritten. Choose another directory, or move it away first", .0.display())]
    Exists(PathBuf),
    /// The target directory holds a key that does not match the certificate request.
    #[error(
        "BTN-0313 the existing key {} does not match the certificate request and will not be overwritten. \
         Choose another directory, or move the key away first",
        .0.display()
    )]
    KeyMismatch(PathBuf),
    /// The certificate would expire after its CA.
    #[error(
        "BTN-0314 the certificate would be valid until {wanted}, but the CA expires on {authority}. Request \
         a shorter validity, or rotate the CA: see \"baton ca replace --help\""
    )]
    OutlivesAuthority {
        /// The requested expiry time.
        wanted: String,
        /// The CA's expiry time.
        authority: String,
    },
    /// The validity period is out of range.
    #[error("BTN-0315 invalid validity period {0:?}: it must be between one minute and 100 years")]
    Validity(Duration),
    /// A CA file has invalid content.
    #[error("BTN-0316 cannot use the certificate authority file {}: {reason}", .path.display())]
    Unusable {
        /// The path of the invalid CA file.
        path: PathBuf,
        /// Why the file is invalid.
        reason: String,
    },
    /// A certificate request that cannot be signed.
    #[error("BTN-0317 the certificate request cannot be signed: {0}")]
    Request(String),
    /// A file could not be read or written.
    #[error("BTN-0318 cannot {verb} {}: {source}", .path.display())]
    File {
        /// The operation that failed.
        verb: &'static str,
        /// The file involved.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The enrollment invitation token is malformed, or was issued for another kind of identity.
    #[error("BTN-0326 invalid invitation: {0}. Copy the entire line that \"baton ca invite\" printed on the CA host")]
    Invitation(String),
    /// The invitation is not valid at this time. Either it has expired, or this host's clock is wrong.
    #[error(
        "BTN-0326 the invitation is valid from {begins} to {ends}, but this host's clock shows {now}. \
         Correct the clock if it is wrong; otherwise create a new invitation"
    )]
    Outdated {
        /// The start of the invitation's validity.
        begins: String,
        /// The end of the invitation's validity.
        ends: String,
        /// This host's time.
        now: String,
    },
    /// The CA rejected the request. The message starts with an error code.
    #[error("{0}")]
    Refused(String),
    /// The returned certificate does not match the request.
    #[error("BTN-0330 the response to the certificate request was rejected: {0}")]
    InvalidResponse(String),
    /// The CA has been rotated out and no longer signs certificates.
    #[error(
        "BTN-0338 the CA in {} has been replaced and no longer signs certificates. Use --ca to select the \
         new CA in {}",
        .authority.display(), .by.display()
    )]
    Replaced {
        /// The old CA's directory.
        authority: PathBuf,
        /// The new CA's directory.
        by: PathBuf,
    },
    /// The requested CA rotation is not possible.
    #[error("BTN-0339 cannot replace the CA: {0}. See \"baton ca replace --help\"")]
    Rotation(String),
    /// The requester's own certificate or key cannot be used.
    #[error(transparent)]
    Identity(#[from] TlsError),
    /// A cryptographic operation failed for a reason unrelated to the input.
    #[error("BTN-0319 cannot create the certificate: {0}")]
    Crypto(#[from] rcgen::Error),
}
