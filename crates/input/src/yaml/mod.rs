//! YAML without implicit conversions.
mod characters;
mod nesting;
mod rounded;

use nesting::{Nesting, Place};
use rounded::Rounded;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::{
    Options,
    granit_parser::{Event, Parser, ScalarStyle},
};

/// Parses YAML. Only `true` and `false` are booleans, and an unquoted value must read back as it was written.
///
/// # Errors
/// A message with the line and column.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let text = text.trim_end().strip_suffix("---").filter(|rest| rest.ends_with('\n')).unwrap_or(text);
    check_characters(text)?;

    // Parse first: that enforces the limits on depth, size and aliases.
    let value = deserialize(text)?;
    check_scalars(text)?;
    Ok(value)
}

/// Parses a document whose values are neither stored nor sent, such as another service's OpenAPI document.
///
/// # Errors
/// A message with the line and column.
pub fn lenient(text: &str) -> Result<Value, String> {
    deserialize(text).map(|Rounded(value)| value)
}

/// Rejects a character that only looks like syntax, such as a no-break space in an indentation.
///
/// # Errors
/// A message with the character, its line and its column.
pub fn check_characters(text: &str) -> Result<(), String> {
    characters::find(text).map_or(Ok(()), |found| Err(found.to_string()))
}

/// [`from_str`], converted to JSON text.
///
/// # Errors
/// A message with the line and column.
pub fn to_json(text: &str) -> Result<String, String> {
    from_str::<Value>(text).map(|value| value.to_string())
}

fn deserialize<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let mut options = Options::default();
    options.strict_booleans = true;
    serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))
}

fn check_scalars(text: &str) -> Result<(), String> {
    let mut nesting = Nesting::default();
    let mut field = String::new();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| error.to_string())?;
        let located =
            |message: &str| format!("line {}, column {}: {message}", span.start.line(), span.start.col() + 1);
        if let Event::Scalar { tag: Some(tag), .. }
        | Event::MappingStart { tag: Some(tag), .. }
        | Event::SequenceStart { tag: Some(tag), .. } = &event
            && !matches!(tag.core_suffix(), Some("str" | "int" | "float" | "bool" | "null" | "map" | "seq"))
        {
            return Err(located("tags are not supported; quote a value that starts with `!`"));
        }
        let is_key = nesting.advance(&event) == Some(Place::Key);
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other events do not affect values")]
        match event {
            Event::Scalar { value: key, .. } if is_key => field = key.into_owned(),
            Event::Scalar { value: written, style: ScalarStyle::Plain { .. }, tag: None, .. } => {
                check_value(&field, if span.is_empty() { "" } else { &written })
                    .map_err(|message| located(&message))?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Fields of ringfence's own documents that can only be booleans.
pub const BOOLEAN_FIELDS: [&str; 4] = ["deny", "one_at_a_time", "reversible", "against_live"];

fn check_value(field: &str, written: &str) -> Result<(), String> {
    if written.is_empty() {
        return Err(format!(
            "`{field}` has no value; write one, or `null`, and quote text that contains `#` or `,`"
        ));
    }
    let is_plain = |read: &String| {
        BOOLEAN_FIELDS.contains(&field) || (field.ends_with("_ms") && *read == written.replace('_', ""))
    };
    converted(written).filter(|read| !is_plain(read)).map_or(Ok(()), |read| {
        Err(format!(
            "`{written}` would be read as {read}; quote it (\"{written}\") for a string, or write {}",
            read.trim_end_matches(".0")
        ))
    })
}

/// Returns what an unquoted scalar is read as, if that differs from its text.
fn converted(written: &str) -> Option<String> {
    let is_keyword =
        ["true", "false", "null"].iter().any(|word| written.eq_ignore_ascii_case(word) && written != *word);
    let is_numeric = written.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first));
    if !is_keyword
        && (!is_numeric || written.parse::<i64>().is_ok_and(|number| number.to_string() == written))
    {
        return None;
    }
    match lenient(written).ok()? {
        Value::String(read) => (read != written).then_some(read),
        Value::Null if is_keyword => Some("null".to_owned()),
        read @ (Value::Bool(_) | Value::Number(_)) => Some(read.to_string()).filter(|read| read != written),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Returns the line on which an item of a top-level list begins. It also reads JSON.
#[must_use]
pub fn line_of_item(text: &str, list: &str, index: usize) -> Option<usize> {
    let (mut depth, mut is_inside, mut items) = (0, false, 0);
    for event in Parser::new_from_str(text) {
        let (event, span) = event.ok()?;
        let opens = matches!(event, Event::MappingStart { .. } | Event::SequenceStart { .. });
        if is_inside && depth == 2 && (opens || matches!(event, Event::Scalar { .. } | Event::Alias { .. })) {
            if items == index {
                return Some(span.start.line());
            }
            items += 1;
        }
        if let (Event::Scalar { value: name, .. }, 1) = (&event, depth) {
            is_inside = name == list;
        }
        depth += i32::from(opens)
            - i32::from(matches!(event, Event::MappingEnd { .. } | Event::SequenceEnd { .. }));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_values_keep_their_meaning() {
        assert_eq!(
            to_json("[NO, on, true, ~, 1.5, -3, '0089', 1.2.3, 2026-03-01, {007: a}, {ttl_ms: 60_000}]")
                .unwrap(),
            r#"["NO","on",true,null,1.5,-3,"0089","1.2.3","2026-03-01",{"007":"a"},{"ttl_ms":60000}]"#
        );
    }

    #[test]
    fn blank_values_and_tags_are_rejected() {
        for text in
            ["approval:\nb: 1", "a: #fff", "{a: 1,000}", "{a:1}", "a:", "a: !Ref x", "a: !!binary aGk="]
        {
            assert!(to_json(text).is_err(), "{text}");
        }
        assert_eq!(to_json("a: !!str 007\n---\n").unwrap(), r#"{"a":"007"}"#);
    }

    #[test]
    fn a_lenient_document_reads_like_json() {
        let text = r#"{"a": [18446744073709552000, -9223372036854776000, 18446744073709551615, -1, 0.5, "1", true, null, {}]}"#;
        assert_eq!(lenient(text).unwrap(), serde_json::from_str::<Value>(text).unwrap());
        assert_eq!(lenient("200:").unwrap(), serde_json::json!({"200": null}));
    }

    #[test]
    fn no_value_changes_silently() {
        for text in [
            "0089",
            "1.10",
            "1e3",
            "0x1F",
            "+49301234",
            "1_000",
            "NULL",
            "True",
            "123456789012345678901234567890",
        ] {
            match to_json(&format!("a:\n  - {text}")) {
                Ok(json) => assert_eq!(json, format!(r#"{{"a":["{text}"]}}"#)),
                Err(error) => assert!(error.replace(',', "").contains("line 2 column 5"), "{error}"),
            }
        }
    }
}
