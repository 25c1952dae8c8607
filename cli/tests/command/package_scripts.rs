//! Tests the package maintainer scripts (`deploy/package/scripts`) as dpkg and rpm call them, with a mock service
//! manager that records its calls.

use std::{fs, path::Path};

use crate::packages::{PackageBuildFixture, ROOT, rpm};

const AGENT: &str = "baton-agent";
const COORDINATOR: &str = "baton-coordinator";

/// The script names and arguments for which the maintainer scripts must leave the services alone. dpkg makes these
/// calls after an aborted upgrade or a change to another package, for example (Debian Policy, chapter 6).
const NOTHING_TO_DO: [(&str, &[&str]); 12] = [
    ("postinst", &["abort-upgrade", "0.2.0-1"]),
    ("postinst", &["abort-remove"]),
    ("postinst", &["abort-deconfigure", "in-favour", "other", "1.0"]),
    ("postinst", &["triggered", "/usr/share"]),
    ("prerm", &["upgrade", "0.2.0-1"]),
    ("prerm", &["failed-upgrade", "0.1.0-1", "0.2.0-1"]),
    ("prerm", &["deconfigure", "in-favour", "other", "1.0"]),
    ("postrm", &["upgrade", "0.2.0-1"]),
    ("postrm", &["failed-upgrade", "0.1.0-1", "0.2.0-1"]),
    ("postrm", &["abort-install"]),
    ("postrm", &["abort-upgrade", "0.1.0-1"]),
    ("postrm", &["disappear", "other", "1.0"]),
];

/// A simulated host with a mock `systemctl`, which reports both the agent and the coordinator as running.
struct PackageInstallHost(PackageBuildFixture);

impl PackageInstallHost {
    fn new() -> Self {
        let fixture = PackageBuildFixture::new();
        fs::create_dir_all(fixture.path("host/run/systemd/system")).expect("the directory is created");
        let answer = "exit \"$(cat \"$DPKG_ROOT/answer-$1\" 2>/dev/null || echo 0)\"";
        fixture.script("manager/systemctl", &format!("echo \"$@\" >>\"$DPKG_ROOT/said\"; {answer}"));
        for service in [AGENT, COORDINATOR] {
            fixture.script(&format!("host/usr/bin/{service}"), &format!("echo {service} \"$@\" >>\"$DPKG_ROOT/said\""));
        }
        Self(fixture)
    }

    /// Makes the mock service manager exit with `code` for this verb.
    fn fail_verb(&self, verb: &str, code: i32) {
        self.0.write(&format!("host/answer-{verb}"), &code.to_string());
    }

    /// Runs a maintainer script. Returns whether it succeeded, its output, and the calls it made.
    fn call(&self, package: &str, script: &str, arguments: &[&str]) -> (bool, String, Vec<String>) {
        let text = fs::read_to_string(format!("{ROOT}/deploy/package/scripts/{script}"))
            .expect("the maintainer script is readable");
        let path = self.0.write(&format!("scripts/{script}"), &text.replace("@service@", package));
        let args = [&[path.to_str().expect("text")][..], arguments].concat();
        let (succeeded, output) = self.0.run(Path::new("sh"), &args);
        (succeeded, output, self.0.take_calls())
    }
}

#[test]
fn unrelated_dpkg_invocations_do_not_touch_services() {
    let host = PackageInstallHost::new();
    for (script, arguments) in NOTHING_TO_DO {
        for package in [AGENT, COORDINATOR] {
            let called = host.call(package, script, arguments);
            assert_eq!(called, (true, String::new(), Vec::new()), "{package}: {script} {arguments:?}");
        }
    }
}

#[test]
fn systemctl_failure_does_not_break_install_or_removal() {
    let host = PackageInstallHost::new();
    host.fail_verb("daemon-reload", 1);
    for (script, argument) in [("postinst", "configure"), ("postrm", "remove"), ("postrm", "purge")] {
        let (succeeded, output, _) = host.call(AGENT, script, &[argument]);
        assert!(succeeded && output.contains("systemctl daemon-reload"), "{script} {argument}: {output}");
    }
    // `systemctl stop` exits with 5 if the systemd unit does not exist. That must not fail the package removal.
    host.fail_verb("stop", 5);
    assert!(host.call(AGENT, "prerm", &["remove"]).0);
    host.fail_verb("stop", 1);
    assert!(!host.call(AGENT, "prerm", &["remove"]).0, "the service may still be running");
}

#[test]
fn package_upgrade_skips_restart_when_policy_rc_d_forbids_it() {
    let host = PackageInstallHost::new();
    host.0.script("host/usr/sbin/policy-rc.d", "[ \"$*\" != 'baton-agent restart' ] || exit 101");
    let (succeeded, output, recorded_calls) = host.call(AGENT, "postinst", &["configure", "0.1.0-1"]);
    assert!(succeeded && output.contains("policy-rc.d forbids it"), "{output}");
    assert_eq!(recorded_calls, ["daemon-reload", "status baton-agent"]);
    host.0.script("host/usr/sbin/policy-rc.d", "exit 104");
    let (_, _, recorded_calls) = host.call(AGENT, "postinst", &["configure", "0.1.0-1"]);
    assert_eq!(recorded_calls.last().map(String::as_str), Some("restart baton-agent"));
}

#[test]
fn cli_upgrade_restarts_only_running_and_permitted_services() {
    let host = PackageInstallHost::new();
    let restarts = || {
        let (succeeded, output, mut calls) = host.call("baton", "cli-postinst", &["configure", "0.1.0-1"]);
        assert!(succeeded, "{output}");
        calls.retain(|call| call.contains("restart"));
        calls
    };
    assert_eq!(restarts(), ["try-restart baton-ca", "try-restart baton-console"]);
    host.0.script("host/usr/sbin/policy-rc.d", "[ \"$1\" != baton-ca ] || exit 101");
    assert_eq!(restarts(), ["try-restart baton-console"]);
    host.fail_verb("is-active", 3);
    assert!(restarts().is_empty());
}

#[test]
fn agent_removal_and_reinstall_print_next_steps() {
    let host = PackageInstallHost::new();
    host.fail_verb("status", 3);
    let (_, output, _) = host.call(AGENT, "postinst", &["configure"]);
    assert_eq!(output, "", "the agent is not configured yet");
    host.0.write("host/etc/baton/agent.toml", "");
    let (_, output, _) = host.call(AGENT, "postrm", &["remove"]);
    assert!(output.contains("remove this host from its groups"), "{output}");
    let (succeeded, output, recorded_calls) = host.call(AGENT, "postinst", &["configure", "0.1.0-1"]);
    assert!(succeeded && output.contains("systemctl enable --now baton-agent"), "{output}");
    assert_eq!(recorded_calls, ["daemon-reload", "status baton-agent"], "the agent is not started automatically");
}

#[test]
fn coordinator_postinst_creates_unix_group_before_user() {
    let host = PackageInstallHost::new();
    for program in ["getent", "groupadd", "useradd", "chown"] {
        // `getent` fails: the user and group do not exist yet.
        let text = format!("echo {program} \"$@\" >>\"$DPKG_ROOT/said\"; [ {program} != getent ]");
        host.0.script(&format!("manager/{program}"), &text);
    }
    let (succeeded, output, recorded_calls) = host.call(COORDINATOR, "postinst", &["configure"]);
    assert!(succeeded, "{output}");
    let at = |begin: &str| recorded_calls.iter().position(|line| line.starts_with(begin));
    assert!(
        at("groupadd --system baton").is_some_and(|group| Some(group) < at("useradd --system --gid baton ")),
        "{recorded_calls:?}"
    );
}

#[test]
fn upgrade_restarts_coordinator_only_if_its_user_can_start_it() {
    let host = PackageInstallHost::new();
    host.0.script("manager/systemctl", "echo \"$@\" >>\"$DPKG_ROOT/said\"; [ $1 != show ] || echo User=baton");
    for program in ["getent", "chown"] {
        host.0.script(&format!("manager/{program}"), "true");
    }

    for (check, is_restarted) in [("false", false), ("[ \"$2 $5\" = 'baton --check-config' ]", true)] {
        host.0.script("manager/runuser", check);
        let (succeeded, output, calls) = host.call(COORDINATOR, "postinst", &["configure", "0.1.0-1"]);
        assert!(succeeded, "{output}");
        assert_eq!(calls.iter().any(|call| call == "restart baton-coordinator"), is_restarted, "{calls:?}");
    }
}

#[test]
fn purging_package_suggests_deleting_only_its_own_private_keys() {
    let host = PackageInstallHost::new();
    host.0.write("host/etc/baton/agent.toml", "identity = \"/etc/baton/agent-identity\"\n");
    host.0.write("host/etc/baton/coordinator.toml", "identity = \"/etc/baton/identity\"\n");
    for directory in ["identity", "agent-identity"] {
        host.0.write(&format!("host/etc/baton/{directory}/key.pem"), "a key");
    }
    let (_, output, _) = host.call(AGENT, "postrm", &["purge"]);
    assert!(output.contains("/etc/baton/agent-identity") && !output.contains("/etc/baton/identity"), "{output}");
    let (_, output, _) = host.call(COORDINATOR, "postrm", &["remove"]);
    assert!(output.contains("baton cluster remove"), "the cluster still counts it: {output}");
    let (_, output, _) = host.call(COORDINATOR, "postrm", &["purge"]);
    assert!(output.contains("/etc/baton/identity"), "{output}");
}

mod slow {
    use super::*;

    mod long {
        use super::*;

        /// During an upgrade, rpm runs the scripts of both the old and the new package. Each script's argument is the number of
        /// versions of the package that will be installed after that step.
        #[test]
        fn rpm_scripts_restart_on_upgrade_and_stop_on_removal() {
            let host = PackageInstallHost::new();
            let packages = host.0.build("packages");
            let run = |calls: &[(&str, &str)]| {
                for (script, versions) in calls {
                    let text = rpm(&packages, AGENT, &format!("%{{{script}}}"));
                    let (succeeded, output) = host.0.run(Path::new("sh"), &["-c", &text, "sh", versions]);
                    assert!(succeeded, "{script} {versions}: {output}");
                }
                host.0.take_calls()
            };
            let recorded_calls =
                ["daemon-reload", "status baton-agent", "baton-agent --may-restart", "restart baton-agent"];
            assert_eq!(run(&[("POSTIN", "2"), ("PREUN", "1"), ("POSTUN", "1")]), recorded_calls);
            let recorded_calls = [
                "status baton-agent",
                "baton-agent --may-remove",
                "stop baton-agent",
                "disable baton-agent",
                "daemon-reload",
            ];
            assert_eq!(run(&[("PREUN", "0"), ("POSTUN", "0")]), recorded_calls);
        }
    }
}
