//! Discovery of availability groups and log shipping on the SQL Server simulator.

use baton_lab::{
    cluster::BatonBinaries,
    genesys::{GenesysInstallation, GenesysSimulationSpeed},
    horizon,
    machine::SimulatedMachineFleet,
    persistent_chat::{self, PersistentChatLab, PersistentChatSite},
    pom::{self, AvayaPomLab, AvayaPomLabOptions},
};
use baton_model::yaml;
use serde_json::{Value, json};

use crate::site::{WrittenGroup, prepare_site, run_isolated};

/// The simulated instances have self-signed certificates.
const TRUST: [&str; 2] = ["--connection", "tls=trust"];

fn programs() -> (std::path::PathBuf, BatonBinaries) {
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    (helper, BatonBinaries::locate().expect("the programs"))
}

fn with_addresses<'a>(fleet: &SimulatedMachineFleet, hosts: &[&'a str]) -> Vec<(&'a str, String)> {
    hosts.iter().map(|host| (*host, fleet.machine(host).address.to_string())).collect()
}

#[test]
fn genesys_site_adds_only_its_application() {
    run_isolated(async {
        let (directory, (helper, binaries)) = (tempfile::tempdir().expect("a directory"), programs());
        let speed = GenesysSimulationSpeed::Quick;
        let mut lab =
            GenesysInstallation::build(directory.path(), helper, binaries, speed, |_| {}).await.expect("a lab");
        let (fleet, names) = (&lab.genesys.fleet, ["node2", "node1"]);
        prepare_site(&mut lab.cluster, fleet.registry(), "framework", &names);
        plain_availability_group_needs_no_additions_and_is_audited(&lab);

        let options = [&TRUST[..], &["--set", "sql_user=sa"]].concat();
        let written = WrittenGroup::init(&lab.cluster, "genesys-framework", &with_addresses(fleet, &names), &options);
        assert!(written.values["primary"] == "node1" && !written.messages.contains("warning"));
        assert_eq!(written.values["vars"]["databases"], json!(["config", "logs1", "logs2"]));

        // Take the application's part from the lab's own file.
        let text = std::fs::read_to_string(lab.group_file.path()).expect("the lab's file");
        let mut own = yaml::parse("group.yaml", &text).expect("valid YAML").to_json();
        let mut additions = json!({ "roles": own["roles"], "hosts": own["hosts"], "components": own["components"] });
        for (node, site) in [("node1", "site1"), ("node2", "site2")] {
            own["members"][site]["hosts"].as_object_mut().expect("the roles").remove("database");
            additions["members"][node] = own["members"][site].take();
            // The simulator reports no default backup directory, like SQL Server before 2019.
            additions["hosts"][node] = json!({ "vars": { "backups": own["hosts"][node]["vars"]["backups"] } });
        }
        for setting in ["share", "services", "programs", "ports", "components", "managers"] {
            additions["vars"][setting] = own["vars"][setting].take();
        }
        written.complete_and_apply(&lab.cluster, &additions.to_string(), "node2");
    });
}

fn plain_availability_group_needs_no_additions_and_is_audited(lab: &GenesysInstallation) {
    let (names, options) = (["node1", "node2"], [&TRUST[..], &["--set", "user=sa"]].concat());
    let written = WrittenGroup::init(&lab.cluster, "sqlserver", &with_addresses(&lab.genesys.fleet, &names), &options);
    assert!(written.values["primary"] == "node1" && !written.messages.contains("warning"));
    written.complete_and_apply(&lab.cluster, "{}", "node2");

    let trail = String::from_utf8(lab.cluster.baton(&["audit", "export"]).expect("baton").stdout).expect("UTF-8");
    for name in names {
        assert!(trail.lines().any(|line| line.contains("record discovery") && line.contains(name)), "{trail}");
    }
    lab.cluster.json(&["remove", &written.name, "--yes", "--reason", "a test"]).expect("the group is removed");
}

#[test]
fn pom_site_adds_only_its_application() {
    run_isolated(async {
        let (directory, (helper, binaries)) = (tempfile::tempdir().expect("a directory"), programs());
        let built =
            AvayaPomLab::build(directory.path(), helper, binaries, &AvayaPomLabOptions::default(), |_| {}).await;
        let mut lab = built.expect("a lab");
        let names = ["pomdb2", "pomdb1", "pomdb3"];
        prepare_site(&mut lab.cluster, lab.fleet.registry(), pom::GROUP, &names);
        let hosts = with_addresses(&lab.fleet, &names);

        let unverified = WrittenGroup::init(&lab.cluster, "avaya-pom", &hosts, &[]);
        assert!(unverified.values["vars"]["ag"].is_null() && unverified.messages.contains("--connection tls=trust"));
        let partial = WrittenGroup::init(&lab.cluster, "avaya-pom", &hosts[..2], &TRUST);
        assert!(partial.messages.contains("the replica POMDB3 of POM is on none"));

        let written = WrittenGroup::init(&lab.cluster, "avaya-pom", &hosts, &TRUST);
        assert!(written.values["primary"] == "pomdb1" && !written.messages.contains("warning"));
        let vars = &written.values["vars"];
        assert_eq!(json!([vars["databases"], vars["listener"]["host"]]), json!([["pom"], "pom-listener"]));
        let (pom1, pom2) = (lab.fleet.machine("pom1").address, lab.fleet.machine("pom2").address);
        // The lab has no DNS, so the listener needs its address.
        let additions = format!(
            "members: {{ pomdb1: {{ site: east }}, pomdb2: {{ site: east }}, pomdb3: {{ site: west }} }}
windows: {{ maintenance: {{ from: '22:00', to: '04:00', time_zone: UTC }} }}
roles: {{ pom-primary: [pom1], pom-aux: [pom2] }}
hosts: {{ pom1: {{ address: {pom1} }}, pom2: {{ address: {pom2} }} }}
vars: {{ primary_services: [pom-activemq], aux_services: [pom-rule-server], listener: {{ host: {} }} }}",
            lab.fleet.network().address(7)
        );
        written.complete_and_apply(&lab.cluster, &additions, "pomdb2");
    });
}

mod release {
    use super::*;

    #[test]
    fn persistent_chat_site_adds_only_its_application() {
        run_isolated(async {
            let (directory, (helper, binaries)) = (tempfile::tempdir().expect("a directory"), programs());
            let mut lab =
                PersistentChatLab::build(directory.path(), helper, binaries, true, |_| {}).await.expect("a lab");
            let [atlanta, dallas] = PersistentChatSite::BOTH.map(PersistentChatSite::database);
            let names = [dallas.as_str(), atlanta.as_str()];
            prepare_site(&mut lab.cluster, lab.fleet.registry(), persistent_chat::GROUP, &names);
            let options = [&TRUST[..], &["--connection", "user=sa"]].concat();
            let written =
                WrittenGroup::init(&lab.cluster, "persistent-chat", &with_addresses(&lab.fleet, &names), &options);
            let values = &written.values;
            assert_eq!(
                json!([values["primary"], values["vars"]["share"], values["hosts"][&dallas]["vars"]["received"]]),
                json!([atlanta, lab.share(), lab.copy_destination(PersistentChatSite::Dallas)])
            );
            let mut additions: Value =
                json!({ "vars": { "pool": persistent_chat::POOL, "shell": lab.topology().shell() } });
            for site in PersistentChatSite::BOTH {
                let hosts = json!({ "chat": [site.tools()], "tools": site.tools() });
                additions["members"][site.database()] = json!({ "site": site.name(), "hosts": hosts });
                additions["hosts"][site.tools()] = json!({ "address": lab.fleet.machine(&site.tools()).address });
            }
            written.complete_and_apply(&lab.cluster, &additions.to_string(), &dallas);
        });
    }
}
