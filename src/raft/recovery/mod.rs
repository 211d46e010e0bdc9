//! Startup, backup, restore, rollback detection and journal transfer.
pub(crate) mod backup;
pub(crate) mod journal_transfer;
pub(crate) mod open;
pub(crate) mod restore;
pub(crate) mod rollback;
