//! PostgreSQL streaming replication on real servers. `health` tests groups that an operator attends, and `healing`
//! self-healing ones. A test uses the newest version of the product unless it asks for another.
//!
//! `long` has soak tests, with separate disks, continuously writing clients, and an injected fault in every round. Run
//! them with `tests/long postgresql`. `BATON_MOVES` and `BATON_FAILOVERS` set the number of rounds, and `BATON_SEED`
//! replays the faults of an earlier run. `tests/long servers` tests each version once.

mod contract;
mod healing;
mod health;
mod pair;
mod stray_copy;

mod long {
    mod failovers;
    mod losses;
    mod moves;
    mod versions;
}
