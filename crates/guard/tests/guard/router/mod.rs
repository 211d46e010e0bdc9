//! `GuardedRouter` and `Tx` on PostgreSQL.
mod commands;
mod direct_reads;
mod effects;
mod endpoints;
mod marks;
mod outbox;
mod routes;
mod shop;
mod statements;
mod telemetry;
mod transactions;
