//! RFC 9651 strings in the `Idempotency-Key` header.
use crate::{read_json, vectors};
use ringfence_protocol::idempotency::IdempotencyKey;

#[test]
#[ignore = "needs RINGFENCE_VECTORS"]
fn quoted_key_parsing_conforms_to_rfc_9651() {
    let directory = vectors("structured-fields");
    let mut seen = 0;
    for file in ["string.json", "string-generated.json"] {
        for case in read_json(&directory.join(file)).as_array().unwrap() {
            let raw = case["raw"].as_array().unwrap();
            let [raw] = raw.as_slice() else { continue };
            let raw = raw.as_str().unwrap();
            let expected = case["expected"][0].as_str();
            let fits = expected.is_some_and(|key| (1..=255).contains(&key.len()));
            // Unquoted keys are a ringfence extension, not structured-field strings.
            if case["header_type"] != "item" || !raw.trim_start().starts_with('"') {
                continue;
            }
            seen += 1;
            match IdempotencyKey::from_header(raw.as_bytes()) {
                Ok(key) => assert_eq!(Some(key.as_str()), expected, "{}", case["name"]),
                Err(_) => assert!(!fits, "{}", case["name"]),
            }
        }
    }
    assert!(seen > 200, "{seen}");
}
