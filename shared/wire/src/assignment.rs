//! Converts messages about role assignments, leases and the states of components (the managed services) between
//! protobuf and model types.
//!
//! These messages only report state, and never make an agent run a task. Parsing is strict and limits list lengths,
//! because the sender may run a different Baton version.

use baton_encoding::truncate_bytes;
use baton_model::{
    assignment::{
        AgentIntervention, ComponentProbeResult, DESCRIPTION_BYTES_MAX, GROUPS_MAX, INTERVENTIONS_MAX,
        LeaseRenewalMessage, LeaseReport, RoleAssignment, RoleAssignmentList,
    },
    fence::{FencingToken, LeaderTerm},
    ids::{Epoch, GroupName},
    time::TimeSpan,
};
use baton_proto::v1::{self as pb, to_agent};

use crate::agent::{MalformedMessage, malformed, parse_json, to_json};

/// The maximum number of component states in one message. It is enough for all the components on one host, across all
/// groups.
pub const COMPONENT_REPORTS_MAX: usize = 4096;
/// The number of component states that an agent reports per message. Any remaining states follow in the next message.
pub const COMPONENT_REPORT_BATCH_SIZE: usize = 512;

pub fn assign(assigning: &RoleAssignmentList) -> to_agent::Message {
    let message = pb::Assign {
        request: assigning.request,
        generation: assigning.fence.generation,
        term: assigning.fence.term,
        index: assigning.fence.index,
        assignments: to_json(&assigning.assignments).into(),
    };
    if assigning.is_complete { to_agent::Message::Assign(message) } else { to_agent::Message::Amend(message) }
}

pub fn parse_assign(message: pb::Assign) -> Result<RoleAssignmentList, MalformedMessage> {
    Ok(RoleAssignmentList { is_complete: true, ..parse_amend(message)? })
}

pub fn parse_amend(message: pb::Assign) -> Result<RoleAssignmentList, MalformedMessage> {
    const NAME: &str = "Assign";
    let assignments: Vec<RoleAssignment> = parse_json(NAME, "assignments", &message.assignments)?;
    check_length(NAME, "assignments", assignments.len(), GROUPS_MAX)?;
    let fence = FencingToken { generation: message.generation, term: message.term, index: message.index };
    Ok(RoleAssignmentList { request: message.request, fence, assignments, is_complete: false })
}

/// Builds the agent's acknowledgement that it has persisted its role assignments.
pub fn assigned(request: u64, fence: FencingToken) -> pb::Assigned {
    pb::Assigned { request, generation: fence.generation, term: fence.term, index: fence.index }
}

pub fn parse_assigned(message: pb::Assigned) -> (u64, LeaderTerm, u64) {
    (message.request, LeaderTerm { generation: message.generation, term: message.term }, message.index)
}

pub fn lease_reports(lease_reports: &[LeaseReport]) -> Vec<u8> {
    if lease_reports.is_empty() { Vec::new() } else { to_json(&lease_reports) }
}

/// Parses the lease reports in an agent's heartbeat. Older agents send no lease reports.
pub fn parse_lease_reports(bytes: &[u8]) -> Result<Vec<LeaseReport>, MalformedMessage> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let mut lease_reports: Vec<LeaseReport> = parse_json("Heartbeat", "tenures", bytes)?;
    check_length("Heartbeat", "tenures", lease_reports.len(), GROUPS_MAX)?;
    let texts = lease_reports.iter_mut().flat_map(|lease_report| {
        [
            &mut lease_report.unable,
            &mut lease_report.starts_at_boot,
            &mut lease_report.outdated,
            &mut lease_report.policy_error,
        ]
    });
    texts.flatten().for_each(truncate);
    lease_reports.iter_mut().filter_map(|report| report.emergency.as_mut()).for_each(|own| truncate(&mut own.cause));
    Ok(lease_reports)
}

pub fn renewal(renewal: &LeaseRenewalMessage) -> pb::Renewal {
    pb::Renewal {
        group: renewal.group.to_string(),
        epoch: renewal.epoch.0,
        index: renewal.index,
        lasts_ms: renewal.lasts.as_millis(),
    }
}

pub fn parse_renewal(message: pb::Renewal) -> Result<LeaseRenewalMessage, MalformedMessage> {
    const NAME: &str = "HeartbeatReply";
    if message.lasts_ms == 0 {
        return Err(malformed(NAME, "renewals.lasts_ms", "the lease duration must be greater than 0"));
    }
    Ok(LeaseRenewalMessage {
        group: GroupName::new(message.group).map_err(|error| malformed(NAME, "renewals.group", error))?,
        epoch: Epoch(message.epoch),
        index: message.index,
        lasts: TimeSpan(message.lasts_ms),
    })
}

pub fn probed(seen: &[ComponentProbeResult]) -> pb::Probed {
    pb::Probed { seen: to_json(&seen).into() }
}

pub fn parse_probed(message: &pb::Probed) -> Result<Vec<ComponentProbeResult>, MalformedMessage> {
    parse_component_reports("Probed", &message.seen)
}

/// Encodes the health probe results of components, so that one coordinator can forward them to another.
pub fn encode_component_reports(seen: &[ComponentProbeResult]) -> Vec<u8> {
    to_json(&seen)
}

pub fn parse_component_reports(
    message: &'static str,
    bytes: &[u8],
) -> Result<Vec<ComponentProbeResult>, MalformedMessage> {
    let mut seen: Vec<ComponentProbeResult> = parse_json(message, "seen", bytes)?;
    check_length(message, "seen", seen.len(), COMPONENT_REPORTS_MAX)?;
    seen.iter_mut().for_each(|seen| truncate(&mut seen.what));
    Ok(seen)
}

pub fn encode_interventions(interventions: &[AgentIntervention]) -> pb::Deeds {
    pb::Deeds { deeds: to_json(&interventions).into() }
}

pub fn parse_interventions(message: &pb::Deeds) -> Result<Vec<AgentIntervention>, MalformedMessage> {
    let mut interventions: Vec<AgentIntervention> = parse_json("Deeds", "deeds", &message.deeds)?;
    check_length("Deeds", "deeds", interventions.len(), INTERVENTIONS_MAX)?;
    interventions.iter_mut().for_each(|intervention| truncate(&mut intervention.what));
    Ok(interventions)
}

fn check_length(message: &'static str, field: &'static str, length: usize, max: usize) -> Result<(), MalformedMessage> {
    if length > max {
        return Err(malformed(message, field, format!("{length} entries exceed the limit of {max}")));
    }
    Ok(())
}

fn truncate(text: &mut String) {
    *text = truncate_bytes(text, DESCRIPTION_BYTES_MAX);
}

#[cfg(test)]
mod tests {
    use baton_model::{
        assignment::{AssignedComponent, ComponentHealth, HostRole, StopAction},
        group::{ComponentProbe, Lease},
        ids::{ComponentName, MemberName},
        outcome::Fault,
        time::Moment,
    };
    use serde_json::json;

    use super::*;

    fn group() -> GroupName {
        GroupName::new("dm").expect("a name")
    }

    #[test]
    fn role_assignment_messages_round_trip_through_protobuf() {
        let component = ComponentName::new("daemon").expect("a name");
        let watched = AssignedComponent {
            component: component.clone(),
            probe: Ok(ComponentProbe::Tcp(serde_json::from_value(json!({ "host": "h", "port": 1 })).expect("a probe"))),
            every: TimeSpan::from_secs(1),
            timeout: TimeSpan::from_secs(1),
            checks: 2,
            exclusive: true,
            stop: Some(StopAction { action: "service.stop".into(), params: json!({ "name": "dm" }) }),
        };
        let invalid_probe =
            AssignedComponent { probe: Err(Fault::new("BTN-0174", "no", "mend it")), stop: None, ..watched.clone() };
        let assignment = RoleAssignment {
            group: group(),
            epoch: Epoch(3),
            index: 17,
            member: Some(MemberName::new("a").expect("a name")),
            part: HostRole::Yielding,
            lease: Some(Lease { lasts: TimeSpan::from_secs(5), stop_within: TimeSpan::from_secs(1) }),
            components: vec![watched, invalid_probe],
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        let fence = FencingToken { generation: 0, term: 4, index: 17 };
        for is_whole in [true, false] {
            let assigning =
                RoleAssignmentList { request: 9, fence, assignments: vec![assignment.clone()], is_complete: is_whole };
            let read = match assign(&assigning) {
                to_agent::Message::Assign(message) => parse_assign(message),
                to_agent::Message::Amend(message) => parse_amend(message),
                other => panic!("{other:?}"),
            };
            assert_eq!(read, Ok(assigning));
        }
        assert_eq!(parse_assigned(assigned(9, fence)), (9, fence.leader_term(), 17));
        let lease_report = LeaseReport {
            group: group(),
            epoch: Epoch(3),
            index: 17,
            lease_left: TimeSpan(4_000),
            quiet: false,
            unable: Some("the policy forbids it".to_owned()),
            starts_at_boot: Some("daemon starts at boot".to_owned()),
            untried: true,
            outdated: Some("it has systemd 215".to_owned()),
            policy_error: None,
            http_endpoint: None,
            wants_suspension: false,
            is_suspended: false,
            emergency: None,
        };
        assert_eq!(parse_lease_reports(&lease_reports(std::slice::from_ref(&lease_report))), Ok(vec![lease_report]));
        let older = br#"[{"group":"dm","epoch":3,"index":17,"lease_left":"4s","quiet":false}]"#;
        let older = parse_lease_reports(older).expect("an older agent's report parses").remove(0);
        assert_eq!((older.unable, older.starts_at_boot, older.untried, older.outdated), (None, None, false, None));
        assert_eq!(parse_lease_reports(&[]), Ok(Vec::new()), "an older agent sends no lease reports");
        let granted = LeaseRenewalMessage { group: group(), epoch: Epoch(3), index: 17, lasts: TimeSpan(5_000) };
        assert_eq!(parse_renewal(renewal(&granted)), Ok(granted));
        let report = ComponentProbeResult {
            repairable: false,
            evidence: Default::default(),
            group: group(),
            component: component.clone(),
            health: ComponentHealth::Intruding,
            since: Moment(1),
            at: Moment(2),
            what: "it runs".into(),
        };
        assert_eq!(parse_probed(&probed(std::slice::from_ref(&report))), Ok(vec![report]));
        let intervention = AgentIntervention {
            number: 1,
            group: group(),
            component: Some(component),
            at: Moment(3),
            what: "stopped it".into(),
            failed: false,
        };
        assert_eq!(
            parse_interventions(&encode_interventions(std::slice::from_ref(&intervention))),
            Ok(vec![intervention])
        );
    }

    #[test]
    fn message_parsing_rejects_oversized_lists() {
        let intervention = |number| AgentIntervention {
            number,
            group: group(),
            component: None,
            at: Moment(0),
            what: "ä".repeat(DESCRIPTION_BYTES_MAX),
            failed: true,
        };
        let parsed = parse_interventions(&encode_interventions(&[intervention(1)])).expect("one");
        assert!(parsed[0].what.len() <= DESCRIPTION_BYTES_MAX + "…".len());
        let many: Vec<AgentIntervention> = (0..=INTERVENTIONS_MAX as u64).map(intervention).collect();
        assert_eq!(parse_interventions(&encode_interventions(&many)).expect_err("too many").field, "deeds");
        assert!(parse_renewal(pb::Renewal { group: "dm".into(), ..Default::default() }).is_err());
    }
}
