//! Commands that coordinate agents.
pub(crate) mod exec;
pub(crate) mod job;
pub(crate) mod lease;
pub(crate) mod mcp;
pub(crate) mod op;
mod own_run;
pub(crate) mod plan;
pub(crate) mod resource;
pub(crate) mod run;
mod run_changes;
mod run_file;
mod run_undo;
pub(crate) mod terms;
mod undo_report;
mod upgrade;
mod wait_notice;
pub(crate) mod watch;
mod writer;
