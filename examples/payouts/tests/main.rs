//! The payout without a cluster, in simulations, and in real processes that are killed.
mod processes;
mod recipes;
mod simulation;
mod steps;
