//! Stories of real coordinators, agents and the `baton` command as processes, and what an installation must keep in
//! each.

mod admission;
mod audit_trail;
mod crashes;
mod damage;
mod first_step;
mod handover;
mod identities;
mod left_out;
mod leases;
mod limited;
mod loss;
mod members;
mod misuse;
mod mixed;
mod moved_plans;
mod newer_entry;
mod notices;
mod quorum;
mod real_loss;
mod rolling;
mod secrets;
mod stale_orders;
mod unreachable;
mod windows;
mod words;
