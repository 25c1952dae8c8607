//! Makes the cluster that `--bootstrap` asks for, and logs a reminder while this coordinator
//! belongs to none, because `--bootstrap` is often forgotten.
//!
//! The flag often stays where it was written for the first start. If several coordinators have lost their disks
//! since, they must not make a second cluster: it would take the last good log for an old one and overwrite it.

use std::{collections::BTreeMap, time::Duration};

use baton_log::{Error, Log, Node, node_id::member_number};
use baton_model::outcome::Fault;
use baton_platform::tls::Connector;
use baton_proto::v1::Greeting;
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    greetings::{Introduction, who_is_at},
    replica::Replica,
};

/// Within this time a coordinator hears from the leader that takes it into a cluster, or has the
/// answers of those that were started with it.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time between two warnings.
const AGAIN: Duration = Duration::from_secs(300);
/// Time between two questions. The others may still be starting.
const ASK_FIRST: Duration = Duration::from_millis(50);
const ASK_EVERY: Duration = Duration::from_secs(1);
/// In this time a leader calls every member several times, even one that was away.
const ALONE: Duration = Duration::from_secs(3);

/// Why no cluster can be created with a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Objection {
    /// It belongs to a cluster already.
    HasLog,
    NoAnswer,
}

/// Creates a cluster of these members, by number, when all of them answer and none has a log. Ends when there is a
/// cluster, whichever coordinator created it.
pub async fn make(itself: Introduction, connector: Connector, members: BTreeMap<u64, Node>, stop: CancellationToken) {
    let (log, begun) = (&itself.log, Instant::now());
    let (mut wait, mut logged) = (ASK_FIRST, String::new());
    while log.status().members.is_empty() {
        let own_number = member_number(log.id());
        let others = members.iter().filter(|(number, _)| member_number(**number) != own_number);
        let greetings = others.map(|(number, node)| async {
            (*number, who_is_at(&connector, &node.address, itself.greeting()).await.map(|(_, greeting)| greeting))
        });
        let greetings = join_all(greetings).await.into_iter().collect();
        // A leader that calls this coordinator by the id of a lost disk proves that a cluster exists.
        let is_missed = log.estranged().borrow().contains_key(&log.id());
        match founding_members(&members, (!is_missed).then_some(log.id()), &greetings) {
            // With no other member to ask, only that call can reveal a cluster that has grown since.
            Ok(_) if members.len() == 1 && begun.elapsed() < ALONE => {}
            Ok(founders) => {
                match log.initialize(founders).await {
                    Ok(()) => tracing::info!(cluster = itself.cluster, members = members.len(), "cluster made"),
                    Err(Error::AlreadyInitialized) => {}
                    Err(error) => tracing::error!(%error, "no cluster was made"),
                }
                return;
            }
            Err(objections) => {
                let fault = refusal(&members, &objections).to_string();
                if begun.elapsed() >= PATIENCE && logged != fault {
                    tracing::warn!("{fault}");
                    logged = fault;
                }
            }
        }
        // The order is fixed, so that waiting here does not change the course of a simulation.
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => wait = (wait * 2).min(ASK_EVERY),
        }
    }
    tracing::info!("--bootstrap: the cluster exists already");
}

/// The members by their node ids, or the objections by member number. `greetings` has the answers of all other members.
/// `own_id` is `None` if this coordinator belonged to a cluster that still exists.
fn founding_members(
    members: &BTreeMap<u64, Node>,
    own_id: Option<u64>,
    greetings: &BTreeMap<u64, Option<Greeting>>,
) -> Result<BTreeMap<u64, Node>, BTreeMap<u64, Objection>> {
    let (mut founders, mut objections) = (BTreeMap::new(), BTreeMap::new());
    for (number, node) in members {
        let id = match greetings.get(number) {
            None => own_id.ok_or(Objection::HasLog),
            Some(Some(greeting)) if member_number(greeting.number) == member_number(*number) => {
                greeting.empty.then_some(greeting.number).ok_or(Objection::HasLog)
            }
            Some(_) => Err(Objection::NoAnswer),
        };
        match id {
            Ok(id) => drop(founders.insert(id, node.clone())),
            Err(objection) => objections.extend([(*number, objection)]),
        }
    }
    if objections.is_empty() { Ok(founders) } else { Err(objections) }
}

fn refusal(members: &BTreeMap<u64, Node>, objections: &BTreeMap<u64, Objection>) -> Fault {
    let who = |wanted: Objection| {
        let found = objections.iter().filter(|(_, objection)| **objection == wanted);
        let names = found.map(|(id, _)| members.get(id).map_or("", |node| node.name.as_str()));
        names.collect::<Vec<_>>().join(", ")
    };
    let (known, silent) = (who(Objection::HasLog), who(Objection::NoAnswer));
    let (what, remedy) = if known.is_empty() {
        (
            format!("no answer from {silent}"),
            "It is made as soon as every coordinator under [members] answers. Start them, or correct [members].",
        )
    } else {
        (
            format!("there is a cluster already, says {known}"),
            "Take --bootstrap away. If this coordinator has lost its disk, give it its place back: \"baton cluster replace NAME --reason …\".",
        )
    };
    Fault::new("BTN-0194", format!("--bootstrap makes no cluster yet: {what}."), remedy)
}

/// Ends when the log has members.
pub async fn remind(log: Log<Replica>, stop: CancellationToken) {
    let mut wait = PATIENCE;
    loop {
        // The order is fixed, so that waiting here does not change the course of a simulation.
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
        if !log.status().members.is_empty() {
            return;
        }
        tracing::warn!(
            "BTN-0804 this coordinator belongs to no cluster yet, and cannot lead. Start one of the coordinators with --bootstrap, once; if that \
             was done, see that they reach each other."
        );
        wait = AGAIN;
    }
}

#[cfg(test)]
mod tests {
    use baton_log::node_id::generate;

    use super::*;

    #[test]
    fn cluster_is_created_only_from_members_that_answer_and_are_empty() {
        let members: BTreeMap<u64, Node> =
            (1..=2).map(|number| (number, Node { name: format!("c{number}"), address: String::new() })).collect();
        let (own, second) = (generate(1), generate(2));
        let found = |own_id, greeting: Option<(u64, bool)>| {
            let greeting = greeting.map(|(number, empty)| Greeting { number, empty, ..Greeting::default() });
            founding_members(&members, own_id, &[(2, greeting)].into())
                .map(|founders| Vec::from_iter(founders.into_keys()))
        };
        assert_eq!(found(Some(own), Some((second, true))), Ok(vec![own, second]));
        assert_eq!(found(Some(own), Some((second, false))), Err([(2, Objection::HasLog)].into()));
        assert_eq!(found(Some(own), None), Err([(2, Objection::NoAnswer)].into()));
        assert_eq!(
            found(Some(own), Some((generate(3), true))),
            Err([(2, Objection::NoAnswer)].into()),
            "wrong address"
        );
        assert_eq!(found(None, Some((second, true))), Err([(1, Objection::HasLog)].into()), "a leader misses its disk");
    }

    #[test]
    fn whoever_has_a_log_is_named_before_whoever_is_silent() {
        let members: BTreeMap<u64, Node> =
            (1..=3).map(|id| (id, Node { name: format!("c{id}"), address: String::new() })).collect();
        let told =
            |objections: &[(u64, Objection)]| refusal(&members, &objections.iter().copied().collect()).to_string();
        let silent = told(&[(2, Objection::NoAnswer), (3, Objection::NoAnswer)]);
        assert!(silent.starts_with("BTN-0194 --bootstrap makes no cluster yet: no answer from c2, c3. "), "{silent}");
        let known = told(&[(2, Objection::NoAnswer), (3, Objection::HasLog)]);
        assert!(known.contains("there is a cluster already, says c3. Take --bootstrap away."), "{known}");
    }
}
