//! Integration tests of the guard: store conformance, concurrent writers and real HTTP.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
mod approvals;
mod at_once;
mod cluster;
mod conformance;
mod crashes;
mod ends_of_transactions;
mod histories;
mod http;
mod keys;
mod learning;
mod mutations;
mod online;
mod operations;
mod outside;
mod payers;
mod postgres;
mod receipts;
mod server;
mod sqlite;
mod with_sqlx;
