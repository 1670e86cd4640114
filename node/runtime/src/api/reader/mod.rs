//! Reads the records of a topic for a client, on any node.
//!
//! - `follow`: the partitions of a topic as one stream of records. `position`: a client's offsets as text.
//! - `page`: one page of a partition's records. `search`: the newest records of all partitions that match a filter.
pub(crate) mod follow;
pub(crate) mod page;
pub(crate) mod position;
pub(crate) mod search;
