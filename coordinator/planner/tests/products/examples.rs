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
