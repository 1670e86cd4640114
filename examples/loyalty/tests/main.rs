//! One binary of tests: each links everything below it.
mod processes;
mod rules;
mod simulation;
