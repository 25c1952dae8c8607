//! Tests the systemd start conditions that the agent adds to units. Such a unit can start only while the agent's permit
//! file exists. This applies at boot, to manual starts and to runbook steps.

use baton_agent::fencing::start_conditions::drop_in;
use baton_model::{
    assignment::{AssignedComponent, HostRole, StopAction},
    group::ComponentProbe,
    order::TaskOrder,
    outcome::{TaskOutcome, TaskReport},
    time::TimeSpan,
};
use baton_test_kit::poll::until;
use serde_json::json;

use super::host::{VirtualHost, eventually};
use crate::{
    daemon::assignment,
    support::{AgentConnection, exec, world::AgentTestEnv},
};

/// A boot target that starts a database and one other service.
const BOOT: (&str, &str) = (
    "trial.target",
    "[Unit]\nRequires=dbus.service\nAfter=dbus.service\nWants=db.service other.service\nAllowIsolate=yes\n",
);
const LONG_RUNNING_UNIT: &str = "[Service]\nExecStart=/bin/sleep infinity\n";
const SHIPPED_AGENT_UNIT: &str = include_str!("../../../../deploy/systemd/baton-agent.service");

/// Builds the primary-only component `database`, which runs as the systemd unit `db`.
fn watched() -> AssignedComponent {
    watched_as("db")
}

fn watched_as(unit: &str) -> AssignedComponent {
    let service = json!({ "name": unit, "manager": "systemd" });
    AssignedComponent {
        component: "database".parse().expect("a name"),
        probe: Ok(ComponentProbe::Service(serde_json::from_value(service.clone()).expect("a service"))),
        every: TimeSpan(200),
        timeout: TimeSpan::from_secs(10),
        checks: 3,
        exclusive: true,
        stop: Some(StopAction { action: "service.stop".into(), params: service }),
    }
}

async fn is_active(host: &VirtualHost, unit: &str) -> bool {
    host.try_systemctl(&["is-active", "--quiet", unit]).await
}

/// Boots a host, and waits until every unit of the boot target has started or been refused.
async fn boot(units: &[(&str, &str)]) -> Option<VirtualHost> {
    let host = VirtualHost::boot(units).await?;
    eventually("the boot finishes", async || is_active(&host, "trial.target").await).await;
    Some(host)
}

fn agent_env_for(host: &VirtualHost, policy: &str) -> AgentTestEnv {
    let mut env = AgentTestEnv::new();
    env.policy = policy.to_owned();
    env.configuration = format!("bus = {:?}\n", host.address());
    env.host_root = Some(host.path(""));
    env
}

/// Whether the last heartbeat has a starts-at-boot warning that contains this text.
fn has_boot_warning(peer: &AgentConnection, text: &str) -> bool {
    let warnings = peer.lease_reports.iter().filter_map(|lease_report| lease_report.starts_at_boot.as_ref());
    warnings.into_iter().any(|warnings| warnings.contains(text))
}

async fn start(peer: &mut AgentConnection, step: &str, index: u64) -> TaskReport {
    let params = json!({ "name": "db", "manager": "systemd" });
    let order = TaskOrder { action: "service.start".into(), ..exec(step, (1, index), params, TimeSpan::from_secs(60)) };
    peer.run(&order).await
}

#[tokio::test]
async fn systemd_unit_with_start_condition_starts_only_on_primary() {
    let key = ("g".parse().expect("a name"), "database".parse().expect("a name"));
    let condition = drop_in::text("db.service", &[key], None);
    let units = [
        BOOT,
        ("db.service", LONG_RUNNING_UNIT),
        ("other.service", LONG_RUNNING_UNIT),
        ("db.service.d/50-baton.conf", condition.as_str()),
    ];
    let Some(host) = boot(&units).await else { return };
    assert!(is_active(&host, "other").await && !is_active(&host, "db").await, "no agent has allowed it");
    assert!(!host.try_systemctl(&["start", "db"]).await, "a manual start is refused too");

    let mut env = agent_env_for(&host, "services = ['db']\nstart_conditions = ['db']\n");
    let (_coordinator, mut peer) = env.connect().await;
    // Send the task that starts the service immediately after the role assignment. The task must succeed even if the
    // agent has not yet written the permit file that lets systemd start the unit.
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, vec![watched()])]).await;
    let report = start(&mut peer, "1", 11).await;
    assert_eq!(report.outcome, TaskOutcome::Changed, "{report:?}");
    assert!(is_active(&host, "db").await);

    peer.assign((1, 12), &[assignment(HostRole::Standby, 12, None, vec![watched()])]).await;
    peer.until("the component to stop", async |peer| {
        peer.lease_reports.iter().any(|lease_report| lease_report.quiet && lease_report.index == 12)
    })
    .await;
    assert!(!host.try_systemctl(&["start", "db"]).await, "the host is no longer primary");
    let fault = start(&mut peer, "2", 13).await.fault.expect("refused");
    assert_eq!(fault.code, "BTN-0515", "{fault:?}");
    assert!(fault.message.contains("this host is not primary of g"), "{fault:?}");
}

/// Start permit files must be removed at shutdown. A soft reboot keeps /run, so a leftover file would let systemd start
/// the database before the agent is up.
#[tokio::test]
async fn systemd_start_permit_files_survive_agent_restart_but_not_host_shutdown() {
    let last = SHIPPED_AGENT_UNIT.lines().find(|line| line.starts_with("ExecStopPost=")).expect("a last command");
    let agent = format!("{LONG_RUNNING_UNIT}{last}\n");
    let off = "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n";
    let units = [BOOT, ("other.service", LONG_RUNNING_UNIT), ("agent.service", agent.as_str()), ("off.target", off)];
    let Some(host) = boot(&units).await else { return };
    let permit = host.path("/run/baton-agent/serve/g/database");
    std::fs::create_dir_all(&permit).expect("made");
    host.systemctl(&["start", "agent"]).await;
    host.systemctl(&["restart", "agent"]).await;
    assert!(permit.exists());
    host.systemctl(&["start", "--no-block", "off.target"]).await;
    until("the end of all permits", || !permit.exists()).await;
}

/// The test's units imitate Debian's `postgresql.service` wrapper and its `postgresql@15-main.service` instance.
#[tokio::test]
async fn agent_warns_if_primary_only_service_would_start_unchecked_at_boot() {
    let wrapper = "[Unit]\nWants=db-main.service\n[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=on\n";
    let server = format!("[Unit]\nPartOf=db.service\nBefore=db.service\n{LONG_RUNNING_UNIT}");
    let units =
        [BOOT, ("db.service", wrapper), ("db-main.service", server.as_str()), ("other.service", LONG_RUNNING_UNIT)];
    let Some(host) = boot(&units).await else { return };
    let drop_in_path = |unit: &str| host.path(&format!("/etc/systemd/system/{unit}.d/50-baton.conf"));
    let drop_ins_exist = || ["db.service", "db-main.service"].map(|unit| drop_in_path(unit).exists());

    let mut env = agent_env_for(&host, "services = ['db']\n");
    let (_coordinator, mut peer) = env.connect().await;
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, vec![watched()])]).await;
    let line = "start_conditions = [\"db\"]";
    peer.until("the boot warning", async |peer| {
        has_boot_warning(peer, "database starts at boot on db1 regardless of which member is primary")
            && has_boot_warning(peer, line)
    })
    .await;
    assert_eq!(drop_ins_exist(), [false, false]);

    std::fs::write(env.path("policy.toml"), format!("{}{line}\n", env.policy)).expect("written");
    env.signal(libc::SIGHUP);
    peer.until("its conditions", async |peer| drop_ins_exist() == [true, true] && !has_boot_warning(peer, "")).await;
    // The restart must succeed: the agent writes a running unit's permit file before it adds the start condition that
    // requires the file.
    host.systemctl(&["restart", "db-main"]).await;

    std::fs::write(env.path("policy.toml"), &env.policy).expect("written");
    env.signal(libc::SIGHUP);
    peer.until("the boot warning again", async |peer| {
        drop_ins_exist() == [false, false] && has_boot_warning(peer, line)
    })
    .await;
}

/// The component's stop action only demotes the server to a replica. Such a server may run on any host, so starting it
/// at boot needs no warning.
#[tokio::test]
async fn replica_enabled_at_boot_raises_no_warning() {
    let units = [BOOT, ("db.service", LONG_RUNNING_UNIT), ("other.service", LONG_RUNNING_UNIT)];
    let Some(host) = boot(&units).await else { return };
    let mut env = agent_env_for(&host, "services = ['db', 'other']\nprograms = ['/bin/true']\n");
    let (_coordinator, mut peer) = env.connect().await;
    let follows = json!({ "argv": ["/bin/true"], "unless": { "argv": ["/bin/true"] } });
    let replica =
        AssignedComponent { stop: Some(StopAction { action: "exec.run".into(), params: follows }), ..watched() };
    let other = AssignedComponent { component: "other".parse().expect("a name"), ..watched_as("other") };
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, vec![replica, other])]).await;
    peer.until("the other component's boot warning", async |peer| {
        let warnings: Vec<&String> =
            peer.lease_reports.iter().filter_map(|lease_report| lease_report.starts_at_boot.as_ref()).collect();
        assert!(warnings.iter().all(|warnings| !warnings.contains("database")), "{warnings:?}");
        !warnings.is_empty()
    })
    .await;
}

/// The agent must not add a start condition to a mount that the boot requires. If systemd refused that mount, the host
/// could boot into emergency mode.
#[tokio::test]
async fn mount_required_at_boot_gets_warning_instead_of_start_condition() {
    let mount = "[Mount]\nWhat=tmpfs\nWhere=/srv/db\nType=tmpfs\n";
    let units = [BOOT, ("srv-db.mount", mount), ("local-fs.target.d/db.conf", "[Unit]\nRequires=srv-db.mount\n")];
    let Some(host) = boot(&units).await else { return };
    let mut env = agent_env_for(&host, "services = ['srv-db.mount']\nstart_conditions = ['srv-db.mount']\n");
    let (_coordinator, mut peer) = env.connect().await;
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, vec![watched_as("srv-db.mount")])]).await;
    peer.until("the boot warning", async |peer| has_boot_warning(peer, "local-fs.target requires this systemd unit"))
        .await;
    assert!(!host.path("/etc/systemd/system/srv-db.mount.d").exists());
}
