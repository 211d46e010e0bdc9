//! Three-node cluster tests with real processes, disks and signals.
mod archive;
mod claims;
mod corruption;
mod disk;
mod handoffs;
mod holding;
mod journal;
mod kills;
mod members;
mod peer_status;
mod restore;
mod retries;
mod rounds;
mod scale;
mod secrets;
mod streams;
mod time;
mod tls;
#[cfg(feature = "planted")]
mod upgrade;

/// Returns the number of rounds for tests that kill random processes.
fn rounds(default: u64) -> u64 {
    rounds_of("RINGFENCE_KILL_ROUNDS", default)
}

/// Returns the number of rounds from an environment variable, or `default`.
fn rounds_of(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().map_or(default, |rounds| rounds.parse().unwrap())
}
