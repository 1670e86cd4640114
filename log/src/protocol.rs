//! The protocol version: one number for all formats that nodes store and exchange, and for the rules by which they apply entries.
//!
//! A build *knows* the versions up to [`LATEST`]. A cluster *uses* one version, which is in its map. It rises only when an operator
//! finalizes an upgrade. Until then a newer build writes nothing that the older one cannot read, so every node can go back.
//!
//! | version | release | what is new |
//! |---|---|---|
//! | 1 | 0.1 | |
//!
//! `docs/internals/protocol.md` says how to add a version, and `tests/formats/next-version.patch` is a complete example.

/// The version that every cluster begins with. It never changes, because cluster maps depend on it.
pub(crate) const FIRST: u32 = 1;

/// The oldest version that a peer may have as its latest one. It must be at most that of the previous release: builds without a
/// common version refuse each other, which prevents a rolling upgrade.
pub(crate) const OLDEST: u32 = 1;

/// The latest version that this build knows.
pub const LATEST: u32 = 1;
