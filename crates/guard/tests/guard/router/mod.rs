//! `GuardedRouter` and `Tx` on PostgreSQL.
mod commands;
mod routes;
mod shop;
mod transactions;
