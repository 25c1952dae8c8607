//! Tests that a group without `replication.synchronous` keeps the setting that its primary was found with.

use std::sync::Arc;

use super::*;

#[test]
fn first_set_follows_the_sampled_setting() {
    for (setting, state_of_h2, expected) in [
        (quorum(2, &["h2", "h3"]), "quorum", "2 of h2 h3"),
        (quorum(1, &["h2", "h3"]), "quorum", "1 of h2 h3"),
        (quorum(1, &["h3", "h2"]), "potential", "1 of h3"),
        (quorum(1, &["*"]), "potential", "1 of h2 h3"),
        (quorum(0, &[]), "async", "0 of"),
    ] {
        let mut fixture = replicated("quorum", 0);
        let stored = fixture.state.groups.get_mut(&group()).expect("the group");
        Arc::make_mut(&mut stored.definition).replication.as_mut().expect("a rule").keeps_count = true;
        stored.replication.set = Default::default();

        fixture.advance_clock(1);
        let data = json!({
            "role": "primary", "system": "1", "timeline": 1,
            "standbys": [{ "name": "h2", "state": "streaming", "sync": state_of_h2 }],
            "replica": { "is_primary": true, "quorum": setting },
        });
        let sampled = TimestampedHostSample::new(fixture.now, data);
        fixture.propose(LogCommand::RecordSample { group: group(), sample: name("wal"), host: name("h1"), sampled });

        change_set(&mut fixture, json!({}), &["h2", "h3"]);
        assert_eq!(recorded_set(&fixture), expected, "{setting}");
    }
}
