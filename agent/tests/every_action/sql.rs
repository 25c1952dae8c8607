//! Test cases for SQL actions on a real PostgreSQL server.

use std::path::Path;

use async_trait::async_trait;
use baton_model::time::TimeSpan;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    appliances::{PASSWORD, SlonyFixture},
    case::{ActionUndoMethod, SystemUnderTest},
};

rows! {
    sql_exec_is_idempotent_and_query_is_read_only("sql.exec", "sql.query");
}

const SHORT: TimeSpan = TimeSpan::from_secs(2);

#[async_trait]
impl SystemUnderTest for SlonyFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        let client = self.a.client("fdb").await;
        let rows = client.query("SELECT id, name, capabilities FROM appliance ORDER BY id", &[]).await.expect("rows");
        let line = |row: &tokio_postgres::Row| {
            format!("{} {} {}\n", row.get::<_, i32>(0), row.get::<_, String>(1), row.get::<_, i32>(2))
        };
        rows.iter().map(line).collect()
    }

    async fn inject_failure(&self) {
        self.a.client("fdb").await.execute("UPDATE appliance SET capabilities = 99", &[]).await.expect("updated");
    }
}

fn connection(fixture: &SlonyFixture) -> Value {
    json!({ "host": fixture.a.address, "port": fixture.a.port, "database": "fdb", "user": "slony", "password": PASSWORD })
}

/// Builds action parameters that add `difference` to a column. The `unless` query skips the update if the column
/// already equals `wanted`.
fn add(fixture: &SlonyFixture, difference: i32, wanted: i32) -> Value {
    json!({
        "connection": connection(fixture),
        "statements": [{ "sql": format!("UPDATE appliance SET capabilities = capabilities + ({difference}) WHERE name = $1"), "params": ["A"], "rows": 1 }],
        "unless": { "sql": format!("SELECT capabilities = {wanted} FROM appliance WHERE name = $1"), "params": ["A"] },
    })
}

async fn sql_exec_is_idempotent_and_query_is_read_only(exec: &'static str, query: &'static str) {
    let fixture = SlonyFixture::start().await;
    let undo = ActionUndoMethod::Action("sql.exec", add(&fixture, -1, 0));
    CrashableAgent::new().test_change(exec, add(&fixture, 1, 1), undo, &fixture).await;
    let params = json!({
        "connection": connection(&fixture), "sql": "SELECT max(capabilities) AS most FROM appliance", "expect": "rows[0].most < 10",
    });
    CrashableAgent::new().test_check(query, params, SHORT, &fixture).await;
}
