//! An instance's TLS certificate, and the separate TLS configurations that TDS 7 and TDS 8 need for it.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};

/// A certificate chain, leaf first, and its private key.
#[derive(Debug)]
pub struct ServerCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

/// An error loading, generating or using the server certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot read certificate or key {path}: {reason}")]
    Read { path: String, reason: String },
    #[error("cannot configure TLS with the certificate: {0}")]
    Use(#[from] rustls::Error),
    #[error("cannot generate a self-signed certificate: {0}")]
    Generate(#[from] rcgen::Error),
}

impl Clone for ServerCertificate {
    fn clone(&self) -> Self {
        Self { chain: self.chain.clone(), key: self.key.clone_key() }
    }
}

impl ServerCertificate {
    /// Loads the chain and the key from PEM files.
    pub fn read(chain: &Path, key: &Path) -> Result<Self, CertificateError> {
        let error = |path: &Path| {
            let path = path.display().to_string();
            move |error: rustls::pki_types::pem::Error| CertificateError::Read { path, reason: error.to_string() }
        };
        let certificates = CertificateDer::pem_file_iter(chain)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .map_err(error(chain))?;
        Ok(Self { chain: certificates, key: PrivateKeyDer::from_pem_file(key).map_err(error(key))? })
    }

    /// Generates a self-signed certificate, as SQL Server does when none is configured. Clients should not trust it.
    pub fn self_signed(name: &str) -> Result<Self, CertificateError> {
        let generated = rcgen::generate_simple_self_signed([name.to_owned()])?;
        Ok(Self {
            chain: vec![generated.cert.der().clone()],
            key: PrivateKeyDer::Pkcs8(generated.signing_key.serialize_der().into()),
        })
    }
}

#[derive(Debug, Clone)]
pub struct TdsTlsConfigs {
    /// The TLS configuration for TDS 7, where the TLS handshake is wrapped in TDS packets.
    pub wrapped: Arc<ServerConfig>,
    /// The TLS configuration for TDS 8, where the TLS handshake comes before any TDS packet.
    pub strict: Arc<ServerConfig>,
}

impl TdsTlsConfigs {
    pub fn new(certificate: ServerCertificate) -> Result<Self, CertificateError> {
        let builder = |versions: &[&'static SupportedProtocolVersion]| {
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            Ok::<_, rustls::Error>(
                ServerConfig::builder_with_provider(provider).with_protocol_versions(versions)?.with_no_client_auth(),
            )
        };
        // Allow only TLS 1.2 for TDS 7, as SQL Server 2022 does. TLS 1.3 would break the FreeTDS client: in TLS 1.3 the
        // client sends the last handshake message, and FreeTDS loses that message when the handshake is wrapped in TDS
        // packets.
        let mut wrapped =
            builder(&[&TLS12])?.with_single_cert(certificate.chain.clone(), certificate.key.clone_key())?;
        // Disable TLS session tickets. They would be sent after the handshake, when clients no longer expect TLS
        // records wrapped in TDS packets.
        wrapped.send_tls13_tickets = 0;
        let mut strict = builder(&[&TLS13, &TLS12])?.with_single_cert(certificate.chain, certificate.key)?;
        strict.alpn_protocols = vec![b"tds/8.0".to_vec()];
        Ok(Self { wrapped: Arc::new(wrapped), strict: Arc::new(strict) })
    }
}
