//! Defines the permissions that each operator API call requires, in one table.
//! `docs/reference/permissions.md` is generated from it.
//!
//! The role in the operator's certificate is always checked first. If there is an access file with per-operator
//! permissions, it must allow the call too. `api/gate.rs` applies both checks.

use baton_model::{
    access::{self, AccessRules, OperatorPermissions, WildcardNamePattern},
    ids::{GroupName, RunbookName},
    outcome::Fault,
};
use baton_platform::identity::OperatorRole;

pub mod host_access;

/// An operator API call, at the granularity used for authorization.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorApiCall {
    Members,
    View,
    ReadData,
    Plan,
    QueryHosts,
    Audit,
    Notices,
    Discover,
    Files,
    Start,
    AcceptLoss,
    Schedule,
    ControlRun,
    Automatic,
    Confirm,
    Approve,
    Lost,
    Primary,
    Remove,
    Revoke,
    Notify,
    Define,
    DefineAccess,
    DefineNotices,
    Cluster,
    Backup,
    Sign,
}

/// Which of an operator's restrictions apply to an API call. The access file can restrict an operator to certain groups
/// and runbooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermissionScope {
    /// The call concerns no group.
    None,
    Group,
    /// The operator's group and runbook restrictions both apply.
    Runbook,
    /// The call affects all groups, so an operator who is limited to some may not make it.
    AllGroups,
}

/// The permissions that one call requires.
#[derive(Debug, Clone, Copy)]
pub struct PermissionRule {
    pub call: OperatorApiCall,
    /// The call's name in docs/reference/permissions.md.
    pub name: &'static str,
    pub required_role: OperatorRole,
    pub scope: PermissionScope,
    /// Whether only a human may make the call. If so, it is denied to identities that the access file marks with
    /// `person: false`.
    pub requires_person: bool,
    pub commands: &'static str,
}

const fn row(
    call: OperatorApiCall,
    name: &'static str,
    required_role: OperatorRole,
    scope: PermissionScope,
    commands: &'static str,
) -> PermissionRule {
    PermissionRule { call, name, required_role, scope, requires_person: false, commands }
}

const fn person_only(row: PermissionRule) -> PermissionRule {
    PermissionRule { requires_person: true, ..row }
}

/// The permission rule for each operator API call, in the order of the enum's variants.
pub static PERMISSION_RULES: [PermissionRule; 27] = [
    row(
        OperatorApiCall::Members,
        "List: members",
        OperatorRole::Viewer,
        PermissionScope::None,
        "`cluster members`, `audit head`",
    ),
    row(
        OperatorApiCall::View,
        "Get, List, Watch, ReadTaskFile",
        OperatorRole::Viewer,
        PermissionScope::Group,
        "`status`, `hosts`, `runs`, `show`, `watch`, `output`, `report`",
    ),
    // A task's files other than its output hold a database's data, such as the rows that a failover has lost.
    row(
        OperatorApiCall::ReadData,
        "ReadTaskFile: not the output",
        OperatorRole::Operator,
        PermissionScope::Group,
        "`lost-rows`, `output --file`",
    ),
    row(OperatorApiCall::Plan, "Plan, PlanSite", OperatorRole::Viewer, PermissionScope::Group, "`plan`"),
    row(
        OperatorApiCall::QueryHosts,
        "Plan: with host queries",
        OperatorRole::Operator,
        PermissionScope::Runbook,
        "`plan`",
    ),
    row(OperatorApiCall::Audit, "Get: audit", OperatorRole::Viewer, PermissionScope::AllGroups, "`audit export`"),
    row(OperatorApiCall::Notices, "Get: notices", OperatorRole::Viewer, PermissionScope::AllGroups, "`notifications`"),
    row(OperatorApiCall::Discover, "Get: discovery", OperatorRole::Admin, PermissionScope::AllGroups, "`init`"),
    // The files may contain passwords and other details that plans mask, so only those who may apply them may read them.
    row(
        OperatorApiCall::Files,
        "Get: files",
        OperatorRole::Admin,
        PermissionScope::Group,
        "`files`, `apply --dry-run`",
    ),
    row(
        OperatorApiCall::Start,
        "Start, StartSite",
        OperatorRole::Operator,
        PermissionScope::Runbook,
        "`switchover`, `failover`, `adopt`, `run`",
    ),
    person_only(row(
        OperatorApiCall::AcceptLoss,
        "Start: accepting data loss",
        OperatorRole::Operator,
        PermissionScope::Runbook,
        "the same, or `skip`, with `--accept-data-loss`",
    )),
    row(
        OperatorApiCall::Schedule,
        "Act: book",
        OperatorRole::Operator,
        PermissionScope::Runbook,
        "`switchover` and `run` with `--at`, `schedule cancel`, `drill`",
    ),
    row(
        OperatorApiCall::ControlRun,
        "Act",
        OperatorRole::Operator,
        PermissionScope::Runbook,
        "`retry`, `skip`, `pause`, `resume`, `abort`, `override`",
    ),
    row(OperatorApiCall::Automatic, "Act: auto", OperatorRole::Operator, PermissionScope::Group, "`auto`"),
    person_only(row(
        OperatorApiCall::Confirm,
        "Act: confirm",
        OperatorRole::Operator,
        PermissionScope::Runbook,
        "`confirm`; `skip` of a step that asks",
    )),
    person_only(row(
        OperatorApiCall::Approve,
        "Act: approve",
        OperatorRole::Approver,
        PermissionScope::Runbook,
        "`approve`; `skip` of a step that waits for an approval",
    )),
    row(OperatorApiCall::Lost, "Act: lost", OperatorRole::Admin, PermissionScope::Group, "`lost`"),
    row(
        OperatorApiCall::Primary,
        "Act: primary",
        OperatorRole::Admin,
        PermissionScope::Group,
        "`cluster confirm-primary`",
    ),
    row(OperatorApiCall::Remove, "Act: remove", OperatorRole::Admin, PermissionScope::Group, "`remove`"),
    row(OperatorApiCall::Revoke, "Act: revoke", OperatorRole::Admin, PermissionScope::AllGroups, "`revoke`"),
    row(
        OperatorApiCall::Notify,
        "Act: notify",
        OperatorRole::Operator,
        PermissionScope::AllGroups,
        "`notifications test`",
    ),
    row(OperatorApiCall::Define, "Apply", OperatorRole::Admin, PermissionScope::Group, "`apply`, also `--dry-run`"),
    row(
        OperatorApiCall::DefineAccess,
        "Apply: an access file",
        OperatorRole::Admin,
        PermissionScope::AllGroups,
        "`apply`, also `--dry-run`",
    ),
    row(
        OperatorApiCall::DefineNotices,
        "Apply: notices",
        OperatorRole::Admin,
        PermissionScope::AllGroups,
        "`apply`, also `--dry-run`",
    ),
    row(
        OperatorApiCall::Cluster,
        "Cluster",
        OperatorRole::Admin,
        PermissionScope::AllGroups,
        "`cluster transfer`, `cluster add`, `cluster replace`, `cluster remove`, `cluster force-quorum`, `cluster recover`",
    ),
    row(OperatorApiCall::Backup, "Backup", OperatorRole::Admin, PermissionScope::AllGroups, "`cluster backup`"),
    row(
        OperatorApiCall::Sign,
        "Sign (certificates)",
        OperatorRole::Admin,
        PermissionScope::AllGroups,
        "`ca sign`, `ca serve`, `ca replace`",
    ),
];

impl OperatorApiCall {
    pub fn rule(self) -> &'static PermissionRule {
        &PERMISSION_RULES[self as usize]
    }

    pub fn required_role(self) -> OperatorRole {
        self.rule().required_role
    }
}

/// The group and the runbook that an API call refers to, if known.
#[derive(Debug, Clone, Copy, Default)]
pub struct AuthorizationTarget<'a> {
    pub group: Option<&'a GroupName>,
    pub runbook: Option<&'a RunbookName>,
}

impl<'a> AuthorizationTarget<'a> {
    pub fn group(group: &'a GroupName) -> Self {
        Self { group: Some(group), runbook: None }
    }
}

/// Returns an error if the access file denies the API call to this operator.
pub fn access_denial(
    access: &AccessRules,
    actor: &str,
    call: OperatorApiCall,
    target: AuthorizationTarget<'_>,
) -> Option<Fault> {
    let right = access.permissions_of(actor)?;
    let row = call.rule();
    let reason = if role_of(right.role) < row.required_role {
        format!("gives {actor} the role {}, but this operation requires {}", right.role.as_str(), row.required_role)
    } else if row.requires_person && !right.person {
        format!("sets \"person: false\" for {actor}, but this operation requires a person, not an automated client")
    } else {
        scope_violation(&right, row.scope, target, actor)?
    };
    let remedy = "Ask an admin to change the access file and run \"baton apply access.yaml\".";
    Some(Fault::new(btn::ACCESS_DENIED, format!("the access file {reason}."), remedy))
}

/// Returns the reason for denial if the call refers to a group or runbook that the operator has not been granted.
fn scope_violation(
    right: &OperatorPermissions,
    scope: PermissionScope,
    target: AuthorizationTarget<'_>,
    actor: &str,
) -> Option<String> {
    let group = target.group.filter(|group| !right.has_group(group));
    let group = group.map(|group| format!("does not grant group {group} to {actor}"));
    let runbook = target.runbook.filter(|runbook| !right.has_runbook(runbook));
    match scope {
        PermissionScope::None => None,
        PermissionScope::Group => group,
        PermissionScope::Runbook => group.or_else(|| Some(format!("does not grant runbook {} to {actor}", runbook?))),
        PermissionScope::AllGroups => right
            .groups
            .as_ref()
            .map(|_| format!("limits {actor} to some groups, but this operation affects all groups")),
    }
}

fn role_of(role: access::OperatorRole) -> OperatorRole {
    match role {
        access::OperatorRole::Viewer => OperatorRole::Viewer,
        access::OperatorRole::Operator => OperatorRole::Operator,
        access::OperatorRole::Approver => OperatorRole::Approver,
        access::OperatorRole::Admin => OperatorRole::Admin,
    }
}

/// The groups that an operator may see.
#[derive(Debug, Clone, Default)]
pub struct VisibleGroups(pub(crate) Option<Vec<WildcardNamePattern>>);

impl VisibleGroups {
    pub fn is_unrestricted(&self) -> bool {
        self.0.is_none()
    }

    pub fn contains(&self, group: &GroupName) -> bool {
        self.0.as_ref().is_none_or(|groups| groups.iter().any(|pattern| pattern.matches(group.as_str())))
    }
}
