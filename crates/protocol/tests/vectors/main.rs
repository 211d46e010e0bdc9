//! Third-party test vectors, read from the directory in `RINGFENCE_VECTORS`.
//!
//! The tests are ignored by default; `scripts/test --all` runs them when the variable is set.
#![cfg(all(feature = "fingerprint", feature = "jws", feature = "headers"))]
#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed, and says why")]
use std::{
    fs,
    path::{Path, PathBuf},
};

mod ed25519;
mod jcs;
mod json;
mod structured_fields;

/// Returns the directory of a vector set.
fn vectors(set: &str) -> PathBuf {
    let root =
        std::env::var_os("RINGFENCE_VECTORS").expect("RINGFENCE_VECTORS names the directory of test vectors");
    let directory = Path::new(&root).join(set);
    assert!(directory.is_dir(), "{} is missing", directory.display());
    directory
}

fn read_json(file: &Path) -> serde_json::Value {
    let text = fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    serde_json::from_slice(&text).unwrap()
}

fn hex(text: &str) -> Vec<u8> {
    assert!(text.len().is_multiple_of(2));
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}
