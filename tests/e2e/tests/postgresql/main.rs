//! Soak tests for PostgreSQL streaming replication: real servers on separate disks, continuously writing clients, and
//! an injected fault in every round. All acknowledged writes must exist at the end.
//!
//! Run them with `tests/long postgresql`. `BATON_MOVES` and `BATON_FAILOVERS` set the number of rounds, and
//! `BATON_SEED` replays the faults of an earlier run. `tests/long servers` tests each version once. The tests in
//! `health` are short, and `tests/run` includes them. `tests/long healing` runs those in `healing`.

mod failovers;
mod healing;
mod health;
mod losses;
mod moves;
mod pair;
mod stray_copy;
mod versions;
