//! A minimal JSON tree whose parser rejects duplicate keys.
use super::rejection::Rejection;
use alloc::{collections::BTreeSet, format, string::String, vec::Vec};
use core::fmt;
use serde::{
    Deserialize, Deserializer,
    de::{
        self, DeserializeSeed, IntoDeserializer, MapAccess, SeqAccess, Unexpected, Visitor,
        value::StrDeserializer,
    },
    forward_to_deserialize_any,
};

/// A JSON value.
#[derive(Debug)]
pub(super) enum Node {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(String),
    Array(Vec<Self>),
    Object(Vec<(String, Self)>),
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
) -> Result<Node, ParseError> {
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
fn depth(node: &Node) -> usize {
    match node {
        Node::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Node::Object(members) => 1 + members.iter().map(|(_, value)| depth(value)).max().unwrap_or(0),
        Node::Null | Node::Bool(_) | Node::Unsigned(_) | Node::Signed(_) | Node::Float(_) | Node::Text(_) => {
            0
        }
    }
}

/// Returns the path of the first duplicate key.
fn duplicate(node: &Node) -> Option<String> {
    match node {
        Node::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(at, item)| duplicate(item).map(|rest| join(format!("[{at}]"), &rest))),
        Node::Object(members) => {
            let mut seen = BTreeSet::new();
            members.iter().find_map(|(name, value)| {
                if seen.insert(name.as_str()) {
                    duplicate(value).map(|rest| join(name.clone(), &rest))
                } else {
                    Some(name.clone())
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

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Signed(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Text(value.into()))
    }

    fn visit_string<E>(self, value: String) -> Result<Node, E> {
        Ok(Node::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Node::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = access.next_entry::<String, Node>()? {
            if member.0.starts_with(RESERVED_PREFIX) {
                return Err(de::Error::custom(format!(
                    "member names that start with `{RESERVED_PREFIX}` are reserved"
                )));
            }
            members.push(member);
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

impl Node {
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

impl<'de> Deserializer<'de> for Node {
    type Error = Rejection;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Rejection> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Unsigned(value) => visitor.visit_u64(value),
            Self::Signed(value) => visitor.visit_i64(value),
            Self::Float(value) => visitor.visit_f64(value),
            Self::Text(value) => visitor.visit_string(value),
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
        let has_data = |(name, value): &(String, Self)| {
            variants.contains(&name.as_str()) && !matches!(value, Self::Null)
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

struct Items {
    items: alloc::vec::IntoIter<Node>,
    at: usize,
}

impl<'de> SeqAccess<'de> for Items {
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

struct Members {
    members: alloc::vec::IntoIter<(String, Node)>,
    value: Option<(String, Node)>,
}

impl<'de> MapAccess<'de> for Members {
    type Error = Rejection;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Rejection> {
        let Some((name, value)) = self.members.next() else {
            return Ok(None);
        };
        let (name, _) = self.value.insert((name, value));
        seed.deserialize(StrDeserializer::<Rejection>::new(name))
            .map(Some)
            .map_err(|rejection| rejection.at_key(name.clone()))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Rejection> {
        let (name, value) =
            self.value.take().ok_or_else(|| de::Error::custom("a map value was requested before its key"))?;
        seed.deserialize(value).map_err(|rejection| rejection.within(name))
    }
}
