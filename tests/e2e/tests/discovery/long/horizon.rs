//! Discovery of real Slony-I sets.

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

use baton_lab::{
    cluster::BatonBinaries,
    horizon::{self, HorizonOrganization, PositionInAppliancePair},
    installation::{HorizonEnvironmentSize, HorizonInstallation},
    packages,
};
use serde_json::json;

use crate::site::{WrittenGroup, prepare_site, run_isolated};

#[test]
fn provider_and_tenant_are_discovered_with_their_origin() {
    run_isolated(async {
        let directory =
            tempfile::Builder::new().permissions(Permissions::from_mode(0o755)).tempdir().expect("a folder");
        let programs = packages::ensure(&packages::HORIZON, |line| eprintln!("{line}")).await.expect("packages");
        let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
        let binaries = BatonBinaries::locate().expect("the programs");
        let size = HorizonEnvironmentSize { tenant: true, thousands: 1 };
        let built = HorizonInstallation::build(directory.path(), programs, helper, binaries, size, |_| {}).await;
        let mut lab = built.expect("a lab");
        let provider = lab.world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::A).clone();
        let tenant_part = format!(
            "roles: {{ provider: [{name}] }}\nhosts: {{ {name}: {{ address: {} }} }}\n",
            provider.address,
            name = provider.name
        );
        let cases = [
            (HorizonOrganization::Tenant, "tenant", tenant_part),
            (HorizonOrganization::Provider, "provider", String::new()),
        ];
        for (organization, kind, additions) in cases {
            let group = lab.group(organization);
            let [subscriber, origin] = [PositionInAppliancePair::B, PositionInAppliancePair::A]
                .map(|side| lab.world.appliance(organization, side));
            prepare_site(&mut lab.cluster, lab.world.registry(), group, &[&subscriber.name, &origin.name]);
            let hosts = [subscriber, origin].map(|appliance| (appliance.name.as_str(), appliance.address.to_string()));
            let port = format!("port={}", origin.database_port);
            let written = WrittenGroup::init(&lab.cluster, "horizon-daas", &hosts, &["--set", &port]);
            assert!(!written.messages.contains("warning") && !written.text.contains(lab.world.slony_password()));
            assert_eq!(json!([written.values["primary"], written.values["vars"]["kind"]]), json!([origin.name, kind]));
            let additions = format!(
                "{additions}vars: {{ watchdogs: [slon_watchdog], services: [dtService], ports: {{ dtService: 8080 }} }}"
            );
            written.complete_and_apply(&lab.cluster, &additions, &subscriber.name);
            lab.cluster.json(&["remove", &written.name, "--yes", "--reason", "a test"]).expect("the group is removed");
        }
    });
}
