//! Background tasks of every node.
pub(crate) mod alerts;
pub(crate) mod audit;
pub(crate) mod cluster_key;
pub(crate) mod diagnostics;
