//! Tests `depends_on` in groups that use a product.

use baton_model::{
    ids::Epoch,
    parse::{parse_group, parse_runbook},
    time::Moment,
};
use baton_planner::{GroupPlanningState, PlanRequest, scope};
use baton_test_kit::repository;

use crate::{SITE, expand};

#[test]
fn horizon_tenant_finds_provider_primary_without_input() {
    let [provider, tenant] = [("provider", ""), ("tenant", "depends_on: [desktone-provider]\n")].map(|(kind, more)| {
        let path = repository::path(format!("deploy/products/horizon-daas/1/example-{kind}.yaml"));
        let text = std::fs::read_to_string(path).expect("an example") + more;
        expand(&[("group.yaml", &text)]).unwrap_or_else(|errors| panic!("{errors}")).files
    });
    let [provider, group] = [&provider, &tenant].map(|files| parse_group("group", &files[0].1).expect("a group"));
    let (path, text) = tenant.iter().find(|(path, _)| path.ends_with("/failover.yaml")).expect("a runbook");
    let runbook = parse_runbook(path, text).expect("a runbook");
    for member in provider.members.keys() {
        let state = GroupPlanningState {
            primary: group.primary.clone(),
            epoch: Epoch(1),
            revision: 1,
            facts: [].into(),
            member_statuses: [].into(),
            dependencies: [(provider.name.clone(), scope::dependency(&provider, member, member))].into(),
            primary_settings: None,
        };
        let request = PlanRequest {
            runbook: runbook.name.clone(),
            to: None,
            inputs: [("permanent".to_owned(), "true".to_owned())].into(),
            reason: String::new(),
            overrides: [].into(),
            accepted_data_loss: true,
            now: Moment(1),
        };
        let plan = baton_planner::plan(&group, &runbook, &state, &request).expect("a plan");
        let check = plan.steps().find(|step| step.name.contains("is the provider's primary")).expect("a precheck");
        assert_eq!(check.tasks()[0].host.as_str(), format!("sp-{member}"));
    }
}

#[test]
fn hook_can_read_only_declared_dependencies() {
    let expand = |name: &str| {
        let step = format!("{{ on: app, exec.run: {{ argv: [/bin/echo, '${{dependencies.{name}.name}}'] }} }}");
        let more = "use: postgresql@2\nvars: { version: 15 }\ndepends_on: [billing]";
        expand(&[("orders.yaml", &format!("{SITE}{more}\nhooks: {{ after_promote: [{step}] }}\n"))])
    };
    expand("billing").unwrap_or_else(|errors| panic!("{errors}"));
    let errors = expand("biling").expect_err("the name is misspelt");
    assert!(errors.starts_with("orders.yaml:11:") && errors.contains("did you mean \"billing\""), "{errors}");
}
