//! A minimal JSON tree whose parser rejects duplicate keys.
use super::rejection::Rejection;
use alloc::{
    borrow::Cow,
    collections::BTreeSet,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::fmt;
use serde::{
    Deserialize, Deserializer,
    de::{
        self, DeserializeSeed, IntoDeserializer, MapAccess, SeqAccess, Unexpected, Visitor,
        value::StrDeserializer,
    },
    forward_to_deserialize_any,
};

/// A JSON value, which borrows the strings that have no escapes.
#[derive(Debug)]
pub(super) enum Node<'de> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(Cow<'de, str>),
    Array(Vec<Self>),
    Object(Vec<(Cow<'de, str>, Self)>),
}

/// Error parsing JSON into a tree.
pub(super) enum ParseError {
    /// Invalid JSON syntax.
    Syntax(serde_json::Error),
    /// Duplicate key at this path.
    Duplicate(String),
    /// Nesting exceeds [`MAX_DEPTH`].
    TooDeep,
}

/// Maximum nesting depth of a JSON body (RFC 8259 §9).
///
/// Response parsers stop at 128 levels, and responses embed request data at a greater depth. Without this
/// limit, one item could make a whole list unreadable.
pub(super) const MAX_DEPTH: usize = 64;

/// `serde_json::Value` reads an object with such a member as something else, and ignores its other members.
const RESERVED_PREFIX: &str = "$serde_json::private::";

/// Reads one value.
pub(super) fn read<'de, R: serde_json::de::Read<'de>>(
    reader: &mut serde_json::Deserializer<R>,
) -> Result<Node<'de>, ParseError> {
    let node = Node::deserialize(reader).map_err(|error| {
        // serde_json has its own depth limit, and reports it only in the message.
        if format!("{error}").starts_with("recursion limit") {
            ParseError::TooDeep
        } else {
            ParseError::Syntax(error)
        }
    })?;
    if depth(&node) > MAX_DEPTH {
        return Err(ParseError::TooDeep);
    }
    match duplicate(&node) {
        Some(path) => Err(ParseError::Duplicate(path)),
        None => Ok(node),
    }
}

/// Returns the nesting depth of a value.
fn depth(node: &Node<'_>) -> usize {
    match node {
        Node::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Node::Object(members) => 1 + members.iter().map(|(_, value)| depth(value)).max().unwrap_or(0),
        Node::Null | Node::Bool(_) | Node::Unsigned(_) | Node::Signed(_) | Node::Float(_) | Node::Text(_) => {
            0
        }
    }
}

/// Returns the path of the first duplicate key.
fn duplicate(node: &Node<'_>) -> Option<String> {
    match node {
        Node::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(at, item)| duplicate(item).map(|rest| join(format!("[{at}]"), &rest))),
        Node::Object(members) => {
            let mut seen = BTreeSet::<&str>::new();
            members.iter().find_map(|(name, value)| {
                if seen.insert(name.as_ref()) {
                    duplicate(value).map(|rest| join(name.to_string(), &rest))
                } else {
                    Some(name.to_string())
                }
            })
        }
        Node::Null | Node::Bool(_) | Node::Unsigned(_) | Node::Signed(_) | Node::Float(_) | Node::Text(_) => {
            None
        }
    }
}

/// Prepends a segment to a path.
pub(super) fn join(mut first: String, rest: &str) -> String {
    if !rest.is_empty() && !rest.starts_with('[') {
        first.push('.');
    }
    first.push_str(rest);
    first
}

impl<'de> Deserialize<'de> for Node<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Node<'de>, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node<'de>, E> {
        Ok(Node::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node<'de>, E> {
        Ok(Node::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node<'de>, E> {
        Ok(Node::Signed(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node<'de>, E> {
        Ok(Node::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node<'de>, E> {
        Ok(Node::Text(Cow::Owned(value.into())))
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<Node<'de>, E> {
        Ok(Node::Text(Cow::Borrowed(value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node<'de>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Node::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node<'de>, A::Error> {
        let mut members = Vec::new();
        while let Some((name, value)) = access.next_entry::<Node<'de>, Node<'de>>()? {
            let Node::Text(name) = name else {
                return Err(de::Error::invalid_type(name.unexpected(), &"a member name"));
            };
            if name.starts_with(RESERVED_PREFIX) {
                return Err(de::Error::custom(format!(
                    "member names that start with `{RESERVED_PREFIX}` are reserved"
                )));
            }
            members.push((name, value));
        }
        Ok(Node::Object(members))
    }
}

macro_rules! deserialize_integers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
            self.into_integer()?.deserialize_any(visitor)
        }
    )*};
}

impl Node<'_> {
    /// JSON Schema treats `30000.0` and `3e4` as integers.
    fn into_integer(self) -> Result<Self, Rejection> {
        const MAX_EXACT: f64 = 9_007_199_254_740_991.0;
        match self {
            Self::Unsigned(_) | Self::Signed(_) => Ok(self),
            Self::Float(value) if value % 1.0 != 0.0 => {
                Err(de::Error::custom("expected a whole number, found a fraction"))
            }
            Self::Float(value) if value.abs() > MAX_EXACT => {
                Err(de::Error::custom("the number is too large"))
            }
            Self::Float(value) if value < 0.0 => Ok(Self::Signed(value as i64)),
            Self::Float(value) => Ok(Self::Unsigned(value as u64)),
            Self::Null | Self::Bool(_) | Self::Text(_) | Self::Array(_) | Self::Object(_) => {
                Err(de::Error::invalid_type(self.unexpected(), &"a whole number"))
            }
        }
    }

    fn unexpected(&self) -> Unexpected<'_> {
        match self {
            Self::Null => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(*value),
            Self::Unsigned(value) => Unexpected::Unsigned(*value),
            Self::Signed(value) => Unexpected::Signed(*value),
            Self::Float(value) => Unexpected::Float(*value),
            Self::Text(value) => Unexpected::Str(value),
            Self::Array(_) => Unexpected::Seq,
            Self::Object(_) => Unexpected::Map,
        }
    }
}

impl<'de> Deserializer<'de> for Node<'de> {
    type Error = Rejection;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Unsigned(value) => visitor.visit_u64(value),
            Self::Signed(value) => visitor.visit_i64(value),
            Self::Float(value) => visitor.visit_f64(value),
            Self::Text(Cow::Borrowed(value)) => visitor.visit_borrowed_str(value),
            Self::Text(Cow::Owned(value)) => visitor.visit_string(value),
            Self::Array(items) => visitor.visit_seq(Items { items: items.into_iter(), at: 0 }),
            Self::Object(members) => visitor.visit_map(Members { members: members.into_iter(), value: None }),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        if matches!(self, Self::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        if matches!(self, Self::Object(_)) {
            self.deserialize_any(visitor)
        } else {
            Err(de::Error::invalid_type(self.unexpected(), &"an object"))
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Rejection> {
        // Only a variant with data is an object, so `{"exclusive": null}` is not a second spelling of a mode.
        let has_data = |(name, value): &(Cow<'de, str>, Self)| {
            variants.contains(&name.as_ref()) && !matches!(value, Self::Null)
        };
        match self {
            Self::Text(text) => visitor.visit_enum(text.into_deserializer()),
            Self::Object(members) if members.len() == 1 && has_data(&members[0]) => {
                visitor.visit_enum(de::value::MapAccessDeserializer::new(Members {
                    members: members.into_iter(),
                    value: None,
                }))
            }
            Self::Null
            | Self::Bool(_)
            | Self::Unsigned(_)
            | Self::Signed(_)
            | Self::Float(_)
            | Self::Array(_)
            | Self::Object(_) => Err(de::Error::invalid_type(self.unexpected(), &"a string")),
        }
    }

    deserialize_integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    forward_to_deserialize_any! {
        bool i128 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map identifier ignored_any
    }
}

struct Items<'de> {
    items: alloc::vec::IntoIter<Node<'de>>,
    at: usize,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Rejection;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Rejection> {
        let Some(item) = self.items.next() else {
            return Ok(None);
        };
        let at = self.at;
        self.at += 1;
        seed.deserialize(item).map(Some).map_err(|rejection| rejection.within(format!("[{at}]")))
    }
}

struct Members<'de> {
    members: alloc::vec::IntoIter<(Cow<'de, str>, Node<'de>)>,
    value: Option<(Cow<'de, str>, Node<'de>)>,
}

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = Rejection;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Rejection> {
        let Some((name, value)) = self.members.next() else {
            return Ok(None);
        };
        let (name, _) = self.value.insert((name, value));
        seed.deserialize(StrDeserializer::<Rejection>::new(name))
            .map(Some)
            .map_err(|rejection| rejection.at_key(name.to_string()))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Rejection> {
        let (name, value) =
            self.value.take().ok_or_else(|| de::Error::custom("a map value was requested before its key"))?;
        seed.deserialize(value).map_err(|rejection| rejection.within(name.into_owned()))
    }
}
