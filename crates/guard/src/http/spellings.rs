//! Keys that a database can take for another, such as `07` for `7`. All guards share `sdk/vectors/spellings.json`.

/// Returns whether a key is an integer or UUID that a typed parameter would have spelled differently.
pub(super) fn is_unusual(key: &str) -> bool {
    let text = key.trim().to_ascii_lowercase();
    let uuid = text.trim_start_matches("urn:").trim_start_matches("uuid:").replace(['-', '{', '}'], "");
    !is_usual(key) && (is_integer(&text) || (uuid.len() == 32 && has_only(&uuid, HEX)))
}

const DECIMAL: &str = "0123456789";
const HEX: &str = "0123456789abcdef";

fn has_only(text: &str, characters: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| characters.contains(character))
}

fn is_usual(key: &str) -> bool {
    let digits = key.strip_prefix('-').unwrap_or(key);
    let groups: Vec<_> =
        key.split('-').map(|group| if has_only(group, HEX) { group.len() } else { 0 }).collect();
    key == "0"
        || (has_only(digits, DECIMAL) && !digits.starts_with('0'))
        || matches!(groups[..], [32] | [8, 4, 4, 4, 12])
}

fn is_integer(text: &str) -> bool {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    if let Some(digits) = text.strip_prefix("0x") {
        return has_only(digits, HEX) && digits.trim_start_matches('0').len() <= 16;
    }
    if let Some(digits) = text.strip_prefix("0o") {
        return has_only(digits, "01234567");
    }
    if let Some(digits) = text.strip_prefix("0b") {
        return has_only(digits, "01");
    }
    if let Some((digits, exponent)) = text.split_once('e') {
        return has_only(digits, "0123456789.")
            && has_only(exponent.strip_prefix(['+', '-']).unwrap_or(exponent), DECIMAL);
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    has_only(whole, "0123456789_") && !whole.starts_with('_') && fraction.bytes().all(|digit| digit == b'0')
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    #[test]
    fn spellings_agree_with_the_other_guards() {
        let file: Value =
            serde_json::from_slice(&std::fs::read("../../sdk/vectors/spellings.json").unwrap()).unwrap();
        for case in file["cases"].as_array().unwrap() {
            assert_eq!(case["is_unusual"], super::is_unusual(case["key"].as_str().unwrap()), "{case}");
        }
    }
}
