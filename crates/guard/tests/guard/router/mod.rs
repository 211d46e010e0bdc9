//! `GuardedRouter` and `Tx` on PostgreSQL.
mod commands;
mod marks;
mod routes;
mod shop;
mod transactions;
