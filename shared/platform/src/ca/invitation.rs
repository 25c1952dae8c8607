//! Invitations: one-line tokens with which a new host requests its certificate. A token holds the coordinator
//! addresses, the CA certificate and a single-use certificate.
//!
//! Users paste tokens through chats and terminals, so the parser tolerates line breaks anywhere. A truncated token is
//! detected, because its certificate and coordinator list are signed by the CA.

use std::path::Path;

use zeroize::Zeroizing;

use super::rotation::certificates;
use super::{CaError, IssuedCertificate};
use crate::address::HostPort;
use crate::identity;
use crate::tls::{PemCredentials, TlsMaterial};

/// The token prefix, which includes the format version.
const TOKEN_PREFIX: &str = "baton1.";
/// Characters that users or word processors may add around a pasted token.
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '’', ' '];
const CORRUPTED_REASON: &str = "it was truncated or altered in transit";
/// The length of a line in PEM.
const LINE_LENGTH: usize = 64;

/// A parsed invitation token.
pub struct EnrollmentInvitation {
    /// The coordinators to send the request to. Never empty.
    pub coordinators: Vec<HostPort>,
    /// The single-use certificate and key that sign the certificate request. They are not accepted for any other
    /// purpose.
    pub credentials: PemCredentials,
}

impl EnrollmentInvitation {
    /// Encodes the invitation as a one-line token. Anyone who has the token can use it once to obtain a certificate.
    pub fn encode(issued: &IssuedCertificate, coordinators: &str) -> Zeroizing<String> {
        let key = issued.key_pem().expect("an invitation always includes its private key");
        let [certificate, key] = [issued.certificate_pem(), key].map(body);
        // Include every trusted CA certificate. There are two while the CA is being rotated.
        let ca = certificates(issued.ca_pem()).map(|pem| body(&pem)).collect::<Vec<_>>().join(",");
        Zeroizing::new(format!("{TOKEN_PREFIX}{ca}.{certificate}.{key}@{coordinators}"))
    }

    /// Parses a token, ignoring leading text, whitespace, line breaks, email `>` markers and surrounding quotes.
    pub fn decode(text: &str) -> Result<Self, CaError> {
        let unquoted = text.lines().map(|line| line.trim_start_matches(['>', ' ']).trim_end_matches(QUOTES));
        let line = Zeroizing::new(unquoted.flat_map(str::split_whitespace).collect::<String>());
        let invalid = |reason: &str| CaError::Invitation(reason.to_owned());
        let (_, rest) = line.split_once(TOKEN_PREFIX).ok_or_else(|| invalid("the \"baton1.\" prefix is missing"))?;
        let (texts, coordinators) = rest.split_once('@').ok_or_else(|| invalid("its end is missing"))?;
        let parts: Vec<&str> = texts.split('.').collect();
        let [ca, certificate, key] = parts[..] else { return Err(invalid("a part of it is missing")) };
        let ca: String = ca.split(',').map(|body| pem("CERTIFICATE", body)).collect();
        let certificate = pem("CERTIFICATE", certificate);
        let key = Zeroizing::new(pem("PRIVATE KEY", key));
        let credentials = PemCredentials::new(Path::new("the invitation"), &ca, &certificate, &key);
        // Check that the token's certificate is signed by its CA and matches its private key.
        TlsMaterial::of(&credentials).map_err(|_| invalid(CORRUPTED_REASON))?;
        let own = credentials.chain()?;
        // The certificate contains a signed copy of the coordinator list, which must match the list in the token.
        // Invitations from earlier Baton versions have no such copy.
        let signed = own.first().and_then(|own| identity::description(own));
        if signed.is_some_and(|signed| signed != coordinators) {
            return Err(invalid(CORRUPTED_REASON));
        }
        let coordinators = coordinators.split(',').map(str::parse).collect::<Result<Vec<HostPort>, _>>();
        let coordinators = coordinators.map_err(|error| CaError::Invitation(error.to_string()))?;
        Ok(Self { coordinators, credentials })
    }
}

/// Formats the coordinator list as it appears in the token.
pub(super) fn format_coordinators(coordinators: &[HostPort]) -> String {
    coordinators.iter().map(HostPort::to_string).collect::<Vec<_>>().join(",")
}

/// The base64 text of the first block in a PEM file, without line breaks.
fn body(pem: &str) -> String {
    let is_dashed = |line: &&str| line.starts_with("-----");
    let lines = pem.lines().skip_while(|line| !is_dashed(line)).skip(1);
    lines.take_while(|line| !is_dashed(line)).map(str::trim).collect()
}

fn pem(label: &str, body: &str) -> String {
    let mut text = format!("-----BEGIN {label}-----\n");
    let mut rest = body;
    while !rest.is_empty() {
        let (line, after) = rest.split_at_checked(LINE_LENGTH).unwrap_or((rest, ""));
        text.push_str(line);
        text.push('\n');
        rest = after;
    }
    text.push_str(&format!("-----END {label}-----\n"));
    text
}
