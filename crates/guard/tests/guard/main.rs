//! Integration tests of the guard: store conformance, concurrent writers and real HTTP.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
mod approvals;
mod conformance;
mod crashes;
mod ends_of_transactions;
mod external_effects;
mod fence_events;
mod further_actions;
mod histories;
mod http;
mod keys;
mod mutations;
mod online;
mod operations;
mod payers;
mod postgres;
mod prepared;
mod protected_postgres;
mod receipts;
mod restores;
mod round_trips;
mod router;
mod sdk_agreement;
mod shared_routes;
mod sqlite;
mod summaries;
mod with_sled;
mod with_sqlx;

use ringfence_testkit::{issuer as cluster, postgres as server};
