//! The resources that a benchmark needs: a directory on a real disk, a range of loopback addresses and a CA. It also
//! tracks the benchmark's processes, so that none is left running.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use baton_lab::{horizon::LoopbackAddressRange, processes::TestProcessRegistry};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    dial::TcpDialer,
    identity::{IdentityName, OperatorRole},
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};

/// The resources of one benchmark. Dropping it kills its processes and removes its directory.
pub struct BenchmarkEnvironment {
    pub registry: TestProcessRegistry,
    network: LoopbackAddressRange,
    directory: tempfile::TempDir,
}

impl BenchmarkEnvironment {
    /// Creates the directory in `parent`, which must be on the disk to measure.
    pub fn create(parent: &Path) -> Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("baton-bench-")
            .tempdir_in(parent)
            .with_context(|| format!("create a directory in {}", parent.display()))?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(directory.path())?;
        Ok(Self { registry, network: LoopbackAddressRange::claim_any()?, directory })
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the two middle octets, X and Y, of this benchmark's loopback address range 127.X.Y.0/24.
    pub fn range(&self) -> [u8; 2] {
        let octets = self.network.address(1).octets();
        [octets[1], octets[2]]
    }

    /// The address of host number `host` in the range.
    pub fn address(&self, host: u8, port: u16) -> SocketAddr {
        let [x, y] = self.range();
        SocketAddr::from((Ipv4Addr::new(127, x, y, host), port))
    }

    pub fn authority(&self) -> Result<CertificateAuthority> {
        let path = self.path().join("ca");
        if path.exists() {
            return Ok(CertificateAuthority::open(&path)?);
        }
        Ok(CertificateAuthority::create(&path, &CaOptions::named(name("baton-bench")?), &SystemClock::new())?)
    }

    /// Issues a certificate for a server at `address` and returns its directory.
    pub fn server_identity(&self, server: &str, address: SocketAddr) -> Result<PathBuf> {
        let directory = self.path().join("identities").join(server);
        fs::create_dir_all(self.path().join("identities"))?;
        // Include 127.0.0.1 in the certificate. Loopback connections use it as their source address, and etcd checks a
        // peer's source address against the peer's certificate.
        let addresses = [address.ip().to_string(), "127.0.0.1".to_owned()];
        self.authority()?
            .issue_coordinator(&name(server)?, &addresses, &CertificateOptions::default(), &SystemClock::new())?
            .write(&directory)?;
        Ok(directory)
    }

    /// Returns a connector with an operator certificate.
    pub fn connector(&self) -> Result<MtlsConnector> {
        let directory = self.path().join("identities").join("client");
        if !directory.exists() {
            fs::create_dir_all(self.path().join("identities"))?;
            self.authority()?
                .issue_operator(
                    &name("client")?,
                    OperatorRole::Admin,
                    &CertificateOptions::default(),
                    &SystemClock::new(),
                )?
                .write(&directory)?;
        }
        connector(&directory)
    }
}

impl Drop for BenchmarkEnvironment {
    fn drop(&mut self) {
        if let Err(error) = self.registry.sweep() {
            eprintln!("some benchmark processes may still be running: {error}");
        }
    }
}

/// Returns a connector that uses the certificate in this directory.
pub fn connector(identity: &Path) -> Result<MtlsConnector> {
    let tls = ReloadableTlsIdentity::load(identity)?;
    Ok(MtlsConnector::new(Arc::new(TcpDialer), tls, ConnectOptions::default()))
}

pub fn name(text: &str) -> Result<IdentityName> {
    text.parse().map_err(|error| anyhow::anyhow!("{error}"))
}
