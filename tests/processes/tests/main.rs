//! Integration tests of nodes. They are one binary, because each test binary links the whole node, which takes long.
//!
//! Tests with real processes start them with [`harness`]. The others run services in a simulation, in virtual time.
#![allow(clippy::unwrap_used, reason = "this crate contains only tests")]

mod harness;

mod accounts;
mod activities;
mod backup;
mod bad_disks;
mod campaigns;
mod checkout;
mod checkout_failover;
mod checkout_replicas;
mod checkout_simulation;
mod checkpoints;
mod cli_golden;
mod clients;
mod console;
mod counter;
mod dead_letters;
mod demo;
mod docs;
mod entrances;
mod failover;
mod faults;
mod fuzz_corpus;
mod groups;
mod log_over_http;
mod log_time;
mod many_keys;
mod members;
mod monitoring;
mod notifications;
mod overload;
mod power_cut;
mod random_requests;
mod records;
mod refusals;
mod repair;
mod retention;
mod runtime;
mod security;
mod state_tables;
mod streams;
mod teams;
mod upgrade;
mod versions;
mod views;
mod void_before_hold;
mod vouchers;
mod webhooks;

/// Simulations allocate many small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
