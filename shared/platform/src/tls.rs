//! Mutual TLS 1.3 between the processes of one Baton installation, with certificates from its private CA.
//!
//! There is no option to allow TLS 1.2, anonymous clients or the system certificate store.
//!
//! A process loads its certificate, key and trusted CAs ([`TlsMaterial`]) from a directory into a
//! [`ReloadableTlsIdentity`]. Servers wrap a [`crate::listen::ConnectionListener`] in [`IncomingTlsConnections`].
//! Clients wrap a [`crate::dial::Dialer`] in a [`MtlsConnector`].

mod connector;
mod credentials;
mod incoming;
mod material;
mod reloadable;
mod trusted;

use std::path::PathBuf;

pub use connector::{ConnectOptions, ConnectedCoordinatorName, MtlsConnector};
pub use credentials::PemCredentials;
pub(crate) use credentials::certificate_matches_key;
pub use incoming::{AcceptedStream, IncomingTlsConnections, TlsAcceptOptions, TlsConnection};
pub use material::TlsMaterial;
pub(crate) use material::{fingerprint, verify_against_ca};
pub use reloadable::{CertificateReloadOutcome, RELOAD_PERIOD_DEFAULT, ReloadableTlsIdentity};
pub use trusted::StreamBoundToCertificate;

/// Why an identity directory cannot be used, or a connection cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file could not be read.
    #[error(
        "BTN-0303 cannot read {}: {source}. An identity directory must contain ca.pem, cert.pem and key.pem; see \"baton ca --help\"",
        .path.display()
    )]
    Read {
        /// The path of the file that could not be read.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file's content cannot be used.
    #[error("BTN-0304 cannot use the TLS identity file {}: {reason}", .path.display())]
    Unusable {
        /// The path of the invalid file.
        path: PathBuf,
        /// Why the file is invalid.
        reason: String,
    },
    /// rustls rejected the certificate and key.
    #[error("BTN-0304 cannot use the TLS certificate and key in {}: {source}", .directory.display())]
    Refused {
        /// The identity directory.
        directory: PathBuf,
        /// The underlying rustls error.
        source: rustls::Error,
    },
}

/// The ALPN protocol ID of HTTP/2, the only protocol offered. Without it, gRPC clients abort after the TLS handshake.
const ALPN: &[u8] = b"h2";

/// Installs aws-lc-rs as the process-wide default crypto provider. Call it first in every `main`. Idempotent.
pub fn install_crypto_provider() {
    // Ignore the error, which only means that a crypto provider is already installed. It must be aws-lc-rs, because no
    // other provider is linked.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}
