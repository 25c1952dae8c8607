//! Random moves, crashes and partitions of three servers with a lease. Only the clients and the servers' rows judge.

mod long {
    use std::{collections::BTreeSet, env, time::Instant};

    use anyhow::{Context as _, Result, ensure};
    use baton_lab::mariadb::Flavor;
    use baton_system_tests::seed::seed;
    use baton_test_kit::poll::poll_until;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
    use rustix::process::Signal;

    use super::super::{
        fixture::{AUTOMATIC, HOSTS, HostOptions, MySqlHosts, NODES, SEMI_SYNC_TRIO, TIMEOUT, with_hosts},
        flavor_tests,
    };

    const DEFAULT_MOVES: usize = 6;

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Event {
        Switchover,
        ServerKilled,
        ServerFrozen,
        HostLost,
        Isolated,
        CutFromCoordinators,
        /// The primary's host is lost while one replica receives nothing.
        HostLostBehindBrokenLink,
    }

    use Event::*;

    const EVENTS: [Event; 7] =
        [Switchover, ServerKilled, ServerFrozen, HostLost, Isolated, CutFromCoordinators, HostLostBehindBrokenLink];

    flavor_tests!(random_moves_keep_one_writer_and_all_reachable_commits);

    /// `BATON_MOVES` sets the number of events, and `BATON_SEED` repeats them.
    fn random_moves_keep_one_writer_and_all_reachable_commits(flavor: Flavor) -> Result<()> {
        let moves = env::var("BATON_MOVES").map_or(Ok(DEFAULT_MOVES), |text| text.parse())?;
        let mut rng = StdRng::seed_from_u64(seed());
        with_hosts(flavor, HostOptions { overrides: AUTOMATIC, ..SEMI_SYNC_TRIO }, |hosts| {
            let (mut primary, mut lost) = (0, BTreeSet::new());
            for number in 1..=moves {
                let event = *EVENTS.choose(&mut rng).context("no event")?;
                let (replica, is_semi_sync) = ((primary + rng.random_range(1..3)) % 3, rng.random_ratio(2, 3));
                let title = format!("{number}: {event:?} of {}, semi-synchronous: {is_semi_sync}", HOSTS[primary]);

                let started = Instant::now();
                primary =
                    run_round(hosts, event, [primary, replica], is_semi_sync, &mut lost).context(title.clone())?;
                println!("{title}; {} took over, protected again after {:.0?}", HOSTS[primary], started.elapsed());
            }
            println!("{moves} events, {} orders, {} lost asynchronously", hosts.clients.orders().len(), lost.len());
            Ok(())
        })
    }

    fn cause(hosts: &mut MySqlHosts, event: Event, [primary, replica]: [usize; 2]) -> Result<()> {
        match event {
            Switchover => drop(hosts.run(&format!("switchover --to {}", HOSTS[replica]), 0)?),
            ServerKilled => ensure!(hosts.servers[primary].kill()),
            ServerFrozen => ensure!(hosts.servers[primary].signal(Signal::STOP)),
            HostLost => hosts.power_off(primary)?,
            Isolated => hosts.isolate(primary)?,
            CutFromCoordinators => hosts.cut_from_coordinators(primary)?,
            HostLostBehindBrokenLink => {
                hosts.network.cut(NODES[primary], NODES[replica])?;
                hosts.wait_for_writer(None)?;
                hosts.power_off(primary)?;
            }
        }
        Ok(())
    }

    /// Returns the new primary. `lost` collects the orders that no reachable server had.
    fn run_round(
        hosts: &mut MySqlHosts,
        event: Event,
        [old, replica]: [usize; 2],
        is_semi_sync: bool,
        lost: &mut BTreeSet<String>,
    ) -> Result<usize> {
        hosts.set_semi_sync(old, is_semi_sync)?;
        poll_until(TIMEOUT, "a sample of the new setting", || {
            let mode = hosts.status()?["members"][replica]["replication"]["mode"].take();
            ensure!((mode == "synchronous") == is_semi_sync);
            Ok(())
        })?;
        hosts.wait_until_ready()?;

        let started = Instant::now();
        cause(hosts, event, [old, replica])?;
        let survivors = [0, 1, 2].into_iter().filter(|host| *host != old);
        let reachable = survivors.map(|host| hosts.notes(host)).collect::<Result<Vec<_>>>()?;
        let new = hosts.wait_for_writer(Some(old))?;

        let notes = hosts.notes(new)?;
        ensure!(reachable.iter().all(|own| own.is_subset(&notes)), "a replica had an order that the primary lacks");
        hosts.check_follows(3 - old - new, new)?;
        if event != Switchover {
            poll_until(TIMEOUT, "the end of the failover", || {
                hosts.status()?["open_run"].as_null().context("it is open")
            })?;
            hosts.servers[old].signal(Signal::CONT);
            hosts.boot(old)?;
            hosts.cluster.wait_for_agents(&HOSTS, TIMEOUT)?;
            hosts.rejoin(old)?;
        }
        hosts.check_follows(old, new)?;

        let orders = Vec::from_iter(hosts.clients.orders().into_iter().filter(|order| order.acknowledged > started));
        let first = orders.iter().find(|order| order.server == new).context("no order")?;
        let stray = orders.iter().find(|order| order.server != new && order.acknowledged > first.acknowledged);
        ensure!(stray.is_none(), "two writers: {stray:?} after {first:?}");

        let missing = &hosts.missing_orders(new)? - lost;
        let may_lose = !is_semi_sync && ![Switchover, CutFromCoordinators].contains(&event);
        ensure!(missing.is_empty() || may_lose, "acknowledged orders are lost: {missing:?}");
        lost.extend(missing);
        if is_semi_sync {
            hosts.wait_until_semi_sync(new)?;
        }
        Ok(new)
    }
}
