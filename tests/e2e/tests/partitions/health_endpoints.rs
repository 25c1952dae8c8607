//! Tests the coordinators' HTTP health endpoints for load balancers while the primary is partitioned. The endpoints
//! must never report two primaries at once, or a primary that no coordinator can reach.

use anyhow::ensure;
use baton_lab::namespaces::{
    NamespaceLabOptions, NetworkNamespaceLab,
    network::COORDINATORS,
    world::{DEFAULT_TIMINGS, until},
};

use crate::{UnwrapWithErrorChain, build_namespace_lab};

const PORT: u16 = 7410;

/// The hosts that a coordinator currently reports as primary. h2 is queried before h1.
fn primaries(world: &NetworkNamespaceLab, coordinator: &str) -> Vec<&'static str> {
    let is_primary = |host: &&str| {
        let path = format!("/groups/svc/primary/{host}");
        let (status, body) = world.http_get(coordinator, PORT, &path).expect("an HTTP response");
        assert_eq!(body["primary"], status == 200, "{status}: {body}");
        status == 200
    };
    ["h2", "h1"].into_iter().filter(is_primary).collect()
}

mod long {
    use super::*;

    mod release {
        use super::*;

        #[test]
        fn health_endpoints_never_report_two_primaries() {
            let times = format!("{DEFAULT_TIMINGS}\n[http]\nlisten = \"127.0.0.1:{PORT}\"\n");
            let mut world =
                build_namespace_lab(&NamespaceLabOptions { times: Some(times), ..NamespaceLabOptions::default() });
            let epoch = world.until_active("h1").or_panic();
            for coordinator in COORDINATORS {
                until("every coordinator reports h1 as primary", || {
                    let found = primaries(&world, coordinator);
                    ensure!(found == ["h1"], "{coordinator}: {found:?}");
                    Ok(())
                })
                .or_panic();
                assert_eq!(world.http_get(coordinator, PORT, "/health").expect("a page").0, 200);
                assert_eq!(world.http_get(coordinator, PORT, "/groups/svc/standby/h2").expect("a page").0, 200);
                assert_eq!(world.http_get(coordinator, PORT, "/groups/other/primary").expect("a page").0, 404);
            }
            for coordinator in COORDINATORS {
                world.network.cut("h1", coordinator).or_panic();
            }
            // The function `primaries` queries the new primary h2 before the old primary h1. If a coordinator reported h2 as
            // primary too early, it would still report h1 afterwards, and the test would see both.
            let mut rounds_without_primary = 0;
            until("every coordinator reports h2 as primary", || {
                let found: Vec<Vec<&str>> =
                    COORDINATORS.iter().map(|coordinator| primaries(&world, coordinator)).collect();
                for reported in &found {
                    assert!(reported.len() < 2, "two hosts are reported as primary: {found:?}");
                }
                rounds_without_primary += usize::from(found.iter().all(Vec::is_empty));
                ensure!(found.iter().all(|reported| reported == &["h2"]), "{found:?}");
                Ok(())
            })
            .or_panic();
            assert!(rounds_without_primary > 0, "no primary must be reported while the failover is in progress");
            let (status, body) = world.http_get("c1", PORT, "/groups/svc/primary/h1").expect("a page");
            assert_eq!((status, body["why_not"].as_str()), (503, Some("another member is primary")), "{body}");
            assert_eq!(world.until_active("h2").or_panic(), epoch + 1);
            world.check_invariants().or_panic();

            world.network.heal().or_panic();
            world.until_settled().or_panic();
            // Isolate the leader. It will not know at first that it has lost leadership.
            let leader = world.leader().or_panic();
            until("the leader reports h2 as primary", || {
                let found = primaries(&world, leader);
                ensure!(found == ["h2"], "{found:?}");
                Ok(())
            })
            .or_panic();
            world.network.isolate(leader).or_panic();
            for path in ["/groups/svc/primary/h2", "/groups/svc/standby/h1", "/health"] {
                until("the isolated leader reports loss of quorum", || {
                    let (status, body) = world.http_get(leader, PORT, path).expect("a page");
                    let reason = body["why_not"].as_str().unwrap_or_default();
                    ensure!(status == 503 && reason.starts_with("no quorum since "), "{path}: {status}: {body}");
                    Ok(())
                })
                .or_panic();
            }
            for coordinator in COORDINATORS.into_iter().filter(|name| *name != leader) {
                assert_eq!(world.http_get(coordinator, PORT, "/health").expect("a page").0, 200, "{coordinator}");
            }
        }
    }
}
