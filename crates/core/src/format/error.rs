//! The errors of decoding.
use core::fmt;

pub(super) type PostcardError = postcard::DeserializerError<postcard::UnexpectedEnd, !>;

/// An error decoding a command or state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecodeError {
    /// The input is empty.
    Empty,
    /// The format version is not supported.
    UnknownVersion {
        /// The version that was found.
        found: u8,
        /// The version that this build supports.
        known: u8,
    },
    /// The version is supported, but the data is malformed.
    Malformed(PostcardError),
    /// The state has a feature level that this build does not support.
    UnknownLevel {
        /// The state's feature level.
        found: u32,
        /// The highest supported level.
        known: u32,
    },
    /// The input has this many trailing bytes.
    Trailing(usize),
    /// The state has a table with this tag, which this build does not know.
    UnknownField(u32),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("the data is empty"),
            Self::UnknownVersion { found, known } => {
                write!(
                    f,
                    "the data has format {found}, but this build supports format {known}; run the \
                     version that wrote it"
                )
            }
            Self::UnknownLevel { found, known } => {
                write!(
                    f,
                    "the state has feature level {found}, but this build supports up to {known}; \
                     upgrade ringfence"
                )
            }
            Self::Malformed(PostcardError::Decode(postcard::DecodeError::Pop(_))) => {
                f.write_str("malformed data: it is truncated")
            }
            Self::Malformed(error) => write!(f, "malformed data: {error}"),
            Self::UnknownField(tag) => {
                write!(f, "state field {tag} is unknown to this build; upgrade ringfence")
            }
            Self::Trailing(bytes) => write!(f, "the data has {bytes} trailing bytes"),
        }
    }
}

impl core::error::Error for DecodeError {}
