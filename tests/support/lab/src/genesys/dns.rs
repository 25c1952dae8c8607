//! Simulates DNS for the host names of the active Genesys Configuration Servers.
//!
//! According to the vendor's documentation, each site has a primary and a backup Configuration Server. Two DNS names
//! point to the pair at the active site, and all other components connect by these names. After a disaster, an operator
//! points the names to the other site. The simulation assumes that a component resolves the names again when it loses
//! its server, and that nothing caches old records.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::{machine::SimulatedMachine, ports};

/// An upstream server in a component's settings, given by address or by DNS name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum UpstreamServerAddress {
    At(SocketAddr),
    /// A DNS name, whose current address is stored in `file`.
    Named {
        file: PathBuf,
        port: u16,
    },
}

impl UpstreamServerAddress {
    /// Resolves the server's current address.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::At(address) => Some(*address),
            Self::Named { file, port } => {
                let address: Ipv4Addr = fs::read_to_string(file).ok()?.trim().parse().ok()?;
                Some(SocketAddr::from((address, *port)))
            }
        }
    }
}

/// Simulated DNS: a directory with one file per name.
#[derive(Debug, Clone)]
pub struct SimulatedDns(PathBuf);

/// The script `point-name NAME ADDRESS`, which stands in for a site's DNS update tool.
const POINT_NAME_SCRIPT: &str =
    "#!/bin/sh\nset -eu\nprintf '%s\\n' \"$2\" >'@NAMES@'/\"$1.$$\"\nmv '@NAMES@'/\"$1.$$\" '@NAMES@'/\"$1\"\n";
/// The script `look-up ahosts NAME`, which imitates `getent`.
const LOOK_UP_SCRIPT: &str =
    "#!/bin/sh\naddress=$(cat '@NAMES@'/\"$2\") || exit 2\nprintf '%-15s STREAM %s\\n' \"$address\" \"$2\"\n";

impl SimulatedDns {
    pub fn create(directory: &Path) -> Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        Ok(Self(fs::canonicalize(directory)?))
    }

    pub fn point(&self, name: &str, address: Ipv4Addr) -> Result<()> {
        fs::write(self.0.join(name), format!("{address}\n")).with_context(|| format!("point {name} to {address}"))
    }

    pub fn server(&self, name: &str, port: u16) -> UpstreamServerAddress {
        UpstreamServerAddress::Named { file: self.0.join(name), port: ports::actual(port) }
    }

    /// Installs both DNS scripts on a machine.
    pub fn install(&self, machine: &SimulatedMachine) -> Result<()> {
        for (name, script) in [("point-name", POINT_NAME_SCRIPT), ("look-up", LOOK_UP_SCRIPT)] {
            let path = machine.path("/bin").join(name);
            fs::write(&path, script.replace("@NAMES@", &self.0.display().to_string()))
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
                .with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}
