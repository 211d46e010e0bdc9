//! Tagged optional fields in postcard records.
//!
//! postcard stores neither field names nor field counts, so a released record cannot simply gain a field. It does
//! write an `Option` like an enum with the variants 0 (`None`) and 1 (`Some`). One optional field of each record, its
//! *anchor*, therefore has a variant 2, which holds the anchor's value followed by the tagged fields that are set:
//!
//! ```text
//! 2 · the anchor, as an Option · count · (tag · length · value)*
//! ```
//!
//! A record without tagged fields keeps its released bytes, and a release that lacks variant 2 rejects the others.
use alloc::vec::Vec;
use serde::{
    Deserialize, Serialize, Serializer,
    de::{self, DeserializeOwned, SeqAccess},
};

/// A record whose binary layout is declared with [`record_layout!`](crate::record_layout).
pub trait Record {
    /// Returns the lowest feature level at which all members can decode this value.
    fn level(&self) -> u32;
}

/// Encoded fields with their tags, in ascending order of tag.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaggedFields(Vec<(u32, Vec<u8>)>);

/// Whether a field differs from its default value, and so has to be stored.
pub fn is_set<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

impl TaggedFields {
    /// Adds a field, unless it has its default value.
    pub fn put<T: Serialize + Default + PartialEq>(&mut self, tag: u32, value: &T) {
        if is_set(value) {
            let bytes = postcard::to_vec(value).expect("encoding to memory cannot fail");
            self.put_encoded(tag, bytes);
        }
    }

    /// Adds a field that is set and already encoded.
    pub fn put_encoded(&mut self, tag: u32, bytes: Vec<u8>) {
        self.0.insert(self.0.partition_point(|(other, _)| *other < tag), (tag, bytes));
    }

    /// Returns the lowest tag, or `None` if there are no fields.
    #[must_use]
    pub fn first_tag(&self) -> Option<u32> {
        self.0.first().map(|(tag, _)| *tag)
    }

    /// Removes and decodes a field. An absent field has its default value.
    ///
    /// # Errors
    /// If the value is malformed.
    pub fn take<T: DeserializeOwned + Default, E: de::Error>(&mut self, tag: u32) -> Result<T, E> {
        let Some(index) = self.0.iter().position(|(found, _)| *found == tag) else { return Ok(T::default()) };
        match postcard::take_from_bytes(&self.0.remove(index).1) {
            Ok((value, [])) => Ok(value),
            Ok(_) | Err(_) => Err(E::custom(format_args!("the field with tag {tag} is malformed"))),
        }
    }

    /// Checks that every field was taken. Ignoring one would make this node's state differ from its peers'.
    ///
    /// # Errors
    /// If a tag is unknown or repeated.
    pub fn finish<E: de::Error>(&self) -> Result<(), E> {
        self.first_tag().map_or(Ok(()), |tag| {
            Err(E::custom(format_args!(
                "the field with tag {tag} is unknown to this build; upgrade ringfence"
            )))
        })
    }
}

/// The stored form of a record's anchor field.
#[derive(Debug, Serialize, Deserialize)]
pub enum Anchor<T> {
    /// The same bytes as `None`.
    None,
    /// The same bytes as `Some`.
    Some(T),
    /// The field's value and the record's tagged fields.
    Tagged(Option<T>, TaggedFields),
}

impl<T> Anchor<T> {
    /// Chooses the released form if no tagged field is set.
    pub fn new(value: Option<T>, fields: TaggedFields) -> Self {
        if fields.0.is_empty() { value.map_or(Self::None, Self::Some) } else { Self::Tagged(value, fields) }
    }

    /// Reverses [`Self::new`].
    pub fn into_parts(self) -> (Option<T>, TaggedFields) {
        match self {
            Self::None => (None, TaggedFields::default()),
            Self::Some(value) => (Some(value), TaggedFields::default()),
            Self::Tagged(value, fields) => (value, fields),
        }
    }
}

/// Reads the next field of a record.
///
/// # Errors
/// If the field is missing or malformed.
#[inline]
pub fn next_field<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(fields: &mut A) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| de::Error::custom("the record is truncated"))
}

/// Starts a record. postcard does not store the length of a tuple.
///
/// # Errors
/// Those of the serializer.
#[inline]
pub fn begin<S: Serializer>(serializer: S) -> Result<S::SerializeTuple, S::Error> {
    serializer.serialize_tuple(usize::MAX)
}

/// Declares the binary layout of a struct, and implements `Serialize`, `Deserialize` and [`Record`] for it.
///
/// Each field of the struct must appear once, or the declaration does not compile:
///
/// - `released` lists the frozen fields in order, with the anchor in square brackets.
/// - `tagged` lists the fields added since, as `TAG => FIELD since LEVEL`. Never reuse a tag.
/// - `omitted` lists fields that an earlier release stored elsewhere. They decode to their default value.
///
/// `FIELD as FUNCTION` stores the function's result instead of the field, and `after_read` reverses that.
///
/// With `with_json`, text formats use the derived implementation. The struct then needs `#[serde(remote = "Self")]`.
#[doc(hidden)]
#[macro_export]
macro_rules! record_layout {
    (@stored $record:ident, $field:ident) => { &$record.$field };
    (@stored $record:ident, $field:ident, $function:path) => { &$function($record) };
    (@text with_json, $coder:ident, $derived:expr) => { if $coder.is_human_readable() { return $derived; } };
    (@text binary, $coder:ident, $derived:expr) => {};
    (
        $formats:ident $name:ident {
            released { $($before:ident $(as $before_as:path)?,)* [$anchor:ident] $(, $after:ident)* $(,)? }
            tagged { $($tag:literal => $tagged:ident since $level:literal $(as $tagged_as:path)?),* $(,)? }
            $(omitted { $($omitted:ident),* })?
            $(after_read { $after_read:path })?
        }
    ) => {
        const _: () = {
            use ::serde::{de, ser::SerializeTuple};
            use $crate::format::record::{self, Anchor, TaggedFields};

            impl record::Record for $name {
                #[inline]
                fn level(&self) -> u32 {
                    0_u32 $(.max(
                        $level * u32::from(record::is_set($crate::record_layout!(@stored self, $tagged $(, $tagged_as)?)))
                    ))*
                }
            }

            impl ::serde::Serialize for $name {
                fn serialize<S: ::serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    $crate::record_layout!(@text $formats, serializer, Self::serialize(self, serializer));
                    let tagged = &mut TaggedFields::default();
                    $(tagged.put($tag, $crate::record_layout!(@stored self, $tagged $(, $tagged_as)?));)*
                    let mut fields = record::begin(serializer)?;
                    $(fields.serialize_element($crate::record_layout!(@stored self, $before $(, $before_as)?))?;)*
                    fields.serialize_element(&Anchor::new(self.$anchor.as_ref(), ::core::mem::take(tagged)))?;
                    $(fields.serialize_element(&self.$after)?;)*
                    fields.end()
                }
            }

            struct Fields;

            impl<'de> de::Visitor<'de> for Fields {
                type Value = $name;

                fn expecting(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                    f.write_str(stringify!($name))
                }

                fn visit_seq<A: de::SeqAccess<'de>>(self, mut fields: A) -> Result<$name, A::Error> {
                    $(let $before = record::next_field(&mut fields)?;)*
                    let ($anchor, tagged) = Anchor::into_parts(record::next_field(&mut fields)?);
                    $(let $after = record::next_field(&mut fields)?;)*
                    let tagged = &mut { tagged };
                    $(let $tagged = tagged.take::<_, A::Error>($tag)?;)*
                    tagged.finish::<A::Error>()?;
                    Ok($name { $($before,)* $anchor, $($after,)* $($tagged,)* $($($omitted: Default::default(),)*)? })
                }
            }

            impl<'de> de::Deserialize<'de> for $name {
                fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    $crate::record_layout!(@text $formats, deserializer, Self::deserialize(deserializer)$(.map($after_read))?);
                    deserializer.deserialize_tuple(usize::MAX, Fields)$(.map($after_read))?
                }
            }
        };
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record as a release without tagged fields defined it.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released(u8, Option<u16>, bool);

    #[derive(Debug, Default, PartialEq)]
    struct Earlier {
        first: u8,
        anchor: Option<u16>,
        last: bool,
        count: u64,
    }

    #[derive(Debug, Default, PartialEq)]
    struct Later {
        first: u8,
        anchor: Option<u16>,
        last: bool,
        count: u64,
        note: Option<char>,
    }

    record_layout!(binary Earlier { released { first, [anchor], last } tagged { 1 => count since 9 } });
    record_layout!(binary Later {
        released { first, [anchor], last }
        tagged { 1 => count since 9, 2 => note since 10 }
    });

    fn encode(value: &impl Serialize) -> Vec<u8> {
        postcard::to_vec(value).unwrap()
    }

    #[test]
    fn a_record_without_tagged_fields_keeps_its_released_bytes() {
        for anchor in [None, Some(300)] {
            let (record, bytes) = (
                Later { first: 7, anchor, last: true, ..Later::default() },
                encode(&Released(7, anchor, true)),
            );
            assert_eq!((encode(&record), record.level()), (bytes.clone(), 0));
            assert_eq!(postcard::from_bytes(&bytes), Ok(record));
        }
    }

    #[test]
    fn tagged_fields_follow_the_anchor_and_raise_the_level() {
        let record = Later { first: 7, anchor: Some(3), last: true, count: 5, note: Some('x') };
        let bytes = [7, 2, 1, 3, 2, 1, 1, 5, 2, 3, 1, 1, b'x', 1];
        assert_eq!((encode(&record), record.level()), (bytes.to_vec(), 10));
        assert_eq!(postcard::from_bytes(&bytes), Ok(record));
    }

    #[test]
    fn a_new_field_does_not_change_the_bytes_of_earlier_ones() {
        let record = Later { count: 5, ..Later::default() };
        assert_eq!(
            (encode(&record), record.level()),
            (encode(&Earlier { count: 5, ..Earlier::default() }), 9)
        );
    }

    #[test]
    fn a_build_that_lacks_a_field_rejects_the_record() {
        let bytes = encode(&Later { note: Some('x'), ..Later::default() });
        assert!(postcard::from_bytes::<Released>(&bytes).is_err());
        assert!(postcard::from_bytes::<Earlier>(&bytes).is_err());
    }

    #[test]
    fn repeated_and_malformed_fields_are_rejected() {
        let decode = |fields: &[u8]| postcard::from_bytes::<Later>(&[&[0, 2, 0], fields, &[0]].concat());
        assert!(decode(&[1, 1, 1, 5]).is_ok());
        assert!(decode(&[2, 1, 1, 5, 1, 1, 6]).is_err());
        assert!(decode(&[1, 1, 2, 5, 5]).is_err());
        assert!(decode(&[1, 1, 0]).is_err());
    }
}
