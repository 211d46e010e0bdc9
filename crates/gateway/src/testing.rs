//! Support for the crate's property tests.
use proptest::{
    strategy::Strategy,
    test_runner::{Config, RngSeed, TestRunner},
};

/// Checks a property on seeded inputs. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` select others.
pub(crate) fn check<S: Strategy>(inputs: S, property: impl Fn(S::Value)) {
    let mut config = Config { failure_persistence: None, ..Config::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config.cases *= 8;
    let result = TestRunner::new(config).run(&inputs, |input| {
        property(input);
        Ok(())
    });
    result.unwrap();
}
