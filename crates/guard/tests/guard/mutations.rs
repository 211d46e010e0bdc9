//! Fuzzing of precondition headers: each is rejected or interpreted exactly.
use ringfence_testkit::mutation;

use mutation::{mutated, try_for_a_while};
use proptest::prelude::*;
use ringfence_guard::Preconditions;

#[test]
fn write_replaces_only_versions_listed_in_its_precondition() {
    let valid = [r#""41""#, r#""40", "41""#, r#"W/"41", "7""#, r#", "1" ,,"9007199254740991""#, "*"];
    let valid = valid.map(|text| text.as_bytes().to_vec()).to_vec();
    try_for_a_while(&mutated(valid), |bytes| {
        let Ok(read) = Preconditions::parse(Some(&bytes), None) else { return Ok(false) };
        if let Ok(expected) = read.for_write() {
            for version in expected.versions() {
                let named = format!("\"{}\"", version.get()).into_bytes();
                prop_assert!(bytes.windows(named.len()).any(|part| part == named), "{:?}", version);
            }
        }
        Ok(true)
    });
}
