//! Writes an appliance's root directory: the files and scripts that the vendor's procedure edits and runs.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use super::{
    TestEnvironmentError,
    appliance::{ApplianceDatabase, HorizonAppliance, HorizonOrganization, PositionInAppliancePair},
};
use crate::{ports, shell};

/// The values that are the same for all appliances, to substitute into the templates of their files. Per-appliance
/// values, such as the name and address, are passed separately.
pub struct ApplianceTemplateValues<'a> {
    /// The path of the `baton-lab` program, which also implements the simulated appliance services.
    pub helper: &'a Path,
    /// The path of `slon`, the Slony replication daemon.
    pub slon: &'a Path,
    /// PostgreSQL's command-line client.
    pub psql: &'a Path,
    /// The path of the file that lists the test environment's processes.
    pub registry: &'a Path,
    /// The random identifier of this test environment. All its processes carry the identifier in the environment
    /// variable [`crate::processes::WORLD_VARIABLE`].
    pub mark: &'a str,
    /// The command-line options for every Slony daemon, for example `-s 200 -t 1000`.
    pub slon_options: &'a str,
    /// The password of the application's database role `desktone`. The vendor's procedure calls it `DB_PASSWORD`.
    pub database_password: &'a str,
    /// The password of the role `slony`.
    pub slony_password: &'a str,
}

const SCRIPT_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o644;
const SECRET_MODE: u32 = 0o600;

/// Writes all files and scripts of an appliance, except its data directory.
pub fn write(appliance: &HorizonAppliance, values: &ApplianceTemplateValues<'_>) -> Result<(), TestEnvironmentError> {
    for directory in ["/bin", "/etc", "/run", "/var/log"] {
        create_directory(&appliance.path(directory))?;
    }
    let write_template =
        |path: PathBuf, mode: u32, template: &str| write_file(&path, mode, &fill_template(template, appliance, values));

    write_template(appliance.path("/etc/appliance.sh"), FILE_MODE, include_str!("scripts/appliance.sh"))?;
    write_template(appliance.service_command(), SCRIPT_MODE, include_str!("scripts/service"))?;
    write_template(appliance.av_setup(), SCRIPT_MODE, include_str!("scripts/av-setup"))?;
    write_template(
        appliance.path("/usr/local/desktone/scripts/slon_watchdog"),
        SCRIPT_MODE,
        include_str!("scripts/slon_watchdog"),
    )?;
    write_template(appliance.watchdog_script(), SCRIPT_MODE, include_str!("scripts/start_slon_watchdog.sh"))?;
    for database in appliance.databases() {
        let script = include_str!("scripts/start_slon.sh").replace("@DATABASE@", database.name());
        write_template(appliance.slon_script(*database), SCRIPT_MODE, &script)?;
        let properties = match database {
            ApplianceDatabase::Fdb => include_str!("files/fdb.properties").to_owned(),
            // This file has CRLF line endings, which Baton's edits must preserve.
            ApplianceDatabase::Edb => include_str!("files/edb.properties").replace('\n', "\r\n"),
            ApplianceDatabase::Avdb => include_str!("files/avdb.properties").to_owned(),
        };
        write_template(appliance.properties(*database), FILE_MODE, &properties)?;
    }
    write_template(appliance.application_properties(), FILE_MODE, include_str!("files/application.properties"))?;

    let (slony, desktone) = (values.slony_password, values.database_password);
    write_template(appliance.pgpass(), SECRET_MODE, &format!("*:*:*:slony:{slony}\n*:*:*:desktone:{desktone}\n"))?;
    write_template(appliance.password_file(), SECRET_MODE, &format!("{desktone}\n"))
}

fn fill_template(template: &str, appliance: &HorizonAppliance, values: &ApplianceTemplateValues<'_>) -> String {
    let (a, b) = match appliance.side {
        PositionInAppliancePair::A => (appliance.address, appliance.peer),
        PositionInAppliancePair::B => (appliance.peer, appliance.address),
    };
    let databases: Vec<&str> = appliance.databases().iter().map(|database| database.name()).collect();
    let av_database = match appliance.organization {
        HorizonOrganization::Provider => ApplianceDatabase::Fdb,
        HorizonOrganization::Tenant => ApplianceDatabase::Avdb,
    };
    let substitutions = [
        ("@ROOT@", appliance.root.display().to_string()),
        ("@NAME@", appliance.name.clone()),
        ("@ADDRESS@", appliance.address.to_string()),
        ("@PORT@", appliance.database_port.to_string()),
        ("@A@", a.to_string()),
        ("@B@", b.to_string()),
        ("@DATABASES@", databases.join(" ")),
        ("@AV_DATABASE@", av_database.name().to_owned()),
        ("@SLON_OPTIONS@", values.slon_options.to_owned()),
        ("@SLON@", shell::quote(values.slon)),
        ("@PSQL@", shell::quote(values.psql)),
        ("@HELPER@", shell::quote(values.helper)),
        ("@FIRST_PORT@", ports::first_port()),
        ("@REGISTRY@", values.registry.display().to_string()),
        ("@MARK@", values.mark.to_owned()),
    ];
    substitutions.iter().fold(template.to_owned(), |text, (placeholder, value)| text.replace(placeholder, value))
}

/// Creates a directory and its parents.
pub fn create_directory(path: &Path) -> Result<(), TestEnvironmentError> {
    fs::create_dir_all(path).map_err(|source| TestEnvironmentError::File {
        verb: "create",
        path: path.to_owned(),
        source,
    })
}

/// Writes a file with the given mode, creating its parent directories.
pub fn write_file(path: &Path, mode: u32, text: &str) -> Result<(), TestEnvironmentError> {
    if let Some(parent) = path.parent() {
        create_directory(parent)?;
    }
    let failed = |source| TestEnvironmentError::File { verb: "write", path: path.to_owned(), source };
    // Create the file empty and set its mode before writing the text, so that a secret is never readable by others.
    fs::write(path, "").map_err(failed)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed)?;
    fs::write(path, text).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::horizon::properties;

    #[test]
    fn generated_horizon_properties_files_contain_expected_values() {
        let directory = tempfile::tempdir().unwrap();
        let appliance = HorizonAppliance {
            name: "ta-b".into(),
            organization: HorizonOrganization::Tenant,
            side: PositionInAppliancePair::B,
            address: [127, 0, 11, 4].into(),
            database_port: 15432,
            peer: [127, 0, 11, 3].into(),
            root: directory.path().join("ta-b"),
        };
        let some = Path::new("/nowhere");
        let values = ApplianceTemplateValues {
            helper: some,
            slon: some,
            psql: some,
            registry: some,
            mark: "m",
            slon_options: "-s 200",
            database_password: "p",
            slony_password: "s",
        };
        write(&appliance, &values).unwrap();
        for database in appliance.databases() {
            let text = fs::read_to_string(appliance.properties(*database)).unwrap();
            assert_eq!(properties::list(&text, "db.hosts"), ["127.0.11.3", "127.0.11.4"], "{database}");
            assert_eq!(properties::value(&text, "db.port").as_deref(), Some("15432"), "{database}");
            assert_eq!(properties::value(&text, "db.name").as_deref(), Some(database.name()));
            assert_eq!(text.contains("\r\n"), *database == ApplianceDatabase::Edb);
        }
        let text = fs::read_to_string(appliance.application_properties()).unwrap();
        let address = properties::parse_jdbc_url(&properties::value(&text, "db.jdbc.url").unwrap()).unwrap();
        assert_eq!(address, ("127.0.11.3:15432".parse().unwrap(), "avdb".into()));
        let mode = fs::metadata(appliance.pgpass()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, SECRET_MODE);
        for script in [appliance.service_command(), appliance.av_setup(), appliance.slon_script(ApplianceDatabase::Edb)]
        {
            assert!(
                !fs::read_to_string(&script).unwrap().contains('@'),
                "{} has unfilled placeholders",
                script.display()
            );
        }
    }
}
