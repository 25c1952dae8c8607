//! Checks the example group files of all products.

use std::fs;

use baton_model::{
    group::{AutomaticFailoverSetting, FailoverPolicyMode, Group},
    parse::parse_group,
};
use baton_planner::expand::{
    BuiltInProduct, COMPLETE_EXPANSION_LEVEL, ExpansionFileSources, NEWEST_LEVEL, expand_group,
};
use baton_test_kit::{products, repository};

use crate::{expand, shipped_products};

/// The maximum number of lines in a product's example group file, not counting comments.
const EXAMPLE_LINES_MAX: usize = 30;

#[test]
fn examples_of_products_are_short() {
    for (_, path) in products::examples() {
        let text = fs::read_to_string(&path).expect("an example");
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#')).count();
        assert!(lines <= EXAMPLE_LINES_MAX, "{}: {lines} lines", path.display());
    }
}

#[test]
fn examples_of_add_ons_use_the_current_postgresql() {
    let is_postgresql = |id: &str| id.starts_with("postgresql@");
    let current = products::versions().into_iter().map(|(id, _)| id).rfind(|id| is_postgresql(id)).expect("a version");
    for (id, path) in products::examples().into_iter().filter(|(id, _)| !is_postgresql(id)) {
        let text = repository::read(&path);
        assert!(!text.contains("postgresql@") || text.contains(&current), "{id}");
    }
}

#[test]
fn replaced_only_needs_exclusive_and_satisfies_no_lease() {
    let check = |keys: &str, lease: &str| {
        let component = format!("writes: {{ on: database, probe: {{ service: {{ name: db }} }}, {keys} }}");
        let parsed = parse_group("orders.yaml", &format!("{}{lease}components:\n  {component}\n", crate::SITE));
        parsed.map_err(|faults| format!("{faults:?}"))
    };

    let group = check("exclusive: true, replaced_only: true", "").expect("a valid group");
    assert_eq!((group.components.len(), group.replaced_components.len()), (0, 1));
    assert!(check("replaced_only: true", "").expect_err("not exclusive").contains("add exclusive: true"));
    let leased = check("exclusive: true, replaced_only: true", "lease: 10s\n");
    assert!(leased.expect_err("nothing for the lease to stop").contains("no exclusive component"));
}

/// Returns the expanded examples and the sample for users' own software, each with its path.
fn shipped_groups() -> Vec<(String, Group)> {
    let examples = products::examples().into_iter().map(|(_, path)| {
        let (path, text) = (path.display().to_string(), repository::read(&path));
        expand(&[(&path, &text)]).unwrap_or_else(|errors| panic!("{errors}")).files.remove(0)
    });
    let sample = "deploy/samples/your-product/group.yaml";
    let parse = |(path, text): (String, String)| {
        let group = parse_group(&path, &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
        (path, group)
    };
    examples.chain([(sample.to_owned(), repository::read(sample))]).map(parse).collect()
}

mod slow {
    use super::*;

    #[test]
    fn every_product_that_moves_a_role_fences_the_replaced_primary() {
        let mut checked = 0;
        for (id, path) in products::examples() {
            let (path, text) = (path.display().to_string(), repository::read(&path));
            let files = expand(&[(&path, &text)]).unwrap_or_else(|errors| panic!("{errors}")).files;
            if !files.iter().any(|(_, runbook)| runbook.contains("role.transfer")) {
                continue;
            }

            let group = parse_group(&files[0].0, &files[0].1).unwrap_or_else(|faults| panic!("{faults:#?}"));
            let components = group.components.values().chain(group.replaced_components.values());
            // Clients can reach a server without its virtual IP.
            let fences =
                Vec::from_iter(components.filter(|own| own.exclusive && own.probe.get("virtual_ip").is_none()));
            for member in group.members.keys() {
                let is_fenced = fences.iter().any(|own| !group.hosts_of(member, &own.on).is_empty());
                assert!(is_fenced, "{id} has no exclusive component on {member}");
            }
            checked += 1;
        }
        assert!(checked >= 11, "only {checked} products move a role");
    }

    /// A newer `baton` must not make a group look outdated unless its expansion lacks something.
    #[test]
    fn complete_expansion_keeps_its_revision_on_an_older_cluster() {
        let revised =
            Vec::from_iter(shipped_products().iter().map(|product| BuiltInProduct { revision: 1, ..*product }));
        for (id, path) in products::examples() {
            let [older, newest] = [COMPLETE_EXPANSION_LEVEL, NEWEST_LEVEL].map(|level| {
                let sources =
                    ExpansionFileSources { read_file: &|_| Err(String::new()), built_in: &revised, level, stored: &[] };
                let expansion = expand_group("example.yaml", &repository::read(&path), sources);
                expansion.expect("a valid example").expect("the file needs expansion").files
            });
            assert!(older == newest, "{id} needs a higher COMPLETE_EXPANSION_LEVEL");
        }
    }

    /// Users must test their health probes before they enable automatic failover: a wrong URL looks like a failed
    /// service. The manual then asks only for `mode: on` and consent, so fencing must already be configured.
    #[test]
    fn shipped_groups_prepare_automatic_failover_without_enabling_it() {
        let mut prepared = 0;
        for (path, mut group) in shipped_groups() {
            if let Some(AutomaticFailoverSetting::Policy(policy)) = &mut group.automatic {
                assert_ne!(policy.mode, FailoverPolicyMode::On, "{path}");
                policy.mode = FailoverPolicyMode::On;
                prepared += 1;
            }
            let gaps = group.fencing_gaps();
            assert!(gaps.is_empty(), "{path}: {gaps:#?}");
        }
        assert!(prepared > 0, "no shipped group configures automatic failover");
    }
}
