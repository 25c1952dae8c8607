//! Issues the certificates for all processes before a simulation starts.

use std::{path::Path, sync::Arc};

use anyhow::{Context as _, Result};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::ManualClock,
    identity::OperatorRole,
    tls::ReloadableTlsIdentity,
};

use crate::{entropy, node::SimulatedNodeKind};

/// Creates a CA and one certificate per process.
pub(super) fn issue(
    directory: &Path,
    names: &[(&str, &str, SimulatedNodeKind)],
) -> Result<Vec<Arc<ReloadableTlsIdentity>>> {
    let clock = ManualClock::at_unix_ms(entropy::BEGIN_UNIX_MS);
    let ca = CertificateAuthority::create(&directory.join("ca"), &CaOptions::named("simulated".parse()?), &clock)?;
    let options = CertificateOptions::default();
    let issue_one = |(name, _, kind): &(&str, &str, SimulatedNodeKind)| {
        let issued = match kind {
            SimulatedNodeKind::Coordinator => {
                ca.issue_coordinator(&name.parse()?, &[(*name).to_owned()], &options, &clock)?
            }
            SimulatedNodeKind::Agent => ca.issue_agent(&name.parse()?, &options, &clock)?,
            SimulatedNodeKind::Operator => ca.issue_operator(&name.parse()?, OperatorRole::Admin, &options, &clock)?,
        };
        let path = directory.join("identity").join(name);
        issued.write(&path)?;
        ReloadableTlsIdentity::load(&path).with_context(|| format!("load the identity of {name}"))
    };
    names.iter().map(issue_one).collect()
}
