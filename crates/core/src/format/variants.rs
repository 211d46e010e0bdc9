//! Enums with explicit variant numbers, so that several stored variants can decode to one.
use core::{fmt, marker::PhantomData};
use serde::de::{Deserializer, EnumAccess, VariantAccess, Visitor};

/// A value that is decoded from a variant number and that variant's fields.
pub(super) trait Variants: Sized {
    fn read<'de, A: VariantAccess<'de>>(number: u32, fields: A) -> Result<Self, A::Error>;
}

struct EnumVisitor<T>(PhantomData<T>);

impl<'de, T: Variants> Visitor<'de> for EnumVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<T, A::Error> {
        let (number, fields) = data.variant()?;
        T::read(number, fields)
    }
}

pub(super) fn deserialize<'de, T: Variants, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_enum("", &[], EnumVisitor(PhantomData))
}

/// Writes a variant number and its fields, given as a tuple.
pub(super) fn write<S: serde::Serializer>(
    serializer: S,
    number: u32,
    fields: &impl serde::Serialize,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_newtype_variant("", number, "", fields)
}

/// Implements `Serialize` and `Deserialize` for an enum. Each variant lists its number and its fields in stored order.
/// Under `write` and `read`, functions convert the variants that have more than one stored form.
macro_rules! variant_layout {
    (
        $name:ident {
            $($number:literal => $variant:ident $(($($tuple:ident),*))? $({ $($named:ident),* })?,)*
        }
        $(
            write { $($other:ident $(($($other_tuple:ident),*))? $({ $($other_named:ident),* })? => $write:path,)* }
            read { $($($numbers:literal)|+ => $read:path,)* }
        )?
    ) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self {
                    $(Self::$variant $(($($tuple),*))? $({ $($named),* })? => {
                        variants::write(serializer, $number, &($($($tuple,)*)? $($($named,)*)?))
                    })*
                    $($(Self::$other $(($($other_tuple),*))? $({ $($other_named),* })? => {
                        $write(serializer, $($($other_tuple),*)? $($($other_named),*)?)
                    })*)?
                }
            }
        }

        impl variants::Variants for $name {
            fn read<'de, A: serde::de::VariantAccess<'de>>(number: u32, fields: A) -> Result<Self, A::Error> {
                match number {
                    $($number => {
                        let ($($($tuple,)*)? $($($named,)*)?) = fields.newtype_variant()?;
                        Ok(Self::$variant $(($($tuple),*))? $({ $($named),* })?)
                    })*
                    $($($($numbers)|+ => $read(number, fields),)*)?
                    _ => Err(serde::de::Error::custom("the request is unknown to this build; upgrade ringfence")),
                }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                variants::deserialize(deserializer)
            }
        }
    };
}

pub(super) use variant_layout;
