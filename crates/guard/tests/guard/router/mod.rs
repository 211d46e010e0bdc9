//! `GuardedRouter` and `Tx` on PostgreSQL.
mod commands;
mod direct_reads;
mod effects;
mod endpoints;
mod outbox;
mod routes;
mod shop;
mod statements;
mod tags;
mod telemetry;
mod transactions;
