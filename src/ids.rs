//! The only source of randomness for IDs and secrets. Random values are generated before a request is
//! proposed, never in `apply`.
use crate::clock;
use rand::{
    RngExt,
    distr::{Distribution, StandardUniform},
};
use std::fmt::Write;

fn draw<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    #[cfg(test)]
    if let Some(drawn) = crate::simulated::draw() {
        return drawn;
    }
    rand::rng().random()
}

/// Draws a number from 0 up to 1, to spread a timer.
pub(crate) fn fraction() -> f64 {
    draw()
}

/// Generates a 128-bit ID: a 48-bit ULID timestamp in milliseconds, 20 bits of sub-millisecond nanoseconds
/// and 60 random bits.
///
/// IDs from one node therefore ascend, as in RFC 9562, section 6.2, method 3. State tables are ordered by ID,
/// so new entries are inserted at the end.
#[must_use]
pub fn ulid_bits() -> u128 {
    const FRACTION_BITS: u32 = 20;
    const RANDOM_BITS: u32 = 60;
    let wall = clock::since_epoch();
    let fraction = u128::from(wall.subsec_nanos() % 1_000_000);
    let random = draw::<u128>() & ((1 << RANDOM_BITS) - 1);
    (wall.as_millis() << FRACTION_BITS | fraction) << RANDOM_BITS | random
}

/// Returns `prefix` followed by a new ID in 32 hexadecimal digits.
#[must_use]
pub fn hex_id(prefix: &str) -> String {
    // `format!` would grow its buffer for every request.
    let mut id = String::with_capacity(prefix.len() + 32);
    write!(id, "{prefix}{:032x}", ulid_bits()).expect("writing to a string cannot fail");
    id
}

/// Returns a random port in `range`, which must not be empty.
#[must_use]
pub fn port_within(range: std::ops::Range<u16>) -> u16 {
    rand::rng().random_range(range)
}

/// Generates 32 random bytes for a secret or key.
#[must_use]
pub fn secret_bytes() -> [u8; 32] {
    draw()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_start_with_a_timestamp_and_ascend() {
        let before = clock::wall().unix_ms();
        let ids: Vec<u128> = (0..1000).map(|_| ulid_bits()).collect();
        let time = |id: &u128| u64::try_from(id >> 80).unwrap();
        assert!(ids.iter().all(|id| (before..=clock::wall().unix_ms()).contains(&time(id))));
        // The clock can repeat a value or step backwards.
        let ascending = ids.windows(2).filter(|pair| pair[0] < pair[1]).count();
        assert!(ascending > 900, "{ascending} of {}", ids.len());
    }
}
