//! Tests the check behind the agent's `/writable` endpoint.

use baton_model::action::mysql::MySqlServer;
use serde_json::json;

use crate::mysql::single_actions::{ActionLab, TIMEOUT, for_each_flavor};

fn check_writable(lab: &ActionLab, host: usize) -> Result<(), String> {
    let mut params = lab.pair.with_server(host, json!({}));
    let server: MySqlServer = serde_json::from_value(params["server"].take()).expect("a server");
    lab.runtime.block_on(baton_agent_mysql::check_writable(&server, &lab.fixture.sample_context(TIMEOUT)))
}

#[test]
fn primary_stays_writable_after_change_of_agents_password() {
    for_each_flavor(|lab| {
        assert_eq!(check_writable(lab, 0), Ok(()));
        check_writable(lab, 1).expect_err("the replica is read-only");

        lab.sql(0, "ALTER USER baton@'127.%' IDENTIFIED BY 'new-password'");
        lab.sample(0).expect_err("the agent's login is refused");
        assert_eq!(check_writable(lab, 0), Ok(()));
    });
}
