//! Client tests against faulty clusters, in memory with a manual clock and over real sockets.
//!
//! Guarantees are checked on the cluster side, against its lease table and request log.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a script names what it breaks; all other requests are answered"
)]
#[cfg(test)]
mod backups;
#[cfg(test)]
mod calls;
#[cfg(test)]
mod following;
#[cfg(test)]
#[cfg(feature = "reqwest")]
mod guarded;
#[cfg(test)]
mod keeping;
#[cfg(test)]
mod listing;
#[cfg(test)]
mod long_waits;
#[cfg(test)]
mod many;
#[cfg(test)]
mod outages;
#[cfg(test)]
mod ownership;
#[cfg(test)]
mod progress;
#[cfg(test)]
#[cfg(feature = "reqwest")]
mod retrying;
#[cfg(test)]
mod sockets;
#[cfg(test)]
mod support;
#[cfg(test)]
mod takes;
#[cfg(test)]
mod waiting;
