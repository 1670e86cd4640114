//! Finds the *story* of a request for the command `why`: the chain of causes and consequences across all services. It consists of
//! *steps*. A step is one input of a service with its results, and the log stores its cause.
//!
//! ```text
//!   search all partitions ─▶ steps with the key ─┬─ backward: the step that made the event, timer or dead letter of each
//!                                                ├─ forward:  the steps that these events, timers and dead letters caused
//!                                                └─ answers:  the step that answered each command, in its own partition
//! ```
//!
//! - `steps` reads the steps of one partition from any of its replicas, and finds a batch by binary search.
//! - `request`: the outcome of a request, and which of its steps are routine. Pure.
//! - `search` follows causes and consequences. `recent` lists the latest commands, without a key.
//!
//! **Invariant**: the outcome of a command comes from its stored answer, never from the place where a chain of steps ends.
//!
//! **Invariant**: each part of a log that was needed and could not be seen is a [`Gap`].
//!
//! Nothing is indexed or sampled for a story, so every request has one while its steps are kept.
mod steps;

mod request;

mod recent;
mod search;

pub(crate) use self::{
    recent::{Filter, list},
    request::{Outcome, Progress, Request, StoryStep, UnseenCause},
    search::{Question, find},
    steps::{Answer, Pending, Step},
};

use self::steps::Steps;
use crate::engine::calls::Services;
use corduroy_log::{Consistency, LogError};
use futures::future::join_all;

/// Why steps may be missing. Times are log times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// No replica of a partition has answered.
    Unreadable { partition: String, why: String },
    /// A retention has deleted steps.
    Deleted { partition: String, before: u64 },
    /// A compaction may have removed steps without events. All others are kept.
    Compacted { partition: String, before: u64 },
    /// The caller may not read this many services.
    Hidden { services: usize },
    /// This many earlier steps have the key, too.
    Earlier { steps: u64 },
    /// There are more causes or consequences than fit.
    Cut { steps: usize },
    /// A list has used up its limit of work.
    Unsearched { partition: String, before: u64 },
}

impl Gap {
    /// The log time before which it lies, if it is at the start of a log.
    fn end(&self) -> Option<u64> {
        match self {
            Gap::Deleted { before, .. } | Gap::Compacted { before, .. } | Gap::Unsearched { before, .. } => {
                Some(*before)
            }
            Gap::Unreadable { .. } | Gap::Hidden { .. } | Gap::Earlier { .. } | Gap::Cut { .. } => None,
        }
    }

    fn unreadable(partition: String, error: &LogError) -> Self {
        // The gap itself says which partition is unavailable.
        let why = match error {
            LogError::Unavailable(why) => why.strip_prefix(&format!("{partition}: ")).unwrap_or(why).to_owned(),
            other => other.to_string(),
        };
        Gap::Unreadable { partition, why }
    }
}

/// Opens all partitions of these services. Adds a gap for each one that cannot be read.
async fn open_all<'a>(
    services: &'a Services,
    names: &'a [String],
    consistency: Consistency,
    gaps: &mut Vec<Gap>,
) -> Vec<Steps<'a>> {
    let mut labels = Vec::new();
    let mut opening = Vec::new();
    for name in names {
        for number in 0..services.partitions(name).unwrap_or(0) {
            labels.push(format!("{name}/{number}"));
            opening.push(Steps::open(services, name, number, consistency));
        }
    }

    // All at once, because each partition that is down takes seconds.
    let mut partitions = Vec::new();
    for (label, opened) in labels.into_iter().zip(join_all(opening).await) {
        match opened {
            Ok(steps) => partitions.push(steps),
            Err(error) => gaps.push(Gap::unreadable(label, &error)),
        }
    }
    partitions
}

#[cfg(all(test, feature = "testing"))]
mod tests;
