//! The actions for PostgreSQL, Slony-I and PgBouncer, and access to PostgreSQL servers.

mod large_objects;
pub mod pg;
pub mod pgbouncer;
pub mod postgres;
pub mod postmaster;
pub mod slony;
pub mod sql;
mod table_definitions;
mod unlogged_tables;

/// The `Owner` of this crate's actions.
pub struct PostgreSql;

#[cfg(test)]
mod test_binder {
    baton_action_kit::test_binder!(
        SlonyAdvanceSequences,
        SlonyCaughtUp,
        SlonyColumns,
        SlonyCopy,
        SlonyDrop,
        SlonyEvidence,
        SlonyFailover,
        SlonyInit,
        SlonyJoin,
        SlonyLostRows,
        SlonyMoveSet,
        SlonyOrigin,
        SlonyStart,
        SlonyState,
        SlonyStop,
        SlonySubscribe,
        SlonyVerify
    );
}
