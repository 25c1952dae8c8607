//! Detects the side effects of a query from its text.
//!
//! A dry run executes queries in a transaction that is rolled back, but a rollback does not undo everything, such as a
//! promotion. Only built-in SQL is recognized here; user-defined functions rely on the rollback.

use serde_json::Value;

use self::token::tokenize;
use super::DatabaseKind;
use crate::action::ActionSpec;

mod token;
mod postgres;
mod sqlserver;

/// A query's side effects, as far as its text shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SqlQuerySideEffect {
    Reads,
    /// The effect is not visible in the text: `EXEC dbo.check`, `CALL refresh()`.
    Opaque(String),
    /// A write that a read-only transaction rejects or a rollback undoes: `UPDATE`.
    Writes(String),
    /// An effect that a rollback does not undo: `pg_promote()`, `COMMIT`.
    NonTransactional(String),
}

impl SqlQuerySideEffect {
    pub fn of(kind: DatabaseKind, sql: &str) -> Self {
        let tokens = tokenize(kind, sql);
        let found = match kind {
            DatabaseKind::Postgres => postgres::impacts(&tokens),
            DatabaseKind::Sqlserver => sqlserver::impacts(&tokens),
        };
        found
            .into_iter()
            .reduce(|worst, impact| if impact.rank() > worst.rank() { impact } else { worst })
            .unwrap_or(Self::Reads)
    }

    fn rank(&self) -> u8 {
        match self {
            SqlQuerySideEffect::Reads => 0,
            SqlQuerySideEffect::Opaque(_) => 1,
            SqlQuerySideEffect::Writes(_) => 2,
            SqlQuerySideEffect::NonTransactional(_) => 3,
        }
    }

    /// Why a dry run skips the query; `None` if it is read-only.
    pub fn skip_reason(&self) -> Option<String> {
        match self {
            SqlQuerySideEffect::Reads => None,
            SqlQuerySideEffect::Opaque(construct) => {
                Some(format!("cannot determine from the query text what {construct} does"))
            }
            SqlQuerySideEffect::Writes(construct) => Some(format!("the query modifies data ({construct})")),
            SqlQuerySideEffect::NonTransactional(construct) => {
                Some(format!("{construct} has effects that a rollback does not undo"))
            }
        }
    }
}

/// Why a dry run skips this action's query; `None` if the query is read-only or the action has no user-supplied query.
pub fn dry_run_skip_reason(action: &str, params: &Value) -> Option<String> {
    let sql = ActionSpec::of(action).query_parameter?.iter().try_fold(params, |value, key| value.get(key));
    let kind = params
        .pointer("/connection/kind")
        .and_then(Value::as_str)
        .map_or(DatabaseKind::Postgres, DatabaseKind::from_name);
    SqlQuerySideEffect::of(kind, sql?.as_str()?).skip_reason()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reads() -> SqlQuerySideEffect {
        SqlQuerySideEffect::Reads
    }
    fn opaque(construct: &str) -> SqlQuerySideEffect {
        SqlQuerySideEffect::Opaque(construct.to_owned())
    }
    fn writes(construct: &str) -> SqlQuerySideEffect {
        SqlQuerySideEffect::Writes(construct.to_owned())
    }
    fn non_transactional(construct: &str) -> SqlQuerySideEffect {
        SqlQuerySideEffect::NonTransactional(construct.to_owned())
    }

    #[test]
    fn postgres_queries_are_classified_by_side_effects() {
        for (sql, expected) in [
            ("select now() as seen", reads()),
            ("  -- update t\n (SELECT /* delete from /* nested */ t */ 1)", reads()),
            ("select 'it''s pg_promote()', E'it\\'s setval()', $$ nextval('s') $$, $a$ drop $a$, $1::int", reads()),
            ("with late as (select 1) select update, n_tup_upd from late", reads()),
            ("show server_version", reads()),
            ("select substring(name for 3) from t", reads()),
            ("", reads()),
            ("select pg_promote()", non_transactional("pg_promote()")),
            ("SELECT Pg_Catalog.PG_PROMOTE (wait => false)", non_transactional("pg_promote()")),
            ("select \"pg_switch_wal\"()", non_transactional("pg_switch_wal()")),
            ("select pg_terminate_backend(pid) from pg_stat_activity", non_transactional("pg_terminate_backend()")),
            ("insert into t values (nextval('s'))", non_transactional("nextval()")),
            ("update t set n = n + 1 returning n", writes("UPDATE")),
            ("with gone as (delete from t returning n) select n from gone", writes("DELETE")),
            ("select * into copy from t", writes("INTO")),
            ("select n from t for update", writes("FOR UPDATE")),
            ("select n from t for no key update", writes("FOR UPDATE")),
            ("explain analyze update only t set n = 1", writes("UPDATE")),
            ("vacuum t", writes("VACUUM")),
            ("copy t to stdout", writes("COPY")),
            ("copy t to program 'rm -r /'", non_transactional("COPY with a file or a program")),
            ("copy (select 1) to '/tmp/t'", non_transactional("COPY with a file or a program")),
            (
                "select pg_stat_reset_single_table_counters(1)",
                non_transactional("pg_stat_reset_single_table_counters()"),
            ),
            ("call refresh()", opaque("CALL")),
            ("select * from dblink('db', 'select 1') as t(n int)", opaque("dblink()")),
        ] {
            assert_eq!(SqlQuerySideEffect::of(DatabaseKind::Postgres, sql), expected, "{sql}");
        }
    }

    #[test]
    fn sql_server_batches_are_classified_by_side_effects() {
        for (sql, expected) in [
            ("SELECT [update], [kill] FROM dbo.t WHERE command = 'BACKUP'", reads()),
            ("SELECT a FROM x INNER MERGE JOIN y ON x.a = y.a OPTION (MERGE JOIN)", reads()),
            ("DECLARE @t TABLE (n int); INSERT INTO @t EXEC sp_who2; SELECT * INTO #mine FROM @t", reads()),
            ("SET NOCOUNT ON; IF EXISTS (SELECT 1 FROM t) SELECT 1 AS ok ELSE SELECT 0 AS ok", reads()),
            ("sp_helpdb", reads()),
            ("RESTORE HEADERONLY FROM DISK = 'x'", reads()),
            ("EXEC master..xp_fixeddrives", reads()),
            ("EXEC dbo.check_all", opaque("check_all")),
            ("EXEC @got = [dbo].[Check All] @a = 1", opaque("check all")),
            ("check_all 1", opaque("check_all")),
            ("EXEC ('DROP TABLE t')", opaque("EXEC")),
            ("SELECT * FROM OPENQUERY(far, 'DELETE t')", opaque("OPENQUERY")),
            ("SELECT n FROM OPENQUERY([far], 'SELECT n FROM t WHERE a = ''DELETE''') AS f", reads()),
            ("SELECT * FROM OPENQUERY(far, 'EXEC xp_cmdshell ''dir''')", non_transactional("xp_cmdshell")),
            ("SELECT * FROM OPENQUERY(far, '')", opaque("OPENQUERY")),
            ("UPDATE t SET n = 1; SELECT 1 AS one", writes("UPDATE")),
            ("SELECT 1 AS one DROP TABLE t", writes("DROP")),
            ("EXEC master.dbo.xp_cmdshell 'dir'", non_transactional("xp_cmdshell")),
            ("SELECT 1 AS one COMMIT", non_transactional("COMMIT")),
            ("KILL 53", non_transactional("KILL")),
            ("ALTER AVAILABILITY GROUP [pom] FAILOVER", non_transactional("ALTER AVAILABILITY")),
            ("SELECT NEXT VALUE FOR dbo.numbers AS n", non_transactional("NEXT VALUE FOR")),
        ] {
            assert_eq!(SqlQuerySideEffect::of(DatabaseKind::Sqlserver, sql), expected, "{sql}");
        }
    }

    #[test]
    fn sql_tokenizer_terminates_on_truncated_input() {
        for kind in [DatabaseKind::Postgres, DatabaseKind::Sqlserver] {
            for sql in
                ["'", "\"", "[", "/*", "/* /* */", "--", "$", "$a", "$a$", "$1", "E'\\", "é'ü", "1.5e", "@", "#", "."]
            {
                assert!(tokenize(kind, sql).len() <= sql.len(), "{sql}");
            }
        }
    }

    #[test]
    fn dry_run_skips_queries_with_side_effects() {
        let connection = json!({ "kind": "sqlserver", "host": "db" });
        let skip_reason_for = |action: &str, params: Value| dry_run_skip_reason(action, &params);
        assert_eq!(skip_reason_for("sql.query", json!({ "sql": "select kill from t" })), None);
        let kill = skip_reason_for("sql.query", json!({ "connection": connection, "sql": "KILL 53" }));
        assert_eq!(kill.as_deref(), Some("KILL has effects that a rollback does not undo"));
        let unless =
            json!({ "statements": [{ "sql": "update t set n = 1" }], "unless": { "sql": "select n = 1 from t" } });
        assert_eq!(skip_reason_for("sql.exec", unless), None);
        let unless = json!({ "statements": [], "unless": { "sql": "update t set n = 1 returning false" } });
        assert_eq!(skip_reason_for("sql.exec", unless).as_deref(), Some("the query modifies data (UPDATE)"));
        assert_eq!(skip_reason_for("sql.exec", json!({ "statements": [{ "sql": "update t set n = 1" }] })), None);
        assert_eq!(skip_reason_for("file.copy", json!({ "sql": "drop table t" })), None);
    }
}
