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
    /// Another build of a service has written the content, and this build cannot continue from it. The text says what to do.
    #[error("{0}")]
    Incompatible(String),
}

impl ContentError {
    /// The reason to halt with, if another build has written the content. `None`: the content is malformed.
    pub(crate) fn halt(&self) -> Option<fn(String) -> Halt> {
        match self {
            ContentError::Invalid(_) => None,
            ContentError::Unknown => Some(Halt::UnknownEntry),
            ContentError::Incompatible(_) => Some(Halt::IncompatibleBuild),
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
