//! What a replica does with batches and checkpoints that another *build* (executable) of its service has written, as in a rolling
//! update (`docs/internals/design.md`).
//!
//! | the writer has | batch | checkpoint |
//! |---|---|---|
//! | used a later event format | stop | stop |
//! | another state version | hashes are not compared | skipped. A base is migrated, or stops an earlier version |
//! | the same one, and is a canary | if the hashes differ, the writer stops | skipped, unless it is the base |
//! | the same one | if the hashes differ, this replica stops | used, if the types are unchanged |
//!
//! To *stop* ends the service on one replica. Its node still stores the entries, and votes.
//!
//! Builds with the same *state version* must compute the same state from the same events. A *canary* is a build that runs beside an
//! earlier one with the same state version. The *base* is the checkpoint after which the log begins, so it cannot be skipped.
use crate::{
    program,
    service::{
        AnyService, CodecError, ServiceInfo,
        state::{MemoryLimit, State},
    },
};
use corduroy_log::{ContentError, Deployment, ServiceBuild, ServiceFault, Table, world::panic_message};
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
    /// This replica cannot go on.
    Stop(ServiceFault),
    /// This replica has applied the batch, and its writer must stop.
    Objection(pb::Objection),
}

/// The way out of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Remedy {
    /// Run a build that can read the entry or the checkpoint.
    ReadIt,
    /// Make `evolve` deterministic.
    FixEvolve,
    /// Raise the state version, or go back.
    RaiseVersion,
    /// Write a migration.
    Migrate,
}

/// A partition has used an event format that this build cannot read.
#[derive(Debug, thiserror::Error)]
#[error("{service} has used event format {used}, and this build knows only those up to {known}")]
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
            (true, false) => Conflict::Stop(self.fault(writer, what, Remedy::FixEvolve)),
            (false, true) => {
                let why = self.fault(writer, what, Remedy::RaiseVersion).why;
                Conflict::Objection(pb::Objection { build: writer.build, why })
            }
            _ => Conflict::Stop(self.fault(writer, what, Remedy::RaiseVersion)),
        }
    }

    /// Describes why this replica stops at something that `writer` has written.
    pub(super) fn fault(&self, writer: pb::Writer, what: impl Display, remedy: Remedy) -> ServiceFault {
        let next_version = self.own.state_version.saturating_add(1);
        let remedy = match remedy {
            Remedy::ReadIt => "Run that build, or one that can read what it has written: an `upcast` converts old events".into(),
            Remedy::FixEvolve => format!(
                "The same build has got different states, so `evolve` is not deterministic. Correct it, and set `const STATE_VERSION: u32 = {next_version};`"
            ),
            Remedy::RaiseVersion => format!(
                "Two builds with the same state version get different states. Run the earlier one again, or set `const STATE_VERSION: u32 = {next_version};` in the later one"
            ),
            Remedy::Migrate => "The events before it are deleted, so `migrate` must convert these states. Correct it, or run that build again".into(),
        };

        let pb::Writer { build, state_version, .. } = writer;
        let why = format!("{what}. Build {build:016x} (state version {state_version}) has written it. {remedy}");
        ServiceFault { why, writer: build }
    }

    /// Whether to replay the log instead of using a checkpoint of this writer. A checkpoint with an unknown format is not skipped,
    /// because it has to stop the service.
    pub(super) fn prefers_replay(&self, writer: pb::Writer) -> bool {
        let is_unproven = writer.is_canary && writer.build != self.own.id;
        self.check_format(writer).is_ok() && (writer.state_version != self.own.state_version || is_unproven)
    }

    /// Restores the state in a checkpoint of any build. `name` is that of the partition.
    pub(super) fn restore(
        &self,
        rules: &dyn AnyService,
        name: &str,
        stored: &pb::ServiceState,
        table: Option<Table>,
        memory: &MemoryLimit,
    ) -> Result<State, ContentError> {
        let own = self.own.state_version;
        let writer = stored.writer.ok_or_else(|| "it does not name its writer".to_owned())?;
        let version = writer.state_version;
        let fault = |what: &dyn Display, remedy| {
            self.fault(writer, format_args!("the checkpoint of {name} at offset {}: {what}", stored.end), remedy)
        };
        self.check_format(writer).map_err(|error| fault(&error, Remedy::ReadIt))?;

        if version > own {
            let what = format!("the events before it are deleted, so state version {own} cannot be rebuilt");
            return Err(fault(&what, Remedy::ReadIt).into());
        }
        if version < own {
            let migrated = catching(|| rules.migrate_state(stored, table, version, memory));
            return Ok(migrated.map_err(|why| fault(&why, Remedy::Migrate))?);
        }

        if writer.build != self.own.id {
            catching(|| rules.check_types(stored, table.clone())).map_err(|why| fault(&why, Remedy::RaiseVersion))?;
        }
        Ok(rules.decode_state(stored, table).map_err(|error| error.to_string())?)
    }
}

/// Runs code of the service, and returns its panic as an error.
fn catching<T>(work: impl FnOnce() -> Result<T, CodecError>) -> Result<T, CodecError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(CodecError::new(panic_message(&*panic))))
}
