//! Records that the state, commands and the on-disk archive share.
pub(crate) mod approval;
pub(crate) mod archive_entry;
pub(crate) mod digest;
pub(crate) mod lookup_key;
pub(crate) mod permanent_key;
pub(crate) mod tables;
pub(crate) mod text;
