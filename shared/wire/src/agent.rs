//! Strict conversion of agent messages between protobuf and model types.
//!
//! All parsing and validation happens here. A missing field is an error and never gets a default value, because a
//! default such as an all-zero fencing token would only be a guess.

use baton_model::{
    fence::{FencingToken, LeaderTerm},
    ids::{GroupName, HostName, RunId, StepId, TaskId},
    order::TaskOrder,
    outcome::{DryRunObservation, Fault, TaskReport},
    time::TimeSpan,
};
use baton_proto::v1 as pb;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

/// A protobuf message that failed validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("BTN-0311 malformed {message} message: invalid field \"{field}\": {reason}")]
pub struct MalformedMessage {
    /// The message type, such as `Execute`.
    pub message: &'static str,
    /// The field path, such as `task.run`.
    pub field: &'static str,
    pub reason: String,
}

pub(crate) fn malformed(message: &'static str, field: &'static str, reason: impl ToString) -> MalformedMessage {
    MalformedMessage { message, field, reason: reason.to_string() }
}

fn required<T>(message: &'static str, field: &'static str, value: Option<T>) -> Result<T, MalformedMessage> {
    value.ok_or_else(|| malformed(message, field, "required field is missing"))
}

pub(crate) fn parse_json<T: DeserializeOwned>(
    message: &'static str,
    field: &'static str,
    bytes: &[u8],
) -> Result<T, MalformedMessage> {
    serde_json::from_slice(bytes).map_err(|error| malformed(message, field, error))
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the model's types have string keys and no failing serializer")
}

pub fn task_id(id: &TaskId) -> pb::TaskId {
    pb::TaskId { run: id.run.to_string(), step: id.step.0.clone(), host: id.host.to_string(), attempt: id.attempt }
}

pub fn parse_task_id(message: &'static str, id: Option<pb::TaskId>) -> Result<TaskId, MalformedMessage> {
    let id = required(message, "task", id)?;
    if id.step.is_empty() || id.step.len() > 256 {
        return Err(malformed(message, "task.step", "must be 1 to 256 bytes long"));
    }
    if id.attempt == 0 {
        return Err(malformed(message, "task.attempt", "the attempt number must be at least 1"));
    }
    Ok(TaskId {
        run: id.run.parse::<RunId>().map_err(|error| malformed(message, "task.run", error))?,
        step: StepId(id.step),
        host: HostName::new(id.host).map_err(|error| malformed(message, "task.host", error))?,
        attempt: id.attempt,
    })
}

pub fn fence(fence: FencingToken) -> pb::Fence {
    pb::Fence { generation: fence.generation, term: fence.term, index: fence.index }
}

pub fn parse_fence(message: &'static str, fence: Option<pb::Fence>) -> Result<FencingToken, MalformedMessage> {
    let fence = required(message, "fence", fence)?;
    Ok(FencingToken { generation: fence.generation, term: fence.term, index: fence.index })
}

pub fn execute(order: &TaskOrder) -> pb::Execute {
    pb::Execute {
        is_repair: false,
        task: Some(task_id(&order.task)),
        fence: Some(fence(order.fence)),
        action: order.action.clone(),
        params: to_json(&order.params).into(),
        timeout_ms: order.timeout.as_millis(),
        discard_permits: order.discard_permits.as_ref().map(to_json).unwrap_or_default().into(),
        is_planned_move: order.is_planned_move,
    }
}

pub fn parse_execute(message: pb::Execute) -> Result<TaskOrder, MalformedMessage> {
    const NAME: &str = "Execute";
    if message.timeout_ms == 0 {
        return Err(malformed(NAME, "timeout_ms", "the task timeout must be greater than 0"));
    }
    let permits = Some(&message.discard_permits).filter(|permits| !permits.is_empty());
    Ok(TaskOrder {
        discard_permits: permits.map(|permits| parse_json(NAME, "discard_permits", permits)).transpose()?,
        is_planned_move: message.is_planned_move,
        task: parse_task_id(NAME, message.task)?,
        fence: parse_fence(NAME, message.fence)?,
        action: message.action,
        params: parse_json(NAME, "params", &message.params)?,
        timeout: TimeSpan(message.timeout_ms),
    })
}

/// The first message that a newly elected coordinator leader sends to an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderAnnouncement {
    pub request: u64,
    pub term: LeaderTerm,
    pub marks: Vec<(RunId, u64)>,
    pub floors: Vec<(GroupName, u64)>,
    /// The ID of the coordinator cluster. It is empty if the leader runs an older Baton version without cluster IDs. It
    /// is also empty if the cluster was created by such a version.
    pub cluster_id: String,
}

pub fn leader_announcement(announcement: &LeaderAnnouncement) -> pb::Reign {
    pb::Reign {
        request: announcement.request,
        cluster_id: announcement.cluster_id.clone(),
        generation: announcement.term.generation,
        term: announcement.term.term,
        marks: announcement
            .marks
            .iter()
            .map(|(run, index)| pb::RunMark { run: run.to_string(), index: *index })
            .collect(),
        floors: announcement
            .floors
            .iter()
            .map(|(group, number)| pb::RunFloor { group: group.to_string(), number: *number })
            .collect(),
    }
}

pub fn parse_leader_announcement(message: pb::Reign) -> Result<LeaderAnnouncement, MalformedMessage> {
    const NAME: &str = "Reign";
    let mark = |mark: pb::RunMark| Ok((mark.run.parse().map_err(|e| malformed(NAME, "marks.run", e))?, mark.index));
    let floor =
        |floor: pb::RunFloor| Ok((floor.group.parse().map_err(|e| malformed(NAME, "floors.group", e))?, floor.number));
    Ok(LeaderAnnouncement {
        request: message.request,
        cluster_id: message.cluster_id,
        term: LeaderTerm { generation: message.generation, term: message.term },
        marks: message.marks.into_iter().map(mark).collect::<Result<_, MalformedMessage>>()?,
        floors: message.floors.into_iter().map(floor).collect::<Result<_, MalformedMessage>>()?,
    })
}

/// Tells an agent the new fencing token of a run. The agent then rejects any of that run's tasks that arrive with an
/// older token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvanceFencingTokenRequest {
    pub request: u64,
    pub run: RunId,
    pub fence: FencingToken,
}

pub fn raise(raised: &AdvanceFencingTokenRequest) -> pb::Raise {
    pb::Raise { request: raised.request, fence: Some(fence(raised.fence)), run: raised.run.to_string() }
}

pub fn parse_raise(message: pb::Raise) -> Result<AdvanceFencingTokenRequest, MalformedMessage> {
    const NAME: &str = "Raise";
    Ok(AdvanceFencingTokenRequest {
        request: message.request,
        run: message.run.parse().map_err(|error| malformed(NAME, "run", error))?,
        fence: parse_fence(NAME, message.fence)?,
    })
}

/// An agent's response to a [`LeaderAnnouncement`] or an [`AdvanceFencingTokenRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceAcknowledgement {
    pub request: u64,
    pub term: LeaderTerm,
    pub index: u64,
    pub open_tasks: Vec<TaskId>,
}

pub fn acknowledged(response: &FenceAcknowledgement) -> pb::Acknowledged {
    pb::Acknowledged {
        request: response.request,
        generation: response.term.generation,
        term: response.term.term,
        index: response.index,
        open_tasks: response.open_tasks.iter().map(task_id).collect(),
    }
}

pub fn parse_acknowledged(message: pb::Acknowledged) -> Result<FenceAcknowledgement, MalformedMessage> {
    const NAME: &str = "Acknowledged";
    let open = message.open_tasks.into_iter().map(|task| parse_task_id(NAME, Some(task)));
    Ok(FenceAcknowledgement {
        request: message.request,
        term: LeaderTerm { generation: message.generation, term: message.term },
        index: message.index,
        open_tasks: open.collect::<Result<_, MalformedMessage>>()?,
    })
}

pub fn finished(task: &TaskId, with: FencingToken, report: &TaskReport) -> pb::Finished {
    pb::Finished { task: Some(task_id(task)), fence: Some(fence(with)), report: to_json(report).into() }
}

pub fn parse_finished(message: pb::Finished) -> Result<(TaskId, FencingToken, TaskReport), MalformedMessage> {
    const NAME: &str = "Finished";
    let report = parse_json(NAME, "report", &message.report)?;
    Ok((parse_task_id(NAME, message.task)?, parse_fence(NAME, message.fence)?, report))
}

pub fn declined(task: &TaskId, fault: &Fault, seen: FencingToken) -> pb::Declined {
    pb::Declined {
        task: Some(task_id(task)),
        code: fault.code.clone(),
        // The `Declined` protobuf message has no field for the suggested fix, so append the fix to the error text.
        message: if fault.remedy.is_empty() {
            fault.message.clone()
        } else {
            format!("{} {}", fault.message, fault.remedy)
        },
        seen: Some(fence(seen)),
    }
}

pub fn parse_declined(message: pb::Declined) -> Result<(TaskId, Fault, FencingToken), MalformedMessage> {
    const NAME: &str = "Declined";
    let fault = Fault::new(&message.code, message.message, "");
    let seen = required(NAME, "seen", message.seen)?;
    Ok((parse_task_id(NAME, message.task)?, fault, parse_fence(NAME, Some(seen))?))
}

pub fn observed(request: u64, response: &Result<DryRunObservation, Fault>) -> pb::Observed {
    let (observation, fault) = match response {
        Ok(observation) => (to_json(observation), Vec::new()),
        Err(fault) => (Vec::new(), to_json(fault)),
    };
    pb::Observed { request, observation: observation.into(), fault: fault.into() }
}

pub fn sampled(request: u64, response: &Result<Value, Fault>) -> pb::Sampled {
    let (data, fault) = match response {
        Ok(data) => (to_json(data), Vec::new()),
        Err(fault) => (Vec::new(), to_json(fault)),
    };
    pb::Sampled { request, data: data.into(), fault: fault.into() }
}

pub fn parse_sampled(message: pb::Sampled) -> Result<(u64, Result<Value, Fault>), MalformedMessage> {
    const NAME: &str = "Sampled";
    let response = match (message.data.is_empty(), message.fault.is_empty()) {
        (false, true) => Ok(parse_json(NAME, "data", &message.data)?),
        (true, false) => Err(parse_json(NAME, "fault", &message.fault)?),
        _ => return Err(malformed(NAME, "data", "exactly one of data and fault must be set")),
    };
    Ok((message.request, response))
}

pub fn parse_observed(message: pb::Observed) -> Result<(u64, Result<DryRunObservation, Fault>), MalformedMessage> {
    const NAME: &str = "Observed";
    let response = match (message.observation.is_empty(), message.fault.is_empty()) {
        (false, true) => Ok(parse_json(NAME, "observation", &message.observation)?),
        (true, false) => Err(parse_json(NAME, "fault", &message.fault)?),
        _ => return Err(malformed(NAME, "observation", "exactly one of observation and fault must be set")),
    };
    Ok((message.request, response))
}

pub fn file_fault(request: u64, fault: &Fault) -> pb::FilePart {
    pb::FilePart { request, content: Default::default(), last: true, fault: to_json(fault).into() }
}

/// Returns the error that a file transfer chunk reports, if any.
pub fn parse_file_fault(message: &pb::FilePart) -> Result<Option<Fault>, MalformedMessage> {
    if message.fault.is_empty() { Ok(None) } else { parse_json("FilePart", "fault", &message.fault).map(Some) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_model::{outcome::TaskOutcome, time::Moment};

    fn order() -> TaskOrder {
        TaskOrder {
            task: TaskId {
                run: "pom-db-17".parse().expect("a run"),
                step: StepId("4.2".into()),
                host: HostName::new("db1").expect("a host"),
                attempt: 2,
            },
            fence: FencingToken { generation: 1, term: 2, index: 3 },
            action: "exec.run".into(),
            params: serde_json::json!({ "argv": ["/bin/true"] }),
            timeout: TimeSpan::from_secs(5),
            discard_permits: Some(Vec::new()),
            is_planned_move: true,
        }
    }

    #[test]
    fn agent_messages_round_trip_through_protobuf() {
        assert_eq!(parse_execute(execute(&order())), Ok(order()));
        let report = TaskReport {
            outcome: TaskOutcome::Changed,
            summary: "did it".into(),
            fault: None,
            output: Default::default(),
            data: serde_json::json!({ "a": 1 }),
            attachments: Vec::new(),
            started: Moment(1),
            ended: Moment(2),
        };
        let (task, fence) = (order().task, order().fence);
        assert_eq!(parse_finished(finished(&task, fence, &report)), Ok((task.clone(), fence, report)));
        let announcement = LeaderAnnouncement {
            request: 7,
            term: LeaderTerm { generation: 1, term: 2 },
            marks: vec![(task.run.clone(), 9)],
            floors: vec![(task.run.group.clone(), 4)],
            cluster_id: "0f".repeat(16),
        };
        assert_eq!(parse_leader_announcement(leader_announcement(&announcement)), Ok(announcement));
        let raised = AdvanceFencingTokenRequest { request: 8, run: task.run.clone(), fence };
        assert_eq!(parse_raise(raise(&raised)), Ok(raised));
        let response =
            FenceAcknowledgement { request: 8, term: fence.leader_term(), index: 3, open_tasks: vec![task.clone()] };
        assert_eq!(parse_acknowledged(acknowledged(&response)), Ok(response));
        for response in
            [Ok(DryRunObservation::Differs { change: "x".into() }), Err(Fault::new("BTN-0401", "no", "add it"))]
        {
            assert_eq!(parse_observed(observed(3, &response)), Ok((3, response)));
        }
        for response in [Ok(serde_json::json!({ "role": "PRIMARY" })), Err(Fault::new("BTN-0401", "no", "add it"))] {
            assert_eq!(parse_sampled(sampled(3, &response)), Ok((3, response)));
        }
        assert!(
            parse_sampled(pb::Sampled { request: 3, ..Default::default() }).is_err(),
            "an empty response is invalid"
        );
    }

    #[test]
    fn parse_error_names_missing_or_invalid_field() {
        type CorruptMessageFn = fn(&mut pb::Execute);
        let cases: [(&str, CorruptMessageFn); 7] = [
            ("task", |m| m.task = None),
            ("fence", |m| m.fence = None),
            ("task.run", |m| m.task.as_mut().expect("the message has a task").run = "pom".into()),
            ("task.host", |m| m.task.as_mut().expect("the message has a task").host = "../x".into()),
            ("task.attempt", |m| m.task.as_mut().expect("the message has a task").attempt = 0),
            ("params", |m| m.params = Default::default()),
            ("timeout_ms", |m| m.timeout_ms = 0),
        ];
        for (field, corrupt) in cases {
            let mut message = execute(&order());
            corrupt(&mut message);
            assert_eq!(parse_execute(message).expect_err(field).field, field);
        }
    }
}
