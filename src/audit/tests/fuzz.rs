//! Fuzz tests of export verification, whose input is untrusted.
use super::{check, exported};
use crate::mutation::{mutated, try_for_a_while};
use proptest::prelude::*;

#[test]
fn mutated_export_that_verifies_matches_the_original() {
    let good = exported().into_bytes();
    let said = check(&good).unwrap();
    try_for_a_while(&mutated(vec![good]), |bytes| {
        let Ok(verified) = check(&bytes) else { return Ok(false) };
        prop_assert_eq!(&verified, &said);
        Ok(true)
    });
}
