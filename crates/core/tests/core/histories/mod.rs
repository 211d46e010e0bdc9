//! Random histories: the state machine matches the model at every step and on every replica.
mod check;
mod operations;
mod pair;
mod seen;
mod steps;

pub(crate) use operations::fingerprint;

use proptest::prelude::*;

/// Returns the number of histories per shard.
fn cases(default: u32) -> u32 {
    std::env::var("PROPTEST_CASES").ok().map_or(default, |cases| cases.parse().unwrap())
}

fn run_history(history: &[steps::Move]) {
    let mut pair = pair::Pair::new();
    for step in history {
        pair.go(step);
        pair.check();
    }
}

/// Splits the histories into parallel, independently seeded shards.
macro_rules! parts {
    ($cases:literal: $($part:ident)*) => {
        proptest! {
            #![proptest_config(ProptestConfig { cases: cases($cases), ..ProptestConfig::default() })]

            $(#[test]
            fn $part(history in steps::moves()) {
                run_history(&history);
            })*
        }
    };
}

mod every_history_goes_as_the_model_says_and_gives_the_same_bytes_everywhere {
    use super::*;

    parts!(500: first);
    parts!(3_200: second third fourth);
}
