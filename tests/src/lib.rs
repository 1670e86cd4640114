//! Checkers and simulators that test Corduroy's guarantees.
//!
//! The checkers know nothing about how the log works. Their input is what a run looked like from outside: every append
//! with its outcome, every read, and the final content of every replica. They report which guarantee was broken, where,
//! and by which records. The same checker judges simulated clusters, real processes, and its own planted violations.
//!
//! Start at [`checker`]. [`wal_sim`] simulates storage and recovery of one node, [`sim`] the log of a whole cluster,
//! [`shop_sim`] services on a cluster, [`links_sim`] its broken links, [`space_sim`] its disk space, and [`weeks_sim`] its promises over weeks; [`driver`] runs
//! their seeds. [`pages`] reads the documentation for the tests that check it, and [`forensics`] searches files for the keys of people.

pub mod checker;
pub mod driver;
pub mod forensics;
pub mod links_sim;
pub mod mutations;
pub mod pages;
pub mod shop_sim;
pub mod sim;
pub mod space_sim;
pub mod wal_sim;
pub mod weeks_sim;
