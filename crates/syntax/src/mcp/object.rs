//! A JSON object that can be edited without touching its other members.
use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, Visitor},
};
use serde_json::{Value, value::RawValue};
use std::{collections::BTreeSet, fmt};

/// Names and JSON texts, in the order written. A name occurs once, so that no two readers can disagree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Object(Vec<(String, String)>);

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
        let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some((name, value)) = map.next_entry::<String, Box<RawValue>>()? {
            if !seen.insert(name.clone()) {
                return Err(Error::custom(format_args!("the member {name:?} occurs twice")));
            }
            members.push((name, Box::<str>::from(value).into_string()));
        }
        Ok(Object(members))
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members)
    }
}

impl Object {
    pub fn parse(text: impl AsRef<[u8]>) -> Option<Self> {
        serde_json::from_slice(text.as_ref()).ok()
    }

    /// Returns the JSON text of a member.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(own, _)| own == name).map(|(_, text)| text.as_str())
    }

    /// Returns a member, or null.
    pub fn value(&self, name: &str) -> Value {
        self.get(name).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Returns a member that is an object, or an empty one.
    pub fn object(&self, name: &str) -> Self {
        self.get(name).and_then(Self::parse).unwrap_or_default()
    }

    /// Returns the objects in a member that is an array.
    pub fn objects(&self, name: &str) -> Option<Vec<Self>> {
        let items: Vec<&RawValue> = serde_json::from_str(self.get(name)?).ok()?;
        Some(items.into_iter().filter_map(|item| Self::parse(item.get())).collect())
    }

    /// Sets a member. `json` must display as JSON.
    #[must_use]
    pub fn with(mut self, name: &str, json: impl fmt::Display) -> Self {
        match self.0.iter_mut().find(|(own, _)| own == name) {
            Some((_, text)) => *text = json.to_string(),
            None => self.0.push((name.to_owned(), json.to_string())),
        }
        self
    }

    #[must_use]
    pub fn with_objects(self, name: &str, items: &[Self]) -> Self {
        let items: Vec<_> = items.iter().map(Self::to_string).collect();
        self.with(name, format_args!("[{}]", items.join(",")))
    }

    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.0.retain(|(own, _)| own != name);
        self
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (index, (name, text)) in self.0.iter().enumerate() {
            write!(f, "{}{}:{text}", if index == 0 { "" } else { "," }, Value::from(name.as_str()))?;
        }
        f.write_str("}")
    }
}
