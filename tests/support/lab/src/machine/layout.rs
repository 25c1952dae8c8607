//! Writes a machine's directory: its service manager and the definitions of its services.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Context as _, Result};

use super::{SimulatedMachine, SimulatedServiceDefinition};
use crate::{ports, processes::TestProcessRegistry, shell};

const SCRIPT_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o644;
/// The file mode for service definitions. Only the owner may read them, because they may contain a password.
const SECRET_MODE: u32 = 0o600;

/// Creates a machine's directory without any services. Replaces a directory left by an earlier test.
pub(super) fn write(machine: &SimulatedMachine, helper: &Path, registry: &TestProcessRegistry) -> Result<()> {
    match fs::remove_dir_all(&machine.root) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("remove {}", machine.root.display()));
        }
        _ => {}
    }
    for directory in ["/bin", "/etc/init.d", "/etc/services", "/run", "/var/log"] {
        let path = machine.path(directory);
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
    }
    let substitutions = [
        ("@ROOT@", machine.root.display().to_string()),
        ("@HELPER@", shell::quote(helper)),
        ("@FIRST_PORT@", ports::first_port()),
        ("@REGISTRY@", registry.path().display().to_string()),
        ("@MARK@", registry.mark().to_owned()),
        ("@NAME@", machine.name.clone()),
    ];
    let script = include_str!("scripts/service").to_owned();
    let script = substitutions.iter().fold(script, |text, (placeholder, value)| text.replace(placeholder, value));
    write_file(&machine.path("/etc/address"), FILE_MODE, &machine.address.to_string())?;
    write_file(&machine.service_command(), SCRIPT_MODE, &script)
}

/// Adds a service to a machine: writes its definition, and the init scripts for the service and its sub-services.
pub(super) fn add(machine: &SimulatedMachine, service: &SimulatedServiceDefinition) -> Result<()> {
    let services_directory = machine.path("/etc/services");
    let name = &service.name;
    write_file(&services_directory.join(format!("{name}.json")), SECRET_MODE, &serde_json::to_string_pretty(service)?)?;
    write_file(&services_directory.join(format!("{name}.parts")), FILE_MODE, &service.parts().join(" "))?;
    for part in service.parts() {
        write_file(&services_directory.join(format!("{part}.part")), FILE_MODE, name)?;
    }
    for script_name in service.parts().iter().chain([name]) {
        let script = format!("#!/bin/sh\nexec '{}' {script_name} \"$@\"\n", machine.service_command().display());
        write_file(&machine.init_scripts().join(script_name), SCRIPT_MODE, &script)?;
    }
    Ok(())
}

/// Writes a file with the given mode. The mode is set before the text is written, so that a secret is never readable by
/// others.
pub(super) fn write_file(path: &Path, mode: u32, text: &str) -> Result<()> {
    let written = fs::write(path, "")
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
        .and_then(|()| fs::write(path, text));
    written.with_context(|| format!("write {}", path.display()))
}
