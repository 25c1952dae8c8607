//! Two separate PostgreSQL servers, each with its own data. Only one of them may accept writes.

use std::{env, fs::OpenOptions, io::Write as _};

use anyhow::{Context as _, Result};
use baton_lab::{namespaces::network::HOSTS, virtual_host::VirtualHost};
use baton_system_tests::seed;

use crate::{
    host::AGENT,
    moves,
    record::longest_gap,
    service::{ClientWriteProtocol, PackagedService},
    tutorials::postgresql::CONFIGURATION,
    world::VirtualHostTestEnvironment,
};

/// Debian's wrapper systemd unit for all PostgreSQL servers of a host. It has no process of its own.
const WRAPPER: PackagedService =
    PackagedService { name: "postgresql", unit: "postgresql", protocol: ClientWriteProtocol::PostgreSql };
const SERVER: PackagedService = PackagedService { unit: "postgresql@15-main", ..WRAPPER };
const CONFIG_DIRECTORY: &str = "/etc/postgresql/15/main";

/// A pg_hba.conf rule that trusts all clients in the test network.
const HBA_RULE: &str = "host all all 10.77.0.0/24 trust\n";

/// Creates a PostgreSQL cluster as an administrator would. Its systemd unit stays enabled, as it is after installing
/// the Debian package.
fn prepare(host: &VirtualHost) -> Result<()> {
    let make = ["pg_createcluster", "--port=5432", "15", "main", "--", "--no-sync", "--wal-segsize=1"];
    host.run(240, &make)?;
    for (file, text) in [("postgresql.conf", CONFIGURATION), ("pg_hba.conf", HBA_RULE)] {
        let path = host.path(&format!("{CONFIG_DIRECTORY}/{file}"));
        let mut file = OpenOptions::new().append(true).open(path).context("open the configuration")?;
        file.write_all(text.as_bytes())?;
    }
    host.enable(&[AGENT, "postgresql.service"])?;
    host.run(60, &["systemctl", "daemon-reload"]).map(drop)
}

mod release {
    use super::*;

    #[test]
    fn two_unreplicated_postgresql_servers_never_accept_writes_simultaneously() {
        let Some(world) = VirtualHostTestEnvironment::build(&[WRAPPER.unit, SERVER.unit]) else { return };
        let (seed, count) =
            (seed::seed(), env::var("BATON_MOVES").map_or(2, |text| text.parse::<usize>().expect("a number")));
        println!("BATON_SEED={seed} BATON_MOVES={count}");
        world.run_scenario(|world| {
            HOSTS.iter().try_for_each(|host| prepare(&world.hosts[host]))?;
            world.take_over(&WRAPPER)?;
            for (index, step) in moves::choose_moves(seed, count).into_iter().enumerate() {
                // Test both the wrapper systemd unit and the server's own unit, because an administrator may configure
                // either.
                let service = if index < count.div_ceil(2) { WRAPPER } else { SERVER };
                if index == count.div_ceil(2) {
                    world.apply(&service, "on")?;
                    world.wait_until_healthy(&service)?;
                }
                println!("{index}: {step:?} of {}, from {}", service.unit, world.current_host(&service));
                world.move_service(step, &service, SERVER.unit).with_context(|| format!("move {index}: {step:?}"))?;
                world.wait_until_healthy(&service).with_context(|| format!("after move {index}: {step:?}"))?;
            }
            let periods = world.primary_periods(&WRAPPER)?;
            println!("{} moves, no split brain; longest downtime {:?}", periods.len() - 1, longest_gap(&periods));
            Ok(())
        });
    }
}
