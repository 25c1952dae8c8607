//! TLS client for connecting to managed components, such as an HTTP endpoint or a PostgreSQL server. It decides which
//! certificates are accepted and explains rejections.
//!
//! It is more permissive than the TLS between Baton's own processes (`platform/src/tls.rs`): a managed component may
//! use TLS 1.2, its own private CA or a self-signed certificate. After a certificate is rejected, the client never
//! retries without verification.

use std::{io, path::Path, sync::Arc};

use baton_platform::{dial::ByteStream, system_roots};
use parking_lot::Mutex;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
};

use super::blocking;

/// Performs the TLS handshake with `host`. With `ca_file`, only its CAs are trusted. With `verify: false`, any
/// certificate is accepted.
pub async fn handshake<S: ByteStream>(
    stream: S,
    host: &str,
    ca_file: Option<&str>,
    verify: bool,
) -> io::Result<TlsStream<S>> {
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::other(format!("{host:?} is not a valid TLS server name")))?;
    let trust = match (verify, ca_file) {
        (false, _) => TlsTrustConfig::accept_any().map_err(io::Error::other)?,
        (true, Some(path)) => {
            TlsTrustConfig::from_ca_file(path).await.map_err(|reason| ca_file_error(path, &reason))?
        }
        (true, None) => {
            let roots = blocking::run_blocking_call(blocking::IO_TIMEOUT, |_| system_roots::roots()).await;
            TlsTrustConfig::new(Some(roots.map_err(io::Error::other)??), Vec::new()).map_err(io::Error::other)?
        }
    };
    let result = TlsConnector::from(Arc::new(trust.config.clone())).connect(name, stream).await;
    result.map_err(|error| match trust.take_rejection() {
        Some(rejection) => io::Error::new(error.kind(), format!("its certificate is not trusted: {rejection}")),
        None => io::Error::new(error.kind(), format!("TLS handshake failed: {error}")),
    })
}

/// Decides which certificates a connection accepts.
pub struct TlsTrustConfig {
    pub config: ClientConfig,
    verifier: Arc<CertificateVerifier>,
}

impl TlsTrustConfig {
    /// Accepts a server certificate if it is signed by a CA in this file, or is itself in the file. Returns an error if
    /// the file cannot be used.
    pub async fn from_ca_file(ca_file: &str) -> Result<Self, String> {
        let text = blocking::read(Path::new(ca_file)).await.map_err(|error| error.to_string())?;
        let CaBundle { roots, certificates } = parse_ca_bundle(&text)?;
        Self::new(Some(Arc::new(roots)), certificates)
    }

    /// Accepts any certificate: the connection is encrypted, but the server is not identified.
    pub fn accept_any() -> Result<Self, String> {
        Self::new(None, Vec::new())
    }

    /// `roots` holds the trusted CAs; if it is `None`, any certificate is accepted. `named` holds the certificates in
    /// the CA file, which a server may also present as its own.
    fn new(roots: Option<Arc<RootCertStore>>, named: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let inner = roots.map(|roots| WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build());
        let inner = inner.transpose().map_err(|error| error.to_string())?;
        let verifier = Arc::new(CertificateVerifier {
            inner,
            pinned: named,
            provider: provider.clone(),
            last_rejection: Mutex::default(),
        });
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_no_client_auth();
        Ok(Self { config, verifier })
    }

    /// Returns why the last certificate was rejected, with that certificate's details.
    pub fn take_rejection(&self) -> Option<String> {
        self.verifier.last_rejection.lock().take()
    }
}

fn ca_file_error(path: &str, reason: &str) -> io::Error {
    io::Error::other(format!("cannot use CA file {path}: {reason}"))
}

/// The certificates parsed from a PEM CA file.
struct CaBundle {
    roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

fn parse_ca_bundle(text: &[u8]) -> Result<CaBundle, String> {
    let (mut roots, mut certificates) = (RootCertStore::empty(), Vec::new());
    let mut last = None;
    for certificate in CertificateDer::pem_slice_iter(text) {
        let certificate = certificate.map_err(|error| error.to_string())?;
        // Skip an unusable certificate, as a system CA bundle may contain one. The other certificates are still
        // trusted.
        last = roots.add(certificate.clone()).err().or(last);
        certificates.push(certificate);
    }
    match (roots.is_empty(), last) {
        (false, _) => Ok(CaBundle { roots, certificates }),
        (true, Some(error)) => Err(error.to_string()),
        (true, None) => Err("the file contains no certificate".to_owned()),
    }
}

/// Verifies certificates if there are CAs to verify against, and records the reason for a rejection. Handshake
/// signatures are always verified.
#[derive(Debug)]
struct CertificateVerifier {
    inner: Option<Arc<WebPkiServerVerifier>>,
    /// The certificates in the CA file (`ca_file`). A server may present one of them as its own certificate.
    pinned: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
    last_rejection: Mutex<Option<String>>,
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(inner) = &self.inner else { return Ok(ServerCertVerified::assertion()) };
        let verified = inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        let verified = verified.or_else(|error| match error {
            // Accept a server certificate that is itself listed in the CA file, as OpenSSL and curl do. This is needed
            // because "openssl req -x509" creates a CA certificate, which servers often use as their own. The validity
            // period was already checked above.
            Error::InvalidCertificate(reason)
                if (is_ca_used_as_end_entity(&reason) || is_name_mismatch(&reason)) && self.is_pinned(end_entity) =>
            {
                verify_name(end_entity, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            error => Err(error),
        });
        verified.inspect_err(|error| {
            let reason = match error {
                Error::InvalidCertificate(reason) => describe_rejection(reason),
                other => other.to_string(),
            };
            let message =
                format!("{reason} (requested name {}; {})", server_name.to_str(), describe_certificate(end_entity));
            *self.last_rejection.lock() = Some(message);
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl CertificateVerifier {
    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        self.pinned.iter().any(|named| named.as_ref() == certificate.as_ref())
    }
}

/// Whether the server presents a CA certificate as its own. rustls has no variant for this error.
fn is_ca_used_as_end_entity(reason: &CertificateError) -> bool {
    matches!(reason, CertificateError::Other(other) if other.0.to_string() == "CaUsedAsEndEntity")
}

fn is_name_mismatch(reason: &CertificateError) -> bool {
    matches!(reason, CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. })
}

/// Checks the server name against the certificate's subject alternative names. If there are none, falls back to the
/// common name, like OpenSSL. The commands in PostgreSQL's manual create such certificates.
fn verify_name(certificate: &CertificateDer<'_>, server_name: &ServerName<'_>) -> Result<(), Error> {
    let by_names = verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name);
    let Ok((_, read)) = x509_parser::parse_x509_certificate(certificate) else { return by_names };
    let mut subjects = read.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let is_subject =
        subject_alt_names(&read).is_empty() && subjects.any(|name| name.eq_ignore_ascii_case(&server_name.to_str()));
    if is_subject { Ok(()) } else { by_names }
}

fn describe_rejection(reason: &CertificateError) -> String {
    match reason {
        reason if is_ca_used_as_end_entity(reason) => {
            "it is a CA certificate, which is accepted only if ca_file contains this exact certificate".to_owned()
        }
        CertificateError::UnknownIssuer => "it is signed by an unknown CA".to_owned(),
        CertificateError::BadSignature => "its signature does not match the trusted CA of that name".to_owned(),
        reason if is_name_mismatch(reason) => "host name mismatch".to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => "it is not valid yet".to_owned(),
        other => other.to_string(),
    }
}

/// Describes a certificate: its names, issuer and expiry.
fn describe_certificate(der: &[u8]) -> String {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
        return "the certificate cannot be parsed".to_owned();
    };
    let names = subject_alt_names(&certificate);
    let names = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
    format!(
        "issued for {names}, subject {}, signed by {}, valid until {}",
        certificate.subject(),
        certificate.issuer(),
        certificate.validity().not_after
    )
}

fn subject_alt_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    /// Maximum number of names listed in a message.
    const SHOWN_MAX: usize = 8;
    let alternatives = certificate.extensions().iter().filter_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
        _ => None,
    });
    let names = alternatives.flatten().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes).ok().map(|bytes| std::net::Ipv4Addr::from(bytes).to_string()),
            _ => <[u8; 16]>::try_from(*bytes).ok().map(|bytes| std::net::Ipv6Addr::from(bytes).to_string()),
        },
        _ => None,
    });
    names.take(SHOWN_MAX).collect()
}

#[cfg(test)]
mod tests;
