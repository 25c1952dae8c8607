//! Message size limits, shared by sender and receiver.
//!
//! The sender checks the size before sending, so that it can report what was too large. Without that check, the
//! receiver could only close the connection. The sender would then reconnect and resend the same message forever.

use baton_model::outcome::Fault;
use baton_proto::v1::{ApplyRequest, to_agent};

/// Size limit for an operator request, which may hold all files of one `baton apply`.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Size limit for a response to an operator: enough for a run on a thousand hosts, with output.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Size limit for a message from an agent to a coordinator.
pub const FROM_AGENT_BYTES_MAX: usize = 16 << 20;
/// Size limit for a message from a coordinator to an agent.
pub const TO_AGENT_BYTES_MAX: usize = 4 << 20;
/// Size limit for a message in which one coordinator forwards health probe results to another.
pub const COMPONENT_REPORTS_BYTES_MAX: usize = 64 << 20;

/// The space allowed in each message for small fields such as names and numbers. Size checks add this fixed amount
/// instead of measuring those fields.
const OVERHEAD_BYTES: usize = 64 << 10;

/// Checks that the files of one `baton apply` fit within the request size limit.
pub fn check_apply(request: &ApplyRequest) -> Result<(), Fault> {
    let bytes: usize = request.files.iter().map(|file| file.path.len() + file.text.len() + 16).sum();
    if bytes + request.reason.len() + OVERHEAD_BYTES <= REQUEST_BYTES_MAX {
        return Ok(());
    }
    Err(Fault::new(
        btn::FILES_TOO_LARGE,
        format!(
            "cannot apply the configuration: the files total {bytes} bytes, but the request size limit is \
         {REQUEST_BYTES_MAX} bytes."
        ),
        "Split the files across several \"baton apply\" commands, keeping each group with its runbooks.",
    ))
}

/// Checks the message against the agent's size limit. An oversized message would close the agent's session, and be
/// resent after every reconnect.
pub fn check_to_agent(message: &to_agent::Message) -> Result<(), Fault> {
    use to_agent::Message;
    let bytes = match message {
        Message::Execute(order) => order.params.len(),
        Message::Observe(query) => query.params.len(),
        Message::Sample(query) => query.params.len(),
        Message::Assign(list) | Message::Amend(list) => list.assignments.len(),
        // All other message types contain only names and numbers, so they cannot exceed the size limit.
        _ => 0,
    };
    if bytes + OVERHEAD_BYTES <= TO_AGENT_BYTES_MAX {
        return Ok(());
    }
    Err(Fault::new(
        btn::ORDER_TOO_LARGE,
        format!("the message to the agent is {bytes} bytes, but the size limit is {TO_AGENT_BYTES_MAX} bytes."),
        "Shorten the step's parameters: move large values into a file on the host.",
    ))
}

#[cfg(test)]
mod tests {
    use baton_proto::v1::{Execute, Forget, SourceFile};

    use super::*;

    #[test]
    fn sender_rejects_oversized_messages() {
        let apply = |length: usize| {
            let file = SourceFile { path: "a.yaml".to_owned(), text: "x".repeat(length) };
            check_apply(&ApplyRequest { files: vec![file.clone(), file], ..ApplyRequest::default() })
        };
        assert_eq!(apply(REQUEST_BYTES_MAX / 2 - OVERHEAD_BYTES), Ok(()));
        let refused = apply(REQUEST_BYTES_MAX / 2).expect_err("too long");
        assert!(refused.code == "BTN-0157" && refused.message.contains("16777216"), "{refused}");
        let order = |length: usize| {
            let params = vec![b'x'; length].into();
            check_to_agent(&to_agent::Message::Execute(Execute { params, ..Execute::default() }))
        };
        assert_eq!(order(TO_AGENT_BYTES_MAX - OVERHEAD_BYTES), Ok(()));
        assert_eq!(order(TO_AGENT_BYTES_MAX).expect_err("too long").code, "BTN-0158");
        assert_eq!(check_to_agent(&to_agent::Message::Forget(Forget::default())), Ok(()));
    }
}
