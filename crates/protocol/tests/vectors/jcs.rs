//! JSON canonicalization (RFC 8785), on which fingerprints depend.
use crate::vectors;
use std::fs;

#[test]
#[ignore = "needs RINGFENCE_VECTORS"]
fn canonical_json_conforms_to_rfc_8785() {
    let directory = vectors("jcs");
    let mut seen = 0;
    for file in fs::read_dir(directory.join("testdata/input")).unwrap() {
        let file = file.unwrap();
        let input: serde_json::Value = serde_json::from_slice(&fs::read(file.path()).unwrap()).unwrap();
        let expected = fs::read(directory.join("testdata/output").join(file.file_name())).unwrap();
        let found = ringfence_protocol::fingerprint::canonical(&input).unwrap();
        assert_eq!(String::from_utf8(found), String::from_utf8(expected), "{:?}", file.file_name());
        seen += 1;
    }
    assert!(seen >= 6, "{seen}");
}
