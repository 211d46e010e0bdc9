//! `GuardedRouter` and `Tx` on PostgreSQL.
mod commands;
mod direct_reads;
mod marks;
mod routes;
mod shop;
mod transactions;
