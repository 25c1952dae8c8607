//! Derives the state of a wrapper unit: a systemd unit that stays active after its own command has exited. The state
//! depends on the processes that the command left running, and on the units that are `PartOf` the wrapper.
//!
//! Debian's `postgresql.service` is an example. Its command is `true`, and it stays "active (exited)". The actual
//! servers are `PartOf` units such as `postgresql@15-main.service`.

use crate::system::services::ManagedServiceState;

/// A systemd unit that declares itself `PartOf` a wrapper unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SystemdChildUnit {
    pub unit: String,
    pub state: ManagedServiceState,
    /// Whether starting the wrapper also starts this unit. If false, the wrapper can count as running while this unit
    /// is down. In either case, the wrapper counts as stopped only if this unit is down.
    pub wanted: bool,
}

/// The state of the wrapper unit itself, ignoring its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SystemdWrapperUnitState {
    Down,
    /// The unit is active and has no process.
    Empty,
    /// Processes started by the unit's own command are still running.
    HasProcesses,
}

/// Derives a wrapper unit's overall state from its own state and those of its `PartOf` units. `own_text` is systemd's
/// description of the wrapper itself.
pub(super) fn combine_states(
    own_text: &str,
    own: SystemdWrapperUnitState,
    parts: &[SystemdChildUnit],
) -> ManagedServiceState {
    let has_processes = own == SystemdWrapperUnitState::HasProcesses;
    let details = has_processes.then(|| "its own processes are running".to_owned()).into_iter();
    let details = details.chain(parts.iter().map(|part| format!("{} is {}", part.unit, part.state.text())));
    let details: Vec<String> = details.collect();
    let text = if details.is_empty() { own_text.to_owned() } else { format!("{own_text}; {}", details.join(", ")) };
    let all = |of: fn(&ManagedServiceState) -> bool| parts.iter().all(|part| of(&part.state));
    let any = |of: fn(&ManagedServiceState) -> bool| parts.iter().any(|part| of(&part.state));
    let is_down = |state: &ManagedServiceState| {
        matches!(state, ManagedServiceState::Stopped(_) | ManagedServiceState::Missing(_))
    };
    let is_wanted = parts.iter().any(|part| part.wanted);
    // Normally only the `PartOf` units that the wrapper starts must be running. If the wrapper starts none and has no
    // process of its own, all of them must be running.
    let has_nothing_of_its_own = !is_wanted && !has_processes;
    let mut needed = parts.iter().filter(|part| part.wanted || has_nothing_of_its_own);
    if all(is_down) && !has_processes {
        // The wrapper is active and has no process, and it does not start any `PartOf` unit. Programs that its own
        // command launched may still be running untracked, so report "exited" instead of "stopped".
        if own == SystemdWrapperUnitState::Empty && !is_wanted {
            ManagedServiceState::Exited(text)
        } else {
            ManagedServiceState::Stopped(text)
        }
    } else if any(|state| matches!(state, ManagedServiceState::Transitioning(_))) {
        ManagedServiceState::Transitioning(text)
    } else if needed.all(|part| matches!(part.state, ManagedServiceState::Running(_))) {
        ManagedServiceState::Running(text)
    } else {
        // Some `PartOf` units are running and some are not, so the wrapper is neither running nor stopped.
        ManagedServiceState::Unknown(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(unit: &str, state: fn(String) -> ManagedServiceState, wanted: bool) -> SystemdChildUnit {
        SystemdChildUnit { unit: unit.to_owned(), state: state(String::new()), wanted }
    }

    #[test]
    fn wrapper_unit_state_is_derived_from_its_child_units() {
        let (run, stop, change) =
            (ManagedServiceState::Running, ManagedServiceState::Stopped, ManagedServiceState::Transitioning);
        let idle = part("helper", stop, false);
        for (own, parts, expected) in [
            (SystemdWrapperUnitState::Empty, vec![], ManagedServiceState::Exited("".into())),
            (SystemdWrapperUnitState::Down, vec![], stop("".into())),
            (SystemdWrapperUnitState::Empty, vec![idle.clone()], ManagedServiceState::Exited("".into())),
            (SystemdWrapperUnitState::Down, vec![idle.clone()], stop("".into())),
            (SystemdWrapperUnitState::HasProcesses, vec![idle], run("".into())),
            (
                SystemdWrapperUnitState::HasProcesses,
                vec![part("a", stop, true)],
                ManagedServiceState::Unknown("".into()),
            ),
        ] {
            let details = combine_states("active (exited)", own, &parts);
            assert_eq!(
                std::mem::discriminant(&details),
                std::mem::discriminant(&expected),
                "{own:?} {parts:?}: {details:?}"
            );
        }
        for (parts, expected) in [
            (vec![part("a", run, true)], run("".into())),
            (vec![part("a", stop, true)], stop("".into())),
            (vec![part("a", stop, true), part("b", ManagedServiceState::Missing, true)], stop("".into())),
            (vec![part("a", run, true), part("b", change, true)], change("".into())),
            // Unit `b` is not started by the wrapper and is stopped, so the wrapper still counts as running.
            (vec![part("a", run, true), part("b", stop, false)], run("".into())),
            // Unit `b` was started manually and is still running, so the wrapper is neither stopped nor running.
            (vec![part("a", stop, true), part("b", run, false)], ManagedServiceState::Unknown("".into())),
            (vec![part("a", run, true), part("b", stop, true)], ManagedServiceState::Unknown("".into())),
            (vec![part("a", run, false), part("b", run, false)], run("".into())),
            (vec![part("a", ManagedServiceState::Unknown, true)], ManagedServiceState::Unknown("".into())),
        ] {
            let details = combine_states("active (exited)", SystemdWrapperUnitState::Empty, &parts);
            assert_eq!(std::mem::discriminant(&details), std::mem::discriminant(&expected), "{parts:?}: {details:?}");
        }
    }

    #[test]
    fn wrapper_unit_status_text_lists_each_child_unit() {
        let part = SystemdChildUnit {
            unit: "db@1.service".into(),
            state: ManagedServiceState::Stopped("failed (signal)".into()),
            wanted: true,
        };
        let details = combine_states("active (exited)", SystemdWrapperUnitState::Empty, &[part]);
        assert_eq!(details.text(), "active (exited); db@1.service is failed (signal)");
    }
}
