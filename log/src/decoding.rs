//! Decodes the protobuf messages in entries and checkpoints, and refuses those with unknown fields. A newer build (version of the
//! program) has written such a message, and this one must halt rather than apply a part of it.
use crate::halt::Halt;
use bytes::Buf;
use prost::Message;

/// Why an entry or a checkpoint cannot be used, although its checksums match.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    /// The content is malformed: no build writes it.
    #[error("{0}")]
    Invalid(String),
    /// A newer build has written the content. This build must halt with [`Halt::UnknownEntry`].
    #[error("it has fields that this build does not know: run a newer build")]
    Unknown,
    /// Another build of a service has written the content, and this build cannot continue from it. That stops only the service.
    #[error(transparent)]
    Incompatible(#[from] ServiceFault),
}

/// Why the code of a service cannot follow the log of a partition any further.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct ServiceFault {
    /// The entry or the checkpoint, what is wrong with it, and what to do.
    pub why: String,
    /// The [id](crate::ServiceBuild::id) of the build that has written it. 0: unknown.
    pub writer: u64,
}

impl ContentError {
    /// The reason to halt with, if a newer build of the log has written the content.
    pub(crate) fn halt(&self) -> Option<fn(String) -> Halt> {
        match self {
            ContentError::Invalid(_) | ContentError::Incompatible(_) => None,
            ContentError::Unknown => Some(Halt::UnknownEntry),
        }
    }
}

impl From<String> for ContentError {
    fn from(what: String) -> Self {
        ContentError::Invalid(what)
    }
}

/// Decodes a message that prost has encoded. prost alone ignores unknown fields, so this replica would differ from
/// those that know them, and its snapshots would pass the difference on.
///
/// # Errors
/// [`ContentError::Unknown`] for an unknown field at any depth.
pub fn decode_exact<M: Message + Default>(bytes: impl Buf) -> Result<M, ContentError> {
    let len = bytes.remaining();
    let message = M::decode(bytes).map_err(|error| error.to_string())?;
    if message.encoded_len() == len { Ok(message) } else { Err(ContentError::Unknown) }
}

/// Decodes a message of a peer with an element for each partition. The limit on the elements of a packet would be too low for it, so its size
/// limits its memory. `None`: it is larger, or invalid.
pub(crate) fn decode_list<M: prost::Message + Default>(bytes: bytes::Bytes) -> Option<M> {
    const MAX_BYTES: usize = 2 << 20;
    (bytes.len() <= MAX_BYTES).then(|| M::decode(bytes).ok()).flatten()
}
