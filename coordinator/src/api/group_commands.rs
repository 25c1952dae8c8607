//! Checks operator commands for a group against information that the replicated state lacks: which agents are
//! connected, and what automatic failover would do.
//!
//! The operator API passes all other commands to the engine unchanged.

use baton_decision::failover::policy::inactive_reason;
use baton_engine::{
    command::AutomaticFailoverAction,
    state::{self, ReplicatedState},
};
use baton_model::{
    assignment::ComponentHealth,
    group::Group,
    ids::{GroupName, HostName, MemberName},
    plan::ExecutionPlan,
    time::TimeSpan,
};
use baton_proto::act::{ActCommand, AutoAction};
use baton_status::view::ComponentView;
use serde_json::{Value, json};
use tonic::Status;

use super::{errors::error_status, operator::OperatorApi};
use crate::{peers::reachability::ReachabilitySnapshot, state::definitions, views::health};

const SUSPENSION_TIMEOUT: TimeSpan = TimeSpan::from_secs(5);

impl OperatorApi {
    /// Refuses to declare a standby lost while its agents are connected. The operator has probably mistyped the name,
    /// and the next failover would have no target.
    pub(super) fn check_declare_lost(&self, group: &GroupName, member: &MemberName) -> Result<(), Status> {
        let stored = self.stored_group(group);
        let hosts = stored.and_then(|stored| {
            // This check applies only to a standby in a group with no unfinished run. The engine reports the errors for
            // all other cases.
            let is_standby = *member != stored.primary && !stored.standings.contains_key(member);
            if stored.active_run().is_some() || !is_standby {
                return None;
            }
            let definition = definitions::group_of(&stored).ok()?;
            let member = definition.members.get(member)?;
            let hosts: Vec<HostName> = member.hosts.values().flat_map(|hosts| hosts.0.clone()).collect();
            Some(hosts)
        });
        let are_connected = |hosts: &Vec<HostName>| hosts.iter().all(|host| self.sessions.session_of(host).is_some());
        let Some(hosts) = hosts.filter(are_connected) else { return Ok(()) };
        let hosts: Vec<&str> = hosts.iter().map(HostName::as_str).collect();
        Err(error_status(
            btn::MEMBER_IS_CONNECTED,
            format!(
                "cannot declare {member} of {group} lost: it is a standby whose agents are connected ({}).",
                hosts.join(", ")
            ),
            "Check the member's name. To exclude it from failover regardless, pass --anyway.",
        ))
    }

    /// Refuses to confirm a member as primary while another member is serving, because that would stop the real
    /// primary. An unreachable host counts as serving until its last lease has certainly expired.
    pub(super) fn check_confirm_primary(&self, group: &GroupName, member: &MemberName) -> Result<(), Status> {
        let stored = self.stored_group(group);
        // This check applies only if the group's primary has not been confirmed since disaster recovery. The engine
        // reports the errors for all other cases.
        let Some(stored) = stored.filter(|stored| stored.unsettled.is_some()) else { return Ok(()) };
        let Ok(definition) = definitions::group_of(&stored) else { return Ok(()) };
        let components = health::components(group, &definition, &self.sessions);
        if let Some(view) = running_on_other_member(&components, member) {
            return Err(error_status(
                btn::CANNOT_CONFIRM_PRIMARY,
                format!(
                    "cannot confirm the primary: component {} of {group} is running on {}, and is not \
                     reported as running on {member}.",
                    view.component, view.host
                ),
                "If you confirm, Baton stops the running component. Check that you named the right member. \
                 To confirm regardless, pass --anyway.",
            ));
        }
        // If the member already runs a primary-only service, confirming it as primary starts nothing new.
        if components.iter().any(|view| is_up(view) && view.member.as_ref() == Some(member)) {
            return Ok(());
        }
        if let Some(evidence) = self.recovery().evidence_against_primary(&definition, member) {
            return Err(error_status(
                btn::CANNOT_CONFIRM_PRIMARY,
                format!("cannot confirm {member} as the primary of {group}: {evidence}."),
                &format!(
                    "{member} may lack the latest writes. Check all members. If {member} is correct, pass --anyway."
                ),
            ));
        }
        // The lost log entries may have made any member primary, with any list of failsafe standbys.
        let rule =
            stored.definition.replication.as_ref().filter(|rule| rule.failsafe_mode || stored.is_fenced_by_standbys());
        let others = rule.into_iter().flat_map(|rule| &rule.hosts).filter(|(other, _)| *other != member);
        let recorded =
            stored.replication.failsafe.keys().chain(&stored.suspension.hosts).filter(|_| *member != stored.primary);
        let mut hosts = others.map(|(_, host)| host).chain(recorded);
        if let Some(host) = hosts.find(|host| self.sessions.lease_report(host, group).is_none()) {
            let cause = if stored.replication.failsafe.is_empty() { "its agent" } else { "failsafe mode" };
            return Err(error_status(
                btn::CANNOT_CONFIRM_PRIMARY,
                format!(
                    "cannot confirm the primary: {host} has not reported on {group}, and {cause} may keep it running as primary."
                ),
                &format!("Check that no primary runs on {host}, then pass --anyway."),
            ));
        }
        let term = self.log.leadership().borrow().term;
        let remaining = |host: &HostName| match self.sessions.lease_report(host, group) {
            Some(_) => None,
            None => self.lease_renewal.expired_for(term, group, host).err(),
        };
        let Some((host, remaining)) = longest_remaining_lease(&stored, member, remaining) else { return Ok(()) };
        Err(error_status(
            btn::CANNOT_CONFIRM_PRIMARY,
            format!(
                "cannot confirm the primary yet: {host} has not reported on {group} and may hold its lease for \
             another {remaining}."
            ),
            "Retry when the lease has expired. If you are sure that no primary-only component runs on that \
             host, pass --anyway.",
        ))
    }

    /// Waits until the agents have stored the suspension of the group's lease.
    pub(super) async fn await_suspension(&self, name: &GroupName) -> Result<(), Status> {
        let is_suspended = |group: &state::Group, host: &HostName| {
            let report = self.sessions.last_report(host, name);
            group.suspension.hosts.contains(host) && report.is_some_and(|own| own.lease_report.is_suspended)
        };
        let find_enforcing = |state: &ReplicatedState| {
            let group = state.groups.get(name).filter(|group| group.definition.lease.is_some())?;
            baton_engine::lease::lease_holders(group).find(|host| !is_suspended(group, host)).cloned()
        };

        let deadline = tokio::time::Instant::now() + SUSPENSION_TIMEOUT.to_std();
        let mut changes = self.sessions.changes();
        while let Some(host) = self.log.with(|replica| find_enforcing(&replica.state)) {
            if tokio::time::timeout_at(deadline, changes.changed()).await.is_err() {
                let message = format!("{name} is paused, but the agent on {host} has not suspended its lease.");
                let remedy =
                    "Do not stop Baton yet. Start or upgrade that agent, let any move finish, and repeat this.";
                return Err(error_status(btn::LEASE_NOT_SUSPENDED, message, remedy));
            }
        }
        Ok(())
    }

    /// Returns a warning for each `--override` that has no effect on the plan. These are not errors, because a script
    /// may pass the same overrides for every group.
    pub(super) fn ineffective_overrides(&self, plan: &ExecutionPlan) -> Vec<String> {
        let group = self.stored_group(&plan.group);
        group.map(|group| find_ineffective_overrides(&group, plan)).unwrap_or_default()
    }

    /// Warnings for the group's hosts whose operating system is older than their agent supports.
    pub(super) fn outdated_host_warnings(&self, plan: &ExecutionPlan) -> Vec<String> {
        let group = self.stored_group(&plan.group);
        group.map_or_else(Vec::new, |group| {
            health::outdated_system_warnings(&plan.group, &group.definition.hosts, &self.sessions)
        })
    }

    /// Builds the response to an operator's command for a group.
    ///
    /// If the command enables automatic failover but the group still cannot fail over, the response says why. If an
    /// aborted run no longer blocks failover as a result of the command, the response names that run.
    pub(super) fn group_command_response(&self, command: ActCommand<'_>) -> Value {
        let mut response = json!({ "done": true });
        let ActCommand::AutoFailover { group, action } = command else { return response };
        let Some(group) =
            GroupName::new(group).ok().filter(|_| matches!(action, AutoAction::Resume | AutoAction::Rearm))
        else {
            return response;
        };
        let reason = || {
            let snapshot = self.snapshot(&group, &ReachabilitySnapshot::default())?;
            let unproven = || health::fencing_warnings(&group, snapshot.group(), &self.sessions).into_iter().next();
            inactive_reason(&snapshot).or_else(unproven)
        };
        if let Some(reason) = reason() {
            response["cannot_act"] = reason.into();
        }
        if action == AutoAction::Rearm {
            let last = |state: &ReplicatedState| {
                Some(state.last_significant_run(&group).filter(|run| run.settled)?.id.to_string())
            };
            if let Some(run) = self.log.with(|replica| last(&replica.state)) {
                response["settled"] = run.into();
            }
        }
        response
    }
}

/// Whether the component is a primary-only (exclusive) service that is running on a member's host.
fn is_up(view: &ComponentView) -> bool {
    view.exclusive
        && view.member.is_some()
        && matches!(view.health, Some(ComponentHealth::Healthy | ComponentHealth::Intruding))
}

/// Returns the host whose lease may last longest, and the time that remains on that lease. Hosts of `member` are not
/// considered.
fn longest_remaining_lease(
    stored: &state::Group,
    member: &MemberName,
    remaining: impl Fn(&HostName) -> Option<TimeSpan>,
) -> Option<(HostName, TimeSpan)> {
    let rules = stored.definition.lease.iter().chain(&stored.lease_before);
    let others = rules.flat_map(|rule| &rule.holders).filter(|(other, _)| *other != member);
    let hosts = others.flat_map(|(_, hosts)| hosts).filter(|host| stored.definition.hosts.contains(*host));
    hosts.filter_map(|host| Some((host.clone(), remaining(host)?))).max_by_key(|(_, remaining)| *remaining)
}

/// Finds a primary-only (exclusive) component that is running on a member other than `member`. Returns `None` if
/// `member` also runs one.
fn running_on_other_member<'c>(components: &'c [ComponentView], member: &MemberName) -> Option<&'c ComponentView> {
    let up: Vec<&ComponentView> = components.iter().filter(|view| is_up(view)).collect();
    let is_here = up.iter().any(|view| view.member.as_ref() == Some(member));
    up.first().copied().filter(|_| !is_here)
}

/// Parses the subcommand of `baton auto`.
pub(super) fn parse_auto_command(action: AutoAction<'_>) -> Result<AutomaticFailoverAction, Status> {
    match action {
        AutoAction::Pause => Ok(AutomaticFailoverAction::Pause),
        AutoAction::PauseKeepRunning => Ok(AutomaticFailoverAction::PauseKeepRunning),
        AutoAction::Resume => Ok(AutomaticFailoverAction::Resume),
        AutoAction::Rearm => Ok(AutomaticFailoverAction::Rearm),
        AutoAction::Unknown(command) => Err(error_status(
            btn::UNKNOWN_REQUEST,
            format!("unknown automatic failover command {command:?}."),
            "Use \"pause\", \"resume\" or \"rearm\".",
        )),
    }
}

/// Returns a warning if a new group's name resembles that of an existing group. The operator probably meant the
/// existing group, whose hosts would then belong to both groups.
pub(super) fn similar_name_warning(new: &GroupName, state: &ReplicatedState) -> Option<String> {
    let known = find_similar_name(new, state.groups.keys())?;
    Some(format!("a group with the similar name {known} already exists: check that {new} is not a misspelling of it"))
}

/// Returns a warning if a group is created after a disaster recovery. The group may have existed before and be missing
/// from the recovered state, so an operator must confirm its primary.
pub(super) fn predates_recovery_warning(name: &GroupName, state: &ReplicatedState) -> Option<String> {
    state.groups.get(name)?.unsettled?;
    Some(format!(
        "{name} may have existed before the recent disaster recovery: its hosts get no assignments for it \
         until you confirm the primary with \"baton cluster confirm-primary {name} MEMBER --reason …\""
    ))
}

/// Returns a warning if the newly applied group file names a different primary than the current one. The operator may
/// expect that editing `primary` causes a switchover, but it does not.
pub(super) fn primary_mismatch_warning(file: &Group, stored: Option<&state::Group>) -> Option<String> {
    let primary = &stored.filter(|stored| stored.unsettled.is_none())?.primary;
    let (name, named) = (&file.name, &file.primary);
    (named != primary).then(|| {
        format!(
            "the file names {named} as primary, but the current primary is {primary}: applying a file never \
         moves the role; use \"baton switchover {name}\""
        )
    })
}

fn find_ineffective_overrides(group: &state::Group, plan: &ExecutionPlan) -> Vec<String> {
    let runbook = definitions::runbook_of(group, plan.group.as_str(), &plan.runbook);
    let has_window =
        runbook.is_ok_and(|runbook| runbook.window.is_some()) || plan.steps().any(|step| step.window.is_some());
    let overrides = [
        ("window", has_window, "neither the runbook nor any of its steps has a window"),
        ("lease", plan.transfer_stage().is_some(), "the run does not move the primary role"),
    ];
    let ineffective =
        overrides.into_iter().filter(|(guard, has_effect, _)| plan.overrides.contains_key(*guard) && !has_effect);
    ineffective.map(|(guard, _, reason)| format!("the {guard} override has no effect: {reason}")).collect()
}

/// Finds a group whose name differs only in case, dots, dashes and underscores.
fn find_similar_name<'a>(name: &GroupName, mut known: impl Iterator<Item = &'a GroupName>) -> Option<&'a GroupName> {
    let normalize = |name: &GroupName| name.as_str().to_lowercase().replace(['.', '-', '_'], "");
    known.find(|known| *known != name && normalize(known) == normalize(name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use baton_model::time::Moment;
    use baton_planner::PlanRequest;

    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    #[test]
    fn safety_check_override_warns_only_if_it_has_no_effect() {
        let warning = |file: &str, failover: &str| {
            let (definition, group) = stored(file, failover);
            let request = PlanRequest {
                runbook: "failover".parse().expect("a name"),
                to: None,
                inputs: BTreeMap::new(),
                reason: String::new(),
                overrides: ["window", "lease"].map(|guard| (guard.to_owned(), "the boss".to_owned())).into(),
                accepted_data_loss: false,
                now: Moment(1),
            };
            let runbook = definitions::runbook_of(&group, "shop", &request.runbook).expect("the runbook is defined");
            let plan = baton_planner::plan(&definition, &runbook, &definitions::situation_of(&group), &request);
            find_ineffective_overrides(&group, &plan.unwrap_or_else(|fault| panic!("{fault}")))
        };
        let bare = "runbook: failover\nsteps:\n  - automatic.rearm: {}\n";
        let manual = crate::fixtures::group_file();
        let neither = [
            "the window override has no effect: neither the runbook nor any of its steps has a window",
            "the lease override has no effect: the run does not move the primary role",
        ];
        assert_eq!(warning(&manual, bare), neither);
        let windowed = bare.replace("steps:", "window: noon\nsteps:");
        assert_eq!(warning(&manual, &windowed), neither[1..]);
        assert_eq!(warning(&manual, &windowed.replace("automatic.rearm", "role.transfer")), [""; 0]);
    }

    #[test]
    fn group_file_naming_different_primary_produces_warning() {
        let (mut file, mut stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        assert_eq!(
            [primary_mismatch_warning(&file, None), primary_mismatch_warning(&file, Some(&stored))],
            [None, None]
        );
        stored.primary = "b".parse().expect("a name");
        let warning = primary_mismatch_warning(&file, Some(&stored)).expect("a warning");
        assert!(
            warning.starts_with(
                "the file names a as primary, but the current primary is b: applying a file never moves the role; \
         use \"baton switchover shop\""
            ),
            "{warning}"
        );
        file.primary = stored.primary.clone();
        assert_eq!(primary_mismatch_warning(&file, Some(&stored)), None);
    }

    #[test]
    fn confirm_primary_detects_service_running_on_another_member() {
        let view = |host: &str, member: &str, health: ComponentHealth| ComponentView {
            expected_down: None,
            component: "db".parse().expect("a name"),
            host: host.parse().expect("a name"),
            member: Some(member.parse().expect("a name")),
            exclusive: true,
            virtual_ip: false,
            route: None,
            serves_clients: None,
            repairable: false,
            never_passed: false,
            server_commits: false,
            detection_time: None,
            health: Some(health),
            since: None,
            at: None,
            what: String::new(),
        };
        let found = |a: ComponentHealth, b: ComponentHealth| {
            let views = [view("db1", "a", a), view("db2", "b", b)];
            running_on_other_member(&views, &"a".parse().expect("a name")).map(|view| view.host.to_string())
        };
        assert_eq!(found(ComponentHealth::Stopped, ComponentHealth::Healthy).as_deref(), Some("db2"));
        assert_eq!(
            [
                found(ComponentHealth::Healthy, ComponentHealth::Healthy),
                found(ComponentHealth::Failed, ComponentHealth::Stopped)
            ],
            [None, None]
        );
    }

    /// An unreachable host may still hold its lease, because the lost coordinators may have renewed it just before they
    /// failed.
    #[test]
    fn unreachable_host_is_assumed_active_until_its_lease_expires() {
        let runbook = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
        let leased = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }") + "lease: 10s\n";
        let waits = |file: &str, member: &str, remaining: Option<TimeSpan>| {
            let (_, group) = stored(file, runbook);
            let member: MemberName = member.parse().expect("a name");
            longest_remaining_lease(&group, &member, |_| remaining)
                .map(|(host, remaining)| format!("{host} {remaining}"))
        };
        let remaining = Some(TimeSpan::from_secs(12));
        assert_eq!(waits(&leased, "b", remaining).as_deref(), Some("db1 12s"));
        assert_eq!(waits(&leased, "a", remaining).as_deref(), Some("db2 12s"), "the record may be wrong");
        assert_eq!([waits(&leased, "b", None), waits(UNFENCED, "b", remaining)], [None, None]);
    }

    #[test]
    fn creating_group_after_recovery_warns_that_primary_needs_confirmation() {
        let (group, mut stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let warning = |stored: &state::Group| {
            let groups = [(group.name.clone(), stored.clone())].into();
            predates_recovery_warning(&group.name, &ReplicatedState { groups, ..ReplicatedState::default() })
        };
        assert_eq!(warning(&stored), None);
        stored.unsettled = Some(Moment(1));
        assert!(
            warning(&stored).is_some_and(|warning| warning.contains("\"baton cluster confirm-primary shop MEMBER"))
        );
    }

    #[test]
    fn similar_group_name_is_detected() {
        let name = |text: &str| GroupName::new(text).expect("a name");
        let known = [name("kasse"), name("shop-1"), name("shop-2")];
        let found = |text: &str| find_similar_name(&name(text), known.iter()).map(GroupName::as_str);
        let expected = [("KASSE", Some("kasse")), ("kasse.", Some("kasse")), ("shop1", Some("shop-1"))];
        assert_eq!(expected.map(|(text, _)| found(text)), expected.map(|(_, known)| known));
        assert_eq!(["kasse", "kasse2", "shop"].map(found), [None; 3]);
    }

    #[tokio::test]
    async fn connected_standby_is_declared_lost_only_with_anyway() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = crate::api::views::tests::api(directory.path(), UNFENCED).await;
        api.sessions.open(&"db2".parse().expect("a name"), Default::default());
        let declare_lost = async |guard: &str| {
            let request = baton_proto::v1::ActRequest {
                verb: "lost".to_owned(),
                group: "shop".to_owned(),
                member: "b".to_owned(),
                reason: "its disks are sold".to_owned(),
                guard: guard.to_owned(),
                ..Default::default()
            };
            api.act(baton_model::author::ChangeActor::Operator("ana".to_owned()), request).await
        };

        let refused = declare_lost("").await.expect_err("db2 is connected");
        assert!(refused.message().starts_with("BTN-0176 ") && refused.message().contains("db2"), "{refused}");
        declare_lost("anyway").await.expect("the check is overridden");
        let group = api.stored_group(&"shop".parse().expect("a name")).expect("the group exists");
        assert!(matches!(group.standings["b"], state::MemberUnavailability::Lost { .. }));
    }
}
