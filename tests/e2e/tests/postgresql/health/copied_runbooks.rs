//! Moves a running group from copies of the released PostgreSQL runbooks to the built-in product.

use std::fs;

use anyhow::{Result, ensure};
use baton_lab::group_file::LabGroupFile;
use baton_test_kit::products;

use super::{PostgresTestCluster, with_version_1_cluster};

fn apply_copies(cluster: &PostgresTestCluster) -> Result<()> {
    let directory = cluster.directory.path().join("copies");
    fs::create_dir(&directory)?;
    products::unpack_released("cb1120f4", "deploy/runbooks/postgresql", &directory);
    for (_, path) in products::list(&directory) {
        // The servers share a machine, so each host needs its own `server`.
        let text = fs::read_to_string(&path)?.replace("${vars.server}", "${host.vars.server}");
        fs::write(path, text)?;
    }
    let file = LabGroupFile::new(directory.join("group.yaml"));
    for server in &cluster.lab.world.servers {
        let (name, address) = (&server.name, &server.address);
        let location = format!("{{ data: {:?}, service: {} }}", server.data(), server.service());
        file.merge(&format!("hosts: {{ {name}: {{ address: {address}, vars: {{ server: {location} }} }} }}"))?;
    }
    file.merge(&format!("vars: {{ port: {}, replicator: postgres }}", cluster.server(0).port))?;
    let overrides = r#"
        components: { writes: { probe: { process: { arguments_contain: "${host.vars.server.data}" } } } }
        samples: { replication: { every: 1s } }
        lease: { lasts: 10s, stop_within: 100ms }"#;
    file.apply_overrides(&cluster.lab.cluster, overrides)
}

mod long {
    use super::*;

    #[test]
    fn product_replaces_copied_runbooks_and_keeps_primary_and_facts() {
        with_version_1_cluster(1, |cluster| {
            apply_copies(cluster)?;
            cluster.run("synchronous", &[])?.expect(0, &[])?;
            cluster.wait_until_ready(1)?;
            cluster.run("switchover", &[])?.expect(0, &[])?;

            // The short file says `primary: a1`.
            cluster.apply("observe")?;
            cluster.wait_until_primary(1)?;
            cluster.wait_until_ready(0)?;
            cluster.run("switchover", &[])?.expect(0, &[])?;
            // A promotion turns synchronous replication off. Only the recorded fact makes the runbook turn it on again.
            let standbys = cluster.query(0, "current_setting('synchronous_standby_names')")?;
            ensure!(standbys.contains("pg2"), "synchronous_standby_names is {standbys:?}");
            cluster.insert(0)
        });
    }
}
