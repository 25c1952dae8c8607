//! Baton moves the primary of PostgreSQL's streaming replication for hours: real servers, each on its own disk, clients
//! that write all the time, and an accident in every round. All acknowledged writes must exist at the end.
//!
//! `tests/long postgresql` runs it. `BATON_MOVES` and `BATON_FAILOVERS` set the number of rounds, and `BATON_SEED`
//! repeats the accidents of an earlier run. `tests/long servers` tries each version once. The tests in `health` are
//! short, and `tests/run` includes them.

mod failovers;
mod health;
mod losses;
mod moves;
mod pair;
mod versions;
