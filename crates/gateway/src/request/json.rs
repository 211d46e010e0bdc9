//! Access to JSON text without converting its numbers, which a double could round.
//!
//! Every function expects text that passed the strict parser, which limits depth and rejects duplicate members.
use super::names;
use serde::{
    Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};
use std::fmt;

/// Numbers with more leading or trailing zeros than this keep an exponent.
const MAX_PADDING: u64 = 64;

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

/// Returns the members of an object or the items of an array, in the order written.
fn children(text: &str) -> Vec<(String, &str)> {
    let children = match text.trim_start().as_bytes().first() {
        Some(b'{') => serde_json::Deserializer::from_str(text).deserialize_map(Members),
        Some(b'[') => serde_json::from_str::<Vec<&RawValue>>(text).map(|items| {
            items.into_iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
        }),
        _ => return Vec::new(),
    };
    children.into_iter().flatten().map(|(name, child)| (name, child.get())).collect()
}

fn child<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    children(text).into_iter().find(|(own, _)| own == name).map(|(_, child)| child)
}

/// Returns the text of the value at a JSON pointer.
pub(crate) fn find<'a>(text: &'a str, pointer: &str) -> Option<&'a str> {
    names::of_pointer(pointer).iter().try_fold(text.trim(), |parent, name| child(parent, name))
}

/// Calls `visit` with the path and text of every scalar and every empty object or array.
pub(super) fn visit_leaves(text: &str, path: &mut Vec<String>, visit: &mut impl FnMut(&[String], &str)) {
    let children = children(text);
    if children.is_empty() {
        visit(path, text.trim());
    }
    for (name, child) in children {
        path.push(name);
        visit_leaves(child, path, visit);
        path.pop();
    }
}

/// Appends a form of the text that ignores whitespace, escapes and, if it cannot matter, the order of members.
pub(super) fn normalize(text: &str, output: &mut String) {
    let text = text.trim();
    if text.starts_with('"') {
        output.push_str(&serde_json::from_str::<Value>(text).unwrap_or_default().to_string());
        return;
    }
    if !text.starts_with(['{', '[']) {
        output.push_str(text);
        return;
    }
    let mut children = children(text);
    if text.starts_with('{') && !names::collide(children.iter().map(|(name, _)| name.as_str()), names::fold) {
        children.sort_unstable();
    }
    output.push_str(&text[..1]);
    for (name, child) in children {
        output.push_str(&Value::from(name).to_string());
        normalize(child, output);
        output.push(',');
    }
    output.push_str(&text[text.len() - 1..]);
}

/// Adds a string at a JSON pointer, creating its parents, and keeps every other byte.
///
/// Returns `None` if the member exists in any case, or if a parent is not an object.
pub(crate) fn insert(text: &str, pointer: &str, value: &str) -> Option<String> {
    let names = names::of_pointer(pointer);
    let (mut parent, mut missing) = (text.trim(), &names[..]);
    while let Some(existing) = child(parent, missing.first()?) {
        (parent, missing) = (existing, &missing[1..]);
    }
    let siblings = children(parent);
    if !parent.starts_with('{')
        || siblings.iter().any(|(name, _)| names::fold(name) == names::fold(&missing[0]))
    {
        return None;
    }
    let value = missing[1..].iter().rfold(Value::from(value), |inner, name| serde_json::json!({name: inner}));
    // `parent` is a slice of `text`.
    let closing_brace = parent.as_ptr().addr() - text.as_ptr().addr() + parent.len() - 1;
    let (before, after) = text.split_at(closing_brace);
    let comma = if siblings.is_empty() { "" } else { "," };
    Some(format!("{before}{comma}{}:{value}{after}", Value::from(&*missing[0])))
}

/// Returns a string's content, a boolean, or a number in its one exact spelling: `8` for `8.0` and `0.8e1`.
pub(crate) fn scalar(text: &str) -> Option<String> {
    match text.as_bytes().first()? {
        b'"' => serde_json::from_str(text).ok(),
        b't' | b'f' => Some(text.to_owned()),
        b'-' | b'0'..=b'9' => number(text),
        _ => None,
    }
}

fn number(text: &str) -> Option<String> {
    let (sign, unsigned) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let digits = all.trim_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }
    let trailing_zeros = all.len() - all.trim_end_matches('0').len();
    let exponent = i64::from(exponent.parse::<i32>().ok()?) + trailing_zeros as i64 - fraction.len() as i64;
    let point = digits.len() as i64 + exponent;
    let zeros =
        |count: i64| (count.unsigned_abs() <= MAX_PADDING).then(|| "0".repeat(count.unsigned_abs() as usize));
    let plain = if exponent >= 0 {
        zeros(exponent).map(|zeros| format!("{digits}{zeros}"))
    } else if point > 0 {
        Some(format!("{}.{}", &digits[..point as usize], &digits[point as usize..]))
    } else {
        zeros(point).map(|zeros| format!("0.{zeros}{digits}"))
    };
    Some(format!("{sign}{}", plain.unwrap_or_else(|| format!("{digits}e{exponent}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_numbers_have_one_exact_spelling() {
        for (expected, spellings) in [
            ("8", &["8", "8.0", "8e0", "0.8E+1", "800e-2"][..]),
            ("0", &["0", "-0", "0.0e9"]),
            ("-10.1", &["-10.10", "-1.01e1"]),
            ("0.005", &["5e-3"]),
            ("1200", &["1200", "1.2e3"]),
            ("123456789012345678901", &["123456789012345678901"]),
            ("1e300", &["10e299"]),
        ] {
            for spelling in spellings {
                assert_eq!(scalar(spelling).unwrap(), expected);
            }
        }
    }

    #[test]
    fn an_insertion_keeps_every_other_byte() {
        let text = r#" {"z": 10.10, "a": {"n": 123456789012345678901}, "e": { }} "#;
        for (pointer, expected) in [
            ("/id", r#" {"z": 10.10, "a": {"n": 123456789012345678901}, "e": { },"id":"v"} "#),
            ("/a/b/c", r#" {"z": 10.10, "a": {"n": 123456789012345678901,"b":{"c":"v"}}, "e": { }} "#),
            ("/e/x~1y", r#" {"z": 10.10, "a": {"n": 123456789012345678901}, "e": { "x/y":"v"}} "#),
        ] {
            assert_eq!(insert(text, pointer, "v").unwrap(), expected);
        }
        for taken in ["/z", "/Z", "/z/x", "/a/n"] {
            assert_eq!(insert(text, taken, "v"), None, "{taken}");
        }
        assert_eq!(insert("[]", "/0", "v"), None);
    }
}
