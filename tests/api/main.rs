//! API tests over TCP against in-process nodes.
//!
//! Every response is checked against the node's OpenAPI document. An error that is not documented for its
//! route fails the test.
mod http;
mod stream;

mod approvals;
mod assembled;
mod audit;
mod bodies;
mod contract;
mod ends;
mod fleet;
mod following;
mod handoffs;
mod identity;
mod jobs;
mod keys;
mod leases;
mod listener;
mod lists;
mod members;
mod node;
mod open_routes;
mod operations;
mod plan;
mod policies;
mod polls;
mod queue;
mod quorum;
mod rights;
mod run_handles;
mod runs;
mod shared;
mod streams;
mod tenants;
mod tokens;
mod upgrade;
mod verify;
mod world;
