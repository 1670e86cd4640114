//! Authentication, authorization and the audit log. A principal is the sender of a request: a name, and rules that give it rights.
//!
//! Each module uses only those that are declared before it. A test checks that.

// The cluster key, and the TLS that is made from it.
pub(crate) mod keys;

// Principals, rights and rules.
pub mod access;

// The records of the audit log, and the queue in which they wait.
pub mod audit;

// The tokens in use that have an expiry.
pub(crate) mod expiring_tokens;

// Bundles the key, the access lease and the audit queue of a running node.
pub(crate) mod guard;

// Finds the principal of a request by its token or its session.
pub(crate) mod authentication;

// The task that appends the queued records to the audit log.
pub(crate) mod audit_writer;
