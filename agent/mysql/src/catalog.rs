//! Reads the catalog for a sample: the accounts and stored programs that a replica must share with its primary, and
//! what would break replication or a rejoin later.

use baton_agent_host::action::check_history::CheckHistories;
use baton_encoding::join_truncated;
use baton_model::{
    database::mysql::{MySqlCatalog, MySqlFlavor, MySqlState},
    outcome::Fault,
};
use serde_json::json;

use super::{
    admin_privilege,
    client::{Client, NO_QUERY, Row, ServerError},
    state::{USER_SCHEMAS, check_key},
};

/// A larger catalog is not compared, so that the sample can be stored.
const CATALOG_BYTES_MAX: usize = 8000;
const NAMED_TABLES_MAX: usize = 5;

const MARIADB_PASSWORD_TIME: &str = "SELECT JSON_VALUE(priv, '$.password_last_changed') FROM mysql.global_priv";
const MYSQL_PASSWORD_TIME: &str = "SELECT UNIX_TIMESTAMP(password_last_changed) FROM mysql.user";
/// MariaDB's rejoin runbook creates these in the place of invalid views.
const PLACEHOLDER_VIEWS: &str = "SELECT CONCAT(table_schema, '.', table_name) AS name FROM information_schema.views
    WHERE view_definition LIKE '%`baton_invalid_view`.`t`%'";

#[derive(Clone, Default)]
struct CatalogSample {
    catalog: Option<MySqlCatalog>,
    placeholder_views: Option<String>,
    warnings: Vec<String>,
}

static CATALOG_CHECKS: CheckHistories<CatalogSample> = CheckHistories::empty();

impl Client<'_> {
    /// Adds the catalog and its warnings. It waits only briefly, because the sample before a switchover has little time.
    pub async fn sample_catalog(self, state: &mut MySqlState) -> Result<(), Fault> {
        let limit = self.context.time_left() / 4;
        let checked = CATALOG_CHECKS.run(self.context, check_key(state), limit, self.read_catalog(state)).await?;
        state.warnings.extend(checked.warning(self.host, "accounts and stored programs"));

        let CatalogSample { catalog, placeholder_views, warnings } = checked.result.unwrap_or_default();
        (state.catalog, state.placeholder_views) = (catalog, placeholder_views);
        state.warnings.extend(warnings);
        Ok(())
    }

    /// `state` must have been read before, so that a replica has at least the objects of that position.
    async fn read_catalog(self, state: &MySqlState) -> Result<CatalogSample, Fault> {
        let [routines, triggers, events] = ["routine", "trigger", "event"].map(|kind| {
            format!(
                "SELECT CONCAT('{kind}s in ', table_schema) AS name, COUNT(*) AS size
                 FROM (SELECT {kind}_schema AS table_schema FROM information_schema.{kind}s) AS programs
                 WHERE {USER_SCHEMAS} GROUP BY table_schema"
            )
        });
        let is_serving = state.is_writable && !state.may_have_blocked_commits();
        let unfenced = self.flavor().pick(admin_privilege::unfenced_program_query(), NO_QUERY.to_owned());
        let [replicas, tables, unfenced] = [self.old_passwords_query(), self.unclonable_tables_query(), unfenced]
            .map(|query| if is_serving { query } else { NO_QUERY.to_owned() });
        let accounts = self.accounts_query();
        let views = self.flavor().pick(format!("{PLACEHOLDER_VIEWS} AND {USER_SCHEMAS}"), NO_QUERY.to_owned());
        let queries: [&str; 9] =
            [&accounts, &routines, &triggers, &events, self.position_query(), &replicas, &tables, &views, &unfenced];
        let (results, is_denied) = self.query_despite(queries, Some(ServerError::TableAccessDenied)).await?;
        let [accounts, programs @ .., position, replicas, tables, views, unfenced] = results;
        let placeholder_views =
            (!views.is_empty()).then(|| join_truncated(views.iter().map(|row| row.text("name")), NAMED_TABLES_MAX));

        let mut warnings = Vec::from_iter(replicas.iter().map(|row| self.describe_old_password(row)));
        warnings.extend(self.describe_clone_obstacle(&tables));
        let unfenced = unfenced.iter().map(|row| self.describe_unfenced_program(row));
        warnings.extend(unfenced.map(|(problem, remedy)| format!("{problem}. {remedy}")));
        if is_denied {
            let user = &self.server.user;
            warnings.push(format!(
                "cannot compare the accounts of {} with those of the other servers; grant SELECT on mysql.* to {user}",
                self.host
            ));
            return Ok(CatalogSample { catalog: None, placeholder_views, warnings });
        }

        let is_listed = |row: &&Row| !state.is_writable || row.is_on("is_application");
        let catalog = MySqlCatalog {
            accounts: accounts.iter().filter(is_listed).map(|row| row.text("name").to_owned()).collect(),
            programs: programs.iter().flatten().map(|row| (row.text("name").to_owned(), row.number("size"))).collect(),
            since: if state.is_writable { self.parse_position(&position)?.count() } else { 0 },
        };
        let bytes = json!(catalog).to_string().len();
        Ok(CatalogSample { catalog: (bytes <= CATALOG_BYTES_MAX).then_some(catalog), placeholder_views, warnings })
    }

    /// Local accounts, and those for replication, monitoring and backups, may differ on purpose. The latter have neither
    /// a role nor privileges on a particular database, and cannot write. A rejoin does not copy root.
    fn accounts_query(self) -> String {
        let roles = self.flavor().pick("user FROM mysql.roles_mapping", "to_user FROM mysql.role_edges");
        format!(
            "SET lock_wait_timeout = 1;
             SELECT user AS name, user NOT IN ('', 'root') AND host NOT IN ('', 'localhost', '127.0.0.1', '::1')
               AND (insert_priv = 'Y' OR user IN (SELECT {roles}) OR user IN (
                 SELECT user FROM (SELECT user, REPLACE(db, CHAR(92 USING ascii), '') AS table_schema FROM mysql.db
                   UNION SELECT user, db FROM mysql.tables_priv UNION SELECT user, db FROM mysql.procs_priv) AS grants
                 WHERE {USER_SCHEMAS})) AS is_application
             FROM mysql.user"
        )
    }

    /// A channel stores its password, and MariaDB does not show it. But a new one needs a new connection.
    fn old_passwords_query(self) -> String {
        let password_time = self.flavor().pick(MARIADB_PASSWORD_TIME, MYSQL_PASSWORD_TIME);
        format!(
            "SELECT host FROM information_schema.processlist
             WHERE command LIKE 'Binlog Dump%' AND user = SUBSTRING_INDEX(USER(), '@', 1)
             AND time > 1 + UNIX_TIMESTAMP() - ({password_time} WHERE CONCAT(user, '@', host) = CURRENT_USER())"
        )
    }

    fn describe_old_password(self, replica: &Row) -> String {
        let (client, change) = (replica.text("host"), self.flavor().pick("CHANGE MASTER", "CHANGE REPLICATION SOURCE"));
        format!(
            "the replica at {} connected before the password of {} was changed, and may be unable to reconnect; set the \
             new one there with {change}",
            client.rsplit_once(':').map_or(client, |(address, _)| address),
            self.server.user
        )
    }

    /// MySQL's `CLONE` copies the rows of InnoDB tables only. Describes the other tables that store rows on disk.
    pub async fn find_clone_obstacle(self) -> Result<Option<String>, Fault> {
        let [tables] = self.query([&self.unclonable_tables_query()]).await?;
        Ok(self.describe_clone_obstacle(&tables))
    }

    fn unclonable_tables_query(self) -> String {
        if self.flavor() == MySqlFlavor::MariaDb {
            return NO_QUERY.to_owned();
        }
        format!(
            "SELECT CONCAT(table_schema, '.', table_name) AS name FROM information_schema.tables WHERE {USER_SCHEMAS}
             AND engine NOT IN ('InnoDB', 'MEMORY', 'BLACKHOLE', 'FEDERATED', 'MRG_MYISAM') ORDER BY name"
        )
    }

    fn describe_clone_obstacle(self, tables: &[Row]) -> Option<String> {
        let names = join_truncated(tables.iter().map(|row| row.text("name")), NAMED_TABLES_MAX);
        (!tables.is_empty()).then(|| {
            format!(
                "a rejoin cannot clone {}, because the copy would lack the rows of {names}; run ALTER TABLE … \
                 ENGINE=InnoDB on the primary",
                self.host
            )
        })
    }
}
