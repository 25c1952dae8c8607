//! Tests `deploy/package/build` with stub binaries. The tests check the contents of each package, and the cases in
//! which its scripts must leave a service running. The tests in `tests/long` install the packages on real systems.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The files that both the agent package and the coordinator package install. `SERVICE` stands for `baton-agent` or
/// `baton-coordinator`, and `PART` for `agent` or `coordinator`.
const SERVICE_PACKAGE_FILES: [&str; 6] = [
    "-rw-r--r-- /etc/needrestart/conf.d/SERVICE.conf",
    "-rwxr-xr-x /usr/bin/SERVICE",
    "-rw-r--r-- /usr/lib/systemd/system/SERVICE.service",
    "-rw-r--r-- /usr/share/baton/samples/PART.toml",
    "-rw-r--r-- /usr/share/doc/SERVICE/CHANGELOG.md",
    "-rw-r--r-- /usr/share/doc/SERVICE/copyright",
];
const CLI_PACKAGE_FILES: [&str; 15] = [
    "-rw-r--r-- /usr/lib/systemd/system/baton-console.service",
    "-rw-r--r-- /usr/share/baton/samples/oauth2-proxy.cfg",
    "-rwxr-xr-x /usr/bin/baton",
    "-rw-r--r-- /usr/share/bash-completion/completions/baton",
    "-rw-r--r-- /usr/share/baton/samples/notices.yaml",
    "-rw-r--r-- /usr/share/baton/schemas/access.json",
    "-rw-r--r-- /usr/share/baton/schemas/group.json",
    "-rw-r--r-- /usr/share/baton/schemas/notices.json",
    "-rw-r--r-- /usr/share/baton/schemas/runbook.json",
    "-rw-r--r-- /usr/share/baton/systemd/baton-ca.service",
    "-rw-r--r-- /usr/share/doc/baton/CHANGELOG.md",
    "-rw-r--r-- /usr/share/doc/baton/copyright",
    "-rw-r--r-- /usr/share/fish/vendor_completions.d/baton.fish",
    "-rw-r--r-- /usr/share/man/man1/baton.1.gz",
    "-rw-r--r-- /usr/share/zsh/vendor-completions/_baton",
];

/// A temporary directory with stub binaries and a simulated root file system under `host`.
pub struct PackageBuildFixture(tempfile::TempDir);

impl PackageBuildFixture {
    /// Creates stub binaries that record their arguments. They fail if a file named `refuses` exists. The `baton` stub
    /// instead calls the real CLI, because the packages include files that the CLI generates.
    pub fn new() -> Self {
        let fixture = Self(tempfile::tempdir().expect("a temporary directory is created"));
        let optimized = std::env::var("BATON_TEST_PROGRAMS").map(|directory| format!("{directory}/baton"));
        let baton = optimized.as_deref().unwrap_or(env!("CARGO_BIN_EXE_baton"));
        fixture.script("programs/baton", &format!("exec {baton} \"$@\""));
        for program in ["baton-agent", "baton-coordinator", "baton-lab", "baton-pwsh"] {
            let text = format!("echo {program} \"$@\" >>\"$DPKG_ROOT/said\"; [ ! -e \"$DPKG_ROOT/refuses\" ]");
            fixture.script(&format!("programs/{program}"), &text);
        }
        fixture
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("the path has a parent directory")).expect("the directory is created");
        fs::write(&path, text).expect("the file is written");
        path
    }

    pub fn script(&self, name: &str, text: &str) {
        let path = self.write(name, &format!("#!/bin/sh\n{text}\n"));
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("the script is made executable");
    }

    /// Builds the packages into the directory `to`.
    pub fn build(&self, to: &str) -> PathBuf {
        let mut build = Command::new(format!("{ROOT}/deploy/package/build"));
        build.arg("--programs").arg(self.path("programs")).arg("--to").arg(self.path(to));
        let path = std::env::var("PATH").expect("PATH is set");
        build.env("PATH", format!("{}:{path}", self.path("tools").display()));
        stdout_of(build.env("SOURCE_DATE_EPOCH", "1700000000"));
        self.path(to)
    }

    /// Builds and unpacks the archive, and returns the path of its installer.
    fn unpack(&self) -> PathBuf {
        // Skip the other formats, whose compression takes most of the time.
        self.script("tools/dpkg-deb", "");
        self.script("tools/rpmbuild", "");
        let unpack = "tar -xzf *.tar.gz && mv baton-*/ ../archive";
        stdout_of(Command::new("sh").arg("-c").arg(unpack).current_dir(self.build("packages")));
        self.path("archive/install.sh")
    }

    /// Runs a program against the simulated host and its mock service manager. Returns whether it succeeded, and its
    /// combined output.
    pub fn run(&self, program: &Path, arguments: &[&str]) -> (bool, String) {
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.path("manager").display());
        let output =
            Command::new(program).args(arguments).env("PATH", path).env("DPKG_ROOT", self.path("host")).output();
        let output = output.expect("the program starts");
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
    }

    /// Returns and clears the calls recorded on the simulated host.
    pub fn take_calls(&self) -> Vec<String> {
        let path = self.path("host/said");
        let calls = fs::read_to_string(&path).unwrap_or_default();
        fs::write(&path, "").expect("written");
        calls.lines().map(str::to_owned).collect()
    }
}

/// Queries an RPM package. `form` is passed to `rpm --queryformat`.
pub fn rpm(directory: &Path, package: &str, form: &str) -> String {
    let is_package = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        let version = name.strip_prefix(package).and_then(|rest| rest.strip_prefix('-')).unwrap_or_default();
        name.ends_with(".rpm") && version.starts_with(|letter: char| letter.is_ascii_digit())
    };
    let mut files =
        fs::read_dir(directory).expect("the directory is readable").map(|entry| entry.expect("an entry").path());
    let file = files.find(is_package).expect("the RPM package was built; this needs rpm, which tests/run installs");
    // rpm creates a database in the caller's home directory.
    stdout_of(
        Command::new("rpm").args(["--query", "--package", "--queryformat", form]).arg(file).env("HOME", directory),
    )
}

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Lists the mode and path of each file in a Debian package, excluding directories.
fn deb_contents(package: &Path) -> Vec<String> {
    let listed = stdout_of(Command::new("dpkg-deb").arg("--contents").arg(package));
    let files = listed.lines().filter(|line| !line.starts_with('d')).map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(columns[1], "root/root", "{line}");
        format!("{} {}", columns[0], columns[columns.len() - 1].trim_start_matches('.'))
    });
    let mut files: Vec<String> = files.collect();
    files.sort();
    files
}

/// Lists the files under a repository directory as they would be installed.
fn list_installed(directory: &Path, at: &str, found: &mut Vec<String>) {
    for entry in fs::read_dir(directory).expect("the directory is readable").map(|entry| entry.expect("an entry")) {
        let (path, target) = (entry.path(), format!("{at}/{}", entry.file_name().display()));
        if path.is_dir() {
            list_installed(&path, &target, found);
        } else {
            let is_program = fs::metadata(&path).expect("a file").permissions().mode() & 0o100 != 0;
            found.push(format!("{} {target}", if is_program { "-rwxr-xr-x" } else { "-rw-r--r--" }));
        }
    }
}

/// Returns the links of a Markdown page whose target file does not exist. Ignores URLs and anchors.
fn broken_links(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).expect("the page is readable");
    let directory = page.parent().expect("a parent directory");
    // Every second part is code, which may contain brackets that are not links.
    let prose: String = text.split('`').step_by(2).collect();
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
    let broken = targets.filter(|target| !target.contains("://") && !directory.join(target).exists());
    broken.map(|target| format!("{}: {target}", page.display())).collect()
}

mod slow {
    use super::*;

    mod long {
        use super::*;

        #[test]
        fn installer_does_not_restart_agent_when_restart_is_unsafe() {
            let fixture = PackageBuildFixture::new();
            let installer = fixture.unpack();
            fs::create_dir_all(fixture.path("host/run/systemd/system")).expect("made");
            // The mock reports the service as running if the file `runs` exists.
            fixture.script(
                "manager/systemctl",
                "echo \"$@\" >>\"$DPKG_ROOT/said\"; [ \"$1\" != status ] || [ -e \"$DPKG_ROOT/runs\" ]",
            );

            assert!(fixture.run(&installer, &["agent"]).0);
            assert_eq!(
                fixture.take_calls(),
                ["daemon-reload", "status baton-agent"],
                "the service is not started automatically"
            );
            let secrets = fs::metadata(fixture.path("host/etc/baton/secrets")).expect("the secrets directory exists");
            assert_eq!(secrets.permissions().mode() & 0o777, 0o700);

            let (key, journal) = ("host/etc/baton/identity/key.pem", "host/srv/baton/journal.redb");
            let configuration =
                fixture.write("host/etc/baton/agent.toml", "state = \"/srv/baton\" # on the other disk\n");
            fixture.write(key, "a key");
            fixture.write(journal, "a journal");
            fixture.write("host/runs", "");
            let refuses = fixture.write("host/refuses", "");
            let (installed, output) = fixture.run(&installer, &["agent"]);
            assert!(installed && output.contains("baton-agent was not restarted"), "{output}");
            assert_eq!(fixture.take_calls(), ["daemon-reload", "status baton-agent", "baton-agent --may-restart"]);
            let (removed, output) = fixture.run(&installer, &["--remove", "agent"]);
            assert!(!removed && output.contains("cannot remove baton-agent"), "{output}");
            assert!(fixture.path("host/usr/bin/baton-agent").exists());
            assert_eq!(fixture.take_calls(), ["status baton-agent", "baton-agent --may-remove"]);

            fs::remove_file(refuses).expect("removed");
            assert!(fixture.run(&installer, &["agent"]).0);
            assert_eq!(fixture.take_calls().last().map(String::as_str), Some("restart baton-agent"));
            assert!(fixture.run(&installer, &["--remove", "agent"]).0);
            let calls = [
                "status baton-agent",
                "baton-agent --may-remove",
                "stop baton-agent",
                "disable baton-agent",
                "daemon-reload",
            ];
            assert_eq!(fixture.take_calls(), calls);
            assert!(!fixture.path("host/usr/bin/baton-agent").exists() && configuration.exists());

            let (purged, output) = fixture.run(&fixture.path("archive/scripts/baton-agent/postrm"), &["purge"]);
            assert!(purged && output.contains("/etc/baton/identity") && output.contains("/srv/baton"), "{output}");
            assert!(!configuration.exists() && fixture.path(key).exists() && fixture.path(journal).exists());

            // Simulate an old host without systemd.
            fs::remove_dir_all(fixture.path("host/run")).expect("removed");
            fs::create_dir_all(fixture.path("host/etc/init.d")).expect("made");
            assert!(fixture.run(&installer, &["agent"]).0);
            let script = fixture.path("host/etc/init.d/baton-agent");
            stdout_of(Command::new("sh").arg("-n").arg(&script));
            assert!(fixture.run(&installer, &["--remove", "agent"]).0 && !script.exists());
        }

        #[test]
        fn archive_install_on_full_disk_keeps_previous_version() {
            let fixture = PackageBuildFixture::new();
            let installer = fixture.unpack();
            // Simulate an interrupted installation: it left a temporary file next to a configuration file that the
            // administrator wrote.
            let own = fixture.write("host/etc/needrestart/conf.d/baton-agent.conf", "# own\n");
            fixture.write("host/etc/needrestart/conf.d/baton-agent.conf.baton-new", "# left\n");
            assert!(fixture.run(&installer, &["agent"]).0);
            assert_eq!(fs::read_to_string(own).expect("the administrator's file still exists"), "# own\n");
            let sums = "find . -type f -exec sha256sum {} + | sort";
            let files = || stdout_of(Command::new("sh").arg("-c").arg(sums).current_dir(fixture.path("host")));
            let before = files();
            // Limit file size to 4 KiB, so that writing the license fails.
            let installer = installer.to_str().expect("text");
            let (installed, output) = fixture.run(Path::new("sh"), &["-c", "ulimit -f 8; \"$0\" agent", installer]);
            assert!(!installed, "{output}");
            assert_eq!(files(), before);
        }

        #[test]
        fn packages_are_reproducible_and_contain_expected_files() {
            let fixture = PackageBuildFixture::new();
            let (first, second) = (fixture.build("first"), fixture.build("second"));
            let mut names = Vec::new();
            for entry in fs::read_dir(&first).expect("the directory is readable").map(|entry| entry.expect("an entry"))
            {
                let other = second.join(entry.file_name());
                assert!(fs::read(entry.path()).expect("read") == fs::read(other).expect("read"), "{entry:?}");
                names.push(entry.file_name().into_string().expect("text"));
            }
            let archive = first.join(names.iter().find(|file| file.ends_with(".tar.gz")).expect("an archive"));
            let archived = stdout_of(Command::new("tar").arg("-tzf").arg(archive));
            for name in ["README.md", "compose.yaml", "servers.toml", "start.sh"] {
                assert!(archived.contains(&format!("/sqlserver/{name}\n")), "the conformance kit lacks {name}");
            }
            let package = |name: &str| {
                let name = names.iter().find(|file| file.starts_with(&format!("{name}_")) && file.ends_with(".deb"));
                first.join(name.expect("a package"))
            };
            let manual = Path::new(ROOT).join("docs");
            for part in ["agent", "coordinator"] {
                let service = format!("baton-{part}");
                let mut listed =
                    SERVICE_PACKAGE_FILES.map(|line| line.replace("SERVICE", &service).replace("PART", part)).to_vec();
                list_installed(&manual, &format!("/usr/share/doc/{service}"), &mut listed);
                if part == "agent" {
                    listed.push("-rw-r--r-- /usr/share/baton/samples/policy.toml".to_owned());
                }
                listed.sort();
                assert_eq!(deb_contents(&package(&service)), listed);
                let control = fixture.path(&service);
                stdout_of(Command::new("dpkg-deb").arg("--control").arg(package(&service)).arg(&control));
                for script in ["postinst", "prerm", "postrm"] {
                    stdout_of(Command::new("sh").arg("-n").arg(control.join(script)));
                }
                let configuration = fs::read_to_string(control.join("conffiles")).expect("a list");
                assert_eq!(
                    configuration,
                    format!("/etc/needrestart/conf.d/{service}.conf\n"),
                    "the package owns nothing else in /etc"
                );
            }
            let mut listed = CLI_PACKAGE_FILES.map(str::to_owned).to_vec();
            let deploy = Path::new(ROOT).join("deploy");
            for directory in ["ansible", "monitoring", "samples/your-product"] {
                list_installed(&deploy.join(directory), &format!("/usr/share/baton/{directory}"), &mut listed);
            }
            listed.retain(|line| !line.contains("/ansible/."));
            list_installed(crate::plain_files::generated().path(), "/usr/share/baton", &mut listed);
            list_installed(&Path::new(ROOT).join("proto/baton"), "/usr/share/baton/proto/baton", &mut listed);
            list_installed(&manual, "/usr/share/doc/baton", &mut listed);
            listed.sort();
            assert_eq!(deb_contents(&package("baton")), listed);
            let installed = fixture.path("installed");
            stdout_of(Command::new("dpkg-deb").arg("--extract").arg(package("baton")).arg(&installed));
            let pages =
                listed.iter().filter_map(|line| line.split_once(" /")).filter(|(_, path)| path.ends_with(".md"));
            let broken: Vec<String> = pages.flat_map(|(_, path)| broken_links(&installed.join(path))).collect();
            assert!(broken.is_empty(), "links to files that are not installed:\n{}", broken.join("\n"));
            for name in ["baton", "baton-agent", "baton-coordinator"] {
                let rpm_listing = rpm(&first, name, "[%{FILEMODES:perms} %{FILENAMES}\n]");
                let mut files: Vec<&str> = rpm_listing.lines().filter(|line| !line.starts_with('d')).collect();
                files.sort_unstable();
                // zsh on Red Hat uses a different completion directory.
                let deb_listing =
                    deb_contents(&package(name)).join("\n").replace("zsh/vendor-completions", "zsh/site-functions");
                assert_eq!(files.join("\n"), deb_listing);
            }
        }
    }
}
