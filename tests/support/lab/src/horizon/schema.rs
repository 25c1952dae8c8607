//! The schema and test data of the appliance databases: tables with keys and sequences, a few megabytes each.

use super::appliance::{ApplianceDatabase, HorizonAppliance, HorizonOrganization, PositionInAppliancePair};

/// The SQL that creates the test tables that every database has. `ledger_entry` and `ledger_session` hold the test
/// clients' writes. `canary` holds the rows written to verify replication. `av_setup_run` records each run of the
/// vendor's `av-setup` script.
const COMMON: &str = "
create table canary(id text primary key, written_at timestamptz not null default now());
create table ledger_entry(writer text, number bigint, payload text not null, written_at timestamptz not null default now(),
                          primary key (writer, number));
create table ledger_session(id bigserial primary key, writer text not null, number bigint not null, payload text not null);
create table av_setup_run(id serial primary key, host text not null, ran_at timestamptz not null default now());
";

const FDB: &str = "
create table organization(id integer primary key, name text not null unique);
create table appliance(id serial primary key, name text not null unique, organization_id integer not null references organization,
                       address text not null, capabilities integer not null);
create table desktop_pool(id serial primary key, organization_id integer not null references organization, name text not null);
create table virtual_machine(id serial primary key, pool_id integer not null references desktop_pool, name text not null unique,
                             attributes text not null);
create index virtual_machine_pool on virtual_machine(pool_id);
create table session(id bigserial primary key, virtual_machine_id integer not null references virtual_machine,
                     person text not null, started_at timestamptz not null default now());
create table audit_event(id bigserial primary key, happened_at timestamptz not null default now(), detail text not null);
";

const EDB: &str = "
create table element(id serial primary key, kind text not null, name text not null unique, detail text not null);
create table assignment(id serial primary key, element_id integer not null references element, person text not null);
";

const AVDB: &str = "
create table app_stack(id serial primary key, name text not null unique, detail text not null);
create table attachment(id bigserial primary key, app_stack_id integer not null references app_stack, person text not null);
";

/// The two bits in the `appliance.capabilities` column that mark an appliance as the primary of its organisation.
pub const PRIMARY_CAPABILITIES: i32 = 192;
/// The bits of the `capabilities` column that every appliance has, whether or not it is primary.
const ORDINARY_CAPABILITIES: i32 = 7;

/// Returns the SQL that creates a database's tables. It is run on both appliances of a pair.
pub fn tables(database: ApplianceDatabase) -> String {
    let own = match database {
        ApplianceDatabase::Fdb => FDB,
        ApplianceDatabase::Edb => EDB,
        ApplianceDatabase::Avdb => AVDB,
    };
    // As in Horizon DaaS, the application role `desktone` owns the tables. Slony can still access them, because its
    // role is a superuser.
    format!("set role desktone; {COMMON} {own} reset role;")
}

/// Returns the SQL that fills a database with test data. Run it only on the Slony origin. `thousands` is the size of
/// the large tables, in thousands of rows. A thousand rows take about half a megabyte.
pub fn rows(database: ApplianceDatabase, appliances: &[HorizonAppliance], thousands: u32) -> String {
    let row_count = thousands * 1000;
    match database {
        ApplianceDatabase::Fdb => {
            let mut sql = String::from("insert into organization values (1000, 'provider'), (1001, 'tenant');");
            for appliance in appliances {
                let primary = if appliance.side == PositionInAppliancePair::A { PRIMARY_CAPABILITIES } else { 0 };
                sql += &format!(
                    "insert into appliance(name, organization_id, address, capabilities) values ('{}', {}, '{}', {});",
                    appliance.name,
                    appliance.organization.id(),
                    appliance.address,
                    ORDINARY_CAPABILITIES | primary
                );
            }
            sql + &format!(
                "insert into desktop_pool(organization_id, name) select 1000 + n % 2, 'pool ' || n from generate_series(1, 50) n;
                 insert into virtual_machine(pool_id, name, attributes)
                   select 1 + n % 50, 'vm-' || n, repeat(md5(n::text), 6) from generate_series(1, {row_count}) n;
                 insert into session(virtual_machine_id, person)
                   select 1 + n % {row_count}, 'person ' || n % 977 from generate_series(1, {row_count}) n;
                 insert into audit_event(detail) select repeat(md5(n::text), 5) from generate_series(1, {row_count}) n;"
            )
        }
        ApplianceDatabase::Edb => format!(
            "insert into element(kind, name, detail)
               select 'kind ' || n % 7, 'element ' || n, repeat(md5(n::text), 9) from generate_series(1, {row_count}) n;
             insert into assignment(element_id, person) select 1 + n % {row_count}, 'person ' || n % 977 from generate_series(1, {row_count}) n;"
        ),
        ApplianceDatabase::Avdb => format!(
            "insert into app_stack(name, detail)
               select 'stack ' || n, repeat(md5(n::text), 9) from generate_series(1, {row_count}) n;
             insert into attachment(app_stack_id, person)
               select 1 + n % {row_count}, 'person ' || n % 977 from generate_series(1, {row_count}) n;"
        ),
    }
}

/// Returns the appliances listed in an organisation's fabric database (`fdb`). The service provider's database lists
/// all appliances.
pub fn appliances_in_fdb(organization: HorizonOrganization, appliances: &[HorizonAppliance]) -> Vec<HorizonAppliance> {
    let known = |appliance: &&HorizonAppliance| {
        organization == HorizonOrganization::Provider || appliance.organization == organization
    };
    appliances.iter().filter(known).cloned().collect()
}
