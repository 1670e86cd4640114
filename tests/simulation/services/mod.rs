//! Services on simulated clusters: the engine that runs them, and those of the shop.
mod activities;
mod checkout_replicas;
mod checkouts;
mod corrections;
mod deploys;
mod engine;
mod large_aggregates;
mod log_time;
mod operators;
mod projections;
mod retention;
mod sessions;
mod starts;
mod state_tables;
mod successor;
mod versions;
mod void_before_hold;
