//! Assignments, the state of components, and leases: proto ↔ model, strictly.
//!
//! None of these messages makes a task due. Lists are bounded, because the other side may be of another version.

use baton_model::{
    assignment::{
        Assigning, Assignment, GROUPS_MAX, INTERVENTIONS_MAX, Intervention, LeaseReport, Renewal, Seen, WORDS_BYTES_MAX,
    },
    fence::{Fence, LeaderTerm},
    ids::{Epoch, GroupName},
    time::Span,
};
use baton_proto::v1::{self as pb, to_agent};

use crate::agent::{Malformed, json, malformed, to_json};

/// The most components that one message may have: those of one host, in all of its groups.
pub const SEEN_MAX: usize = 4096;
/// How many components an agent reports in one message. The others follow in the next one.
pub const SEEN_AT_ONCE: usize = 512;

pub fn assign(assigning: &Assigning) -> to_agent::Message {
    let message = pb::Assign {
        request: assigning.request,
        generation: assigning.fence.generation,
        term: assigning.fence.term,
        index: assigning.fence.index,
        assignments: to_json(&assigning.assignments).into(),
    };
    if assigning.is_whole { to_agent::Message::Assign(message) } else { to_agent::Message::Amend(message) }
}

pub fn parse_assign(message: pb::Assign) -> Result<Assigning, Malformed> {
    Ok(Assigning { is_whole: true, ..parse_amend(message)? })
}

pub fn parse_amend(message: pb::Assign) -> Result<Assigning, Malformed> {
    const NAME: &str = "Assign";
    let assignments: Vec<Assignment> = json(NAME, "assignments", &message.assignments)?;
    bounded(NAME, "assignments", assignments.len(), GROUPS_MAX)?;
    let fence = Fence { generation: message.generation, term: message.term, index: message.index };
    Ok(Assigning { request: message.request, fence, assignments, is_whole: false })
}

/// The agent's answer: the assignments are on its disk.
pub fn assigned(request: u64, fence: Fence) -> pb::Assigned {
    pb::Assigned { request, generation: fence.generation, term: fence.term, index: fence.index }
}

pub fn parse_assigned(message: pb::Assigned) -> (u64, LeaderTerm, u64) {
    (message.request, LeaderTerm { generation: message.generation, term: message.term }, message.index)
}

pub fn lease_reports(lease_reports: &[LeaseReport]) -> Vec<u8> {
    if lease_reports.is_empty() { Vec::new() } else { to_json(&lease_reports) }
}

/// Reads the lease reports of a heartbeat. Older agents send none.
pub fn parse_lease_reports(bytes: &[u8]) -> Result<Vec<LeaseReport>, Malformed> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let mut lease_reports: Vec<LeaseReport> = json("Heartbeat", "tenures", bytes)?;
    bounded("Heartbeat", "tenures", lease_reports.len(), GROUPS_MAX)?;
    let texts = lease_reports.iter_mut().flat_map(|lease_report| {
        [
            &mut lease_report.unable,
            &mut lease_report.starts_at_boot,
            &mut lease_report.outdated,
            &mut lease_report.policy_error,
        ]
    });
    texts.flatten().for_each(cut);
    Ok(lease_reports)
}

pub fn renewal(renewal: &Renewal) -> pb::Renewal {
    pb::Renewal {
        group: renewal.group.to_string(),
        epoch: renewal.epoch.0,
        index: renewal.index,
        lasts_ms: renewal.lasts.as_millis(),
    }
}

pub fn parse_renewal(message: pb::Renewal) -> Result<Renewal, Malformed> {
    const NAME: &str = "HeartbeatReply";
    if message.lasts_ms == 0 {
        return Err(malformed(NAME, "renewals.lasts_ms", "a lease lasts"));
    }
    Ok(Renewal {
        group: GroupName::new(message.group).map_err(|error| malformed(NAME, "renewals.group", error))?,
        epoch: Epoch(message.epoch),
        index: message.index,
        lasts: Span(message.lasts_ms),
    })
}

pub fn probed(seen: &[Seen]) -> pb::Probed {
    pb::Probed { seen: to_json(&seen).into() }
}

pub fn parse_probed(message: &pb::Probed) -> Result<Vec<Seen>, Malformed> {
    parse_seen("Probed", &message.seen)
}

/// What one coordinator tells another about its agents' components.
pub fn seen(seen: &[Seen]) -> Vec<u8> {
    to_json(&seen)
}

pub fn parse_seen(message: &'static str, bytes: &[u8]) -> Result<Vec<Seen>, Malformed> {
    let mut seen: Vec<Seen> = json(message, "seen", bytes)?;
    bounded(message, "seen", seen.len(), SEEN_MAX)?;
    seen.iter_mut().for_each(|seen| cut(&mut seen.what));
    Ok(seen)
}

pub fn deeds(deeds: &[Intervention]) -> pb::Deeds {
    pb::Deeds { deeds: to_json(&deeds).into() }
}

pub fn parse_deeds(message: &pb::Deeds) -> Result<Vec<Intervention>, Malformed> {
    let mut deeds: Vec<Intervention> = json("Deeds", "deeds", &message.deeds)?;
    bounded("Deeds", "deeds", deeds.len(), INTERVENTIONS_MAX)?;
    deeds.iter_mut().for_each(|deed| cut(&mut deed.what));
    Ok(deeds)
}

fn bounded(message: &'static str, field: &'static str, length: usize, most: usize) -> Result<(), Malformed> {
    if length > most {
        return Err(malformed(message, field, format!("{length} entries; at most {most}")));
    }
    Ok(())
}

fn cut(text: &mut String) {
    if text.len() > WORDS_BYTES_MAX {
        let end = (0..=WORDS_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{
        assignment::{Health, Part, Stop, Watched},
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
    fn messages_read_back_as_they_were_written() {
        let component = ComponentName::new("daemon").expect("a name");
        let watched = Watched {
            component: component.clone(),
            probe: Ok(ComponentProbe::Tcp(serde_json::from_value(json!({ "host": "h", "port": 1 })).expect("a probe"))),
            every: Span::from_secs(1),
            timeout: Span::from_secs(1),
            checks: 2,
            exclusive: true,
            stop: Some(Stop { action: "service.stop".into(), params: json!({ "name": "dm" }) }),
        };
        let unasked = Watched { probe: Err(Fault::new("BTN-0174", "no", "mend it")), stop: None, ..watched.clone() };
        let assignment = Assignment {
            group: group(),
            epoch: Epoch(3),
            index: 17,
            member: Some(MemberName::new("a").expect("a name")),
            part: Part::Yielding,
            lease: Some(Lease { lasts: Span::from_secs(5), stop_within: Span::from_secs(1) }),
            components: vec![watched, unasked],
            forced: false,
        };
        let fence = Fence { generation: 0, term: 4, index: 17 };
        for is_whole in [true, false] {
            let assigning = Assigning { request: 9, fence, assignments: vec![assignment.clone()], is_whole };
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
            lease_left: Span(4_000),
            quiet: false,
            unable: Some("the policy forbids it".to_owned()),
            starts_at_boot: Some("daemon starts at boot".to_owned()),
            untried: true,
            outdated: Some("it has systemd 215".to_owned()),
            policy_error: None,
        };
        assert_eq!(parse_lease_reports(&lease_reports(std::slice::from_ref(&lease_report))), Ok(vec![lease_report]));
        let older = br#"[{"group":"dm","epoch":3,"index":17,"lease_left":"4s","quiet":false}]"#;
        let older = parse_lease_reports(older).expect("an older agent's").remove(0);
        assert_eq!((older.unable, older.starts_at_boot, older.untried, older.outdated), (None, None, false, None));
        assert_eq!(parse_lease_reports(&[]), Ok(Vec::new()), "an agent that knows of none");
        let granted = Renewal { group: group(), epoch: Epoch(3), index: 17, lasts: Span(5_000) };
        assert_eq!(parse_renewal(renewal(&granted)), Ok(granted));
        let one = Seen {
            group: group(),
            component: component.clone(),
            health: Health::Intruding,
            since: Moment(1),
            at: Moment(2),
            what: "it runs".into(),
        };
        assert_eq!(parse_probed(&probed(std::slice::from_ref(&one))), Ok(vec![one]));
        let deed = Intervention {
            number: 1,
            group: group(),
            component: Some(component),
            at: Moment(3),
            what: "stopped it".into(),
            failed: false,
        };
        assert_eq!(parse_deeds(&deeds(std::slice::from_ref(&deed))), Ok(vec![deed]));
    }

    #[test]
    fn what_has_no_bound_is_refused_or_cut() {
        let deed = |number| Intervention {
            number,
            group: group(),
            component: None,
            at: Moment(0),
            what: "ä".repeat(WORDS_BYTES_MAX),
            failed: true,
        };
        let kept = parse_deeds(&deeds(&[deed(1)])).expect("one");
        assert!(kept[0].what.len() <= WORDS_BYTES_MAX + "…".len());
        let many: Vec<Intervention> = (0..=INTERVENTIONS_MAX as u64).map(deed).collect();
        assert_eq!(parse_deeds(&deeds(&many)).expect_err("too many").field, "deeds");
        assert!(parse_renewal(pb::Renewal { group: "dm".into(), ..Default::default() }).is_err());
    }
}
