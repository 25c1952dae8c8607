//! The engine from outside: state is built by applying commands, never by poking fields.

mod anew;
mod audit;
mod automatic;
mod bookings;
mod decided;
mod ended;
mod found;
mod golden;
mod kept;
mod leases;
mod levels;
mod limited;
mod many_hosts;
mod probes;
mod random;
mod readiness;
mod rollback;
mod samples;
mod silence;
mod stories;
mod telling;
mod transitions;
mod undone;
mod vocabulary;
mod windows;
mod world;
