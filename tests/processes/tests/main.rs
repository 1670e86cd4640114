//! Tests of real processes, which [`harness`] starts. They are one binary, because each test binary links the whole node, which takes long.
#![allow(clippy::unwrap_used, reason = "this crate contains only tests")]

mod harness;

mod accounts;
mod activities;
mod backup;
mod bad_disks;
mod campaigns;
mod checkout;
mod checkout_failover;
mod checkpoints;
mod cli_golden;
mod clients;
mod conditions;
mod console;
mod counter;
mod dead_letters;
mod demo;
mod docs;
mod entrances;
mod failover;
mod faults;
mod groups;
mod log_over_http;
mod many_keys;
mod members;
mod monitoring;
mod notifications;
mod overload;
mod people;
mod power_cut;
mod random_requests;
mod records;
mod refusals;
mod repair;
mod reporting;
mod retention;
mod security;
mod streams;
mod stuck_rules;
mod teams;
mod upgrade;
mod views;
mod vouchers;
mod webhooks;

/// Simulations allocate many small values.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
