//! Query parameters. A handler can read them, so they must not escape the fingerprint.
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The values of each query parameter, in the order sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(BTreeMap<String, Vec<String>>);

impl Query {
    pub(super) fn parse(query: &str, exempt: &[&str]) -> Self {
        let mut parameters = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if !exempt.contains(&&*name) {
                parameters.entry(name.into_owned()).or_default().push(value.into_owned());
            }
        }
        Self(parameters)
    }

    /// Returns the parameters that `command` does not determine.
    ///
    /// The command determines a parameter if it has a member of that name, and every such member has the same
    /// value. A handler that copies its query into the command thus keeps its fingerprint.
    pub(crate) fn missing_from(&self, command: &Value) -> Map<String, Value> {
        let is_missing = |(name, values): &(&String, &Vec<String>)| {
            let mut members = Vec::new();
            collect_members(command, name, &mut members);
            members.is_empty() || !members.iter().all(|member| has_values(member, values))
        };
        self.0.iter().filter(is_missing).map(|(name, values)| (name.clone(), values.clone().into())).collect()
    }
}

fn collect_members<'v>(value: &'v Value, name: &str, found: &mut Vec<&'v Value>) {
    if let Value::Object(members) = value {
        found.extend(members.get(name));
        members.values().for_each(|member| collect_members(member, name, found));
    }
}

fn has_values(member: &Value, values: &[String]) -> bool {
    let items = member.as_array().map_or(std::slice::from_ref(member), Vec::as_slice);
    let is_equal = |(item, text): (&Value, &String)| match item {
        Value::String(item) => item == text,
        Value::Bool(item) => text.parse() == Ok(*item),
        Value::Number(item) if item.is_f64() => text.parse().ok() == item.as_f64(),
        Value::Number(item) => text.parse().ok() == item.as_i64(),
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    };
    items.len() == values.len() && items.iter().zip(values).all(is_equal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_parameter_is_missing_unless_the_command_determines_it() {
        for (query, command, missing) in [
            ("", json!({"amount": 5}), json!({})),
            ("amount=5&force=true", json!({"amount": 5, "options": {"force": true}}), json!({})),
            ("rate=2&tag=a&tag=b+c", json!({"rate": 2.0, "tag": ["a", "b c"]}), json!({})),
            ("trace=1", json!(null), json!({})),
            ("amount=500", json!({"amount": 5}), json!({"amount": ["500"]})),
            ("amount=500", json!({"amount": 5, "limit": {"amount": 500}}), json!({"amount": ["500"]})),
            ("amount=5&amount=500", json!({"amount": 5}), json!({"amount": ["5", "500"]})),
            ("sum=5&note", json!({"amount": 5, "note": null}), json!({"sum": ["5"], "note": [""]})),
        ] {
            assert_eq!(
                Value::from(Query::parse(query, &["trace"]).missing_from(&command)),
                missing,
                "{query}"
            );
        }
    }
}
