//! JSON parser conformance to RFC 8259, and rejection of duplicate members.
use crate::vectors;
use ringfence_protocol::json::is_strict_json;
use std::{fs, path::Path};

/// Cases that RFC 8259 leaves to the implementation. RFC 7493 and ringfence reject them.
const DUPLICATES: [&str; 2] = ["y_object_duplicated_key.json", "y_object_duplicated_key_and_value.json"];

fn files(directory: &Path) -> impl Iterator<Item = (String, Vec<u8>)> {
    fs::read_dir(directory).unwrap().map(|entry| {
        let entry = entry.unwrap();
        (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())
    })
}

#[test]
#[ignore = "needs RINGFENCE_VECTORS"]
fn json_parsing_conforms_to_rfc_8259() {
    let directory = vectors("JSONTestSuite");
    let mut seen = (0, 0);
    for (name, bytes) in files(&directory.join("test_parsing")) {
        let taken = is_strict_json(&bytes);
        match name.split('_').next().unwrap() {
            "y" => {
                assert_eq!(taken, !DUPLICATES.contains(&name.as_str()), "{name}");
                seen.0 += 1;
            }
            "n" => {
                assert!(!taken, "{name}");
                seen.1 += 1;
            }
            // Implementation-defined: any result is acceptable except a panic.
            _ => {}
        }
    }
    assert!(seen.0 > 90 && seen.1 > 180, "{seen:?}");
}

#[test]
#[ignore = "needs RINGFENCE_VECTORS"]
fn duplicate_members_are_rejected_but_lookalikes_are_accepted() {
    let directory = vectors("JSONTestSuite");
    for (name, bytes) in files(&directory.join("test_transform")) {
        if name.starts_with("object_same_key") {
            assert!(!is_strict_json(&bytes), "{name}");
        } else if name.starts_with("object_key_nf") {
            // No Unicode normalisation: these are two members.
            assert!(is_strict_json(&bytes), "{name}");
        }
    }
}
