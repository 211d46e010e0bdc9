//! Code that several commands use: options, input, output, files and errors.
pub(crate) mod advice;
pub(crate) mod connection;
pub(crate) mod discovery;
pub(crate) mod failure;
pub(crate) mod input;
pub(crate) mod listing;
pub(crate) mod local;
pub(crate) mod new_directory;
pub(crate) mod options;
pub(crate) mod output;
pub(crate) mod profile;
pub(crate) mod progress;
pub(crate) mod prompt;
pub(crate) mod show;
pub(crate) mod signals;
