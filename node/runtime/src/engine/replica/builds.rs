//! What a replica does with batches and checkpoints that another *build* (executable) of its service has written, as in a rolling
//! update (`docs/decisions/0020-versions-of-services.md`).
//!
//! | the writer has | batch | checkpoint |
//! |---|---|---|
//! | used a later event format | halt | halt |
//! | another state version | hashes are not compared | skipped. A base is migrated, or halts an earlier version |
//! | the same one, and is a canary | if the hashes differ, the writer halts | skipped, unless it is the base |
//! | the same one | if the hashes differ, this node halts | used, if the types are unchanged |
//!
//! Builds with the same *state version* must compute the same state from the same events. A *canary* is a build that runs beside an
//! earlier one with the same state version. The *base* is the checkpoint after which the log begins, so it cannot be skipped.
use crate::{
    program,
    service::{AnyService, CodecError, ServiceInfo, state::State},
};
use corduroy_log::{ContentError, Deployment, Halt, ServiceBuild, Table, world::panic_message};
use corduroy_proto::runtime as pb;
use std::{
    fmt::Display,
    panic::{AssertUnwindSafe, catch_unwind},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The code of a service in this executable.
pub(crate) fn build_of(service: &ServiceInfo) -> ServiceBuild {
    ServiceBuild {
        service: service.name.into(),
        id: xxh3_64_with_seed(service.type_name.as_bytes(), program::build_id()),
        state_version: service.state_version,
        event_format: service.event_format,
    }
}

/// This build of a service, and the others in the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Builds {
    pub own: ServiceBuild,
    pub all: Deployment,
}

/// Why a batch does not have the result that its writer had.
#[derive(Debug)]
pub(crate) enum Conflict {
    /// This node cannot go on.
    Halt(Halt),
    /// This replica has applied the batch, and its writer must stop.
    Objection(pb::Objection),
}

/// A partition has used an event format that this build cannot read.
#[derive(Debug, thiserror::Error)]
#[error("{service} has used event format {used}, and this build knows only those up to {known}: run a newer build")]
pub(super) struct UnknownFormat {
    service: String,
    used: u32,
    known: u32,
}

impl Builds {
    pub(crate) fn of(service: &ServiceInfo) -> Self {
        Builds { own: build_of(service), all: Deployment::default() }
    }

    pub(crate) fn is_canary(&self) -> bool {
        self.all.is_canary(&self.own)
    }

    /// This build, as the writer of a partition that has used this format.
    pub(crate) fn writer(&self, event_format: u32) -> pb::Writer {
        pb::Writer {
            build: self.own.id,
            state_version: self.own.state_version,
            event_format,
            is_canary: self.is_canary(),
        }
    }

    pub(super) fn check_format(&self, writer: pb::Writer) -> Result<(), UnknownFormat> {
        let ServiceBuild { service, event_format: known, .. } = &self.own;
        match writer.event_format {
            used if used > *known => Err(UnknownFormat { service: service.clone(), used, known: *known }),
            _ => Ok(()),
        }
    }

    /// Decides who is wrong if a batch of the same state version has another result here. `what` describes the difference.
    pub(super) fn blame(&self, writer: pb::Writer, what: &str) -> Conflict {
        match (writer.build == self.own.id, writer.is_canary) {
            (true, false) => Conflict::Halt(Halt::Diverged(what.into())),
            (false, true) => Conflict::Objection(pb::Objection { build: writer.build, why: self.advice(what) }),
            _ => Conflict::Halt(Halt::IncompatibleBuild(self.advice(what))),
        }
    }

    /// Adds what to do about a state version that was not raised.
    pub(super) fn advice(&self, what: impl Display) -> String {
        let ServiceBuild { service, state_version, .. } = &self.own;
        format!(
            "{what}. This build makes other states of {service} than another one with state version {state_version}. Start the \
             build that the other nodes run, or set `const STATE_VERSION: u32 = {};` in this one",
            state_version.saturating_add(1)
        )
    }

    /// Whether to replay the log instead of using a checkpoint of this writer. A checkpoint with an unknown format is not skipped,
    /// because it has to halt the node.
    pub(super) fn prefers_replay(&self, writer: pb::Writer) -> bool {
        let is_unproven = writer.is_canary && writer.build != self.own.id;
        self.check_format(writer).is_ok() && (writer.state_version != self.own.state_version || is_unproven)
    }

    /// Restores the state in a checkpoint of any build.
    pub(super) fn restore(
        &self,
        rules: &dyn AnyService,
        stored: &pb::ServiceState,
        table: Option<Table>,
    ) -> Result<State, ContentError> {
        let ServiceBuild { service, state_version: own, .. } = &self.own;
        let writer = stored.writer.ok_or_else(|| "it does not name its writer".to_owned())?;
        let version = writer.state_version;
        self.check_format(writer).map_err(|error| ContentError::Incompatible(error.to_string()))?;

        if version > *own {
            return Err(ContentError::Incompatible(format!(
                "{service} has state version {version}, and the events before it are deleted, so version {own} cannot be \
                 rebuilt: run a newer build"
            )));
        }

        if version < *own {
            let migrated = catch_unwind(AssertUnwindSafe(|| rules.migrate_state(stored, table, version)));
            return migrated.unwrap_or_else(|panic| Err(CodecError::new(panic_message(&*panic)))).map_err(|why| {
                ContentError::Incompatible(format!(
                    "{why}. Events of {service} were deleted, so its function `migrate` must convert states of version {version}"
                ))
            });
        }

        if writer.build != self.own.id {
            rules.check_types(stored, table.clone()).map_err(|why| ContentError::Incompatible(self.advice(why)))?;
        }
        Ok(rules.decode_state(stored, table).map_err(|error| error.to_string())?)
    }
}
