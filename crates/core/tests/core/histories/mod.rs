//! Random histories: the state machine matches the model at every step and on every replica.
mod check;
mod operations;
mod pair;
mod seen;
mod steps;

pub(crate) use operations::fingerprint;

use proptest::prelude::*;

/// Returns the number of histories per shard.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").ok().map_or(2_500, |cases| cases.parse().unwrap())
}

fn run_history(history: &[steps::Move]) {
    let mut pair = pair::Pair::new();
    for step in history {
        pair.go(step);
        pair.check();
    }
}

/// Splits 10,000 histories into parallel, independently seeded shards.
macro_rules! parts {
    ($($part:ident)*) => {
        proptest! {
            #![proptest_config(ProptestConfig { cases: cases(), ..ProptestConfig::default() })]

            $(#[test]
            fn $part(history in steps::moves()) {
                run_history(&history);
            })*
        }
    };
}

mod every_history_goes_as_the_model_says_and_gives_the_same_bytes_everywhere {
    use super::*;

    parts!(first second third fourth);
}
