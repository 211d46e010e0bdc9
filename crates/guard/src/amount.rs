//! Exact decimals for quantities, such as money, that floating point would round.
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, str::FromStr};

/// The largest integer that all JSON parsers represent exactly (RFC 8259 §6).
const MAX_EXACT: u64 = (1 << 53) - 1;

/// An exact decimal in canonical form, for use in commands.
///
/// `"10.10"`, `"10.1"` and `"010.1"` produce the same fingerprint, as do `10`, `"10"` and `"10.0"`. Whole
/// numbers within ±(2^53−1) serialize as JSON integers, and all other values as strings.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Amount(String);

/// The input is not an exact decimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an amount must be an integer within ±(2^53−1) or a decimal string such as \"12.50\"")]
pub struct AmountError;

impl Amount {
    /// Returns the canonical string, without redundant zeros.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Converts to minor units with `digits` decimal places, such as 2 for cents.
    ///
    /// Returns `None` if the amount has more decimal places or overflows an `i64`.
    #[must_use]
    pub fn minor_units(&self, digits: usize) -> Option<i64> {
        let (whole, fraction) = self.0.split_once('.').unwrap_or((&self.0, ""));
        let missing = digits.checked_sub(fraction.len())?;
        format!("{whole}{fraction}{}", "0".repeat(missing)).parse().ok()
    }

    fn as_integer(&self) -> Option<i64> {
        self.0.parse::<i64>().ok().filter(|integer| integer.unsigned_abs() <= MAX_EXACT)
    }
}

impl FromStr for Amount {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number(whole) || !is_number(fraction) {
            return Err(AmountError);
        }
        let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
        let whole = if whole.is_empty() { "0" } else { whole };
        let sign = if (whole, fraction) == ("0", "") { "" } else { sign };
        let point = if fraction.is_empty() { "" } else { "." };
        Ok(Self(format!("{sign}{whole}{point}{fraction}")))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Serialize for Amount {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.as_integer() {
            Some(integer) => serializer.serialize_i64(integer),
            None => serializer.serialize_str(&self.0),
        }
    }
}

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl de::Visitor<'_> for Visitor {
            type Value = Amount;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&AmountError, f)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Amount, E> {
                let is_exact = number.unsigned_abs() <= MAX_EXACT;
                if is_exact { Ok(Amount(number.to_string())) } else { Err(E::custom(AmountError)) }
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Amount, E> {
                i64::try_from(number)
                    .map_err(|_| E::custom(AmountError))
                    .and_then(|number| self.visit_i64(number))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Amount, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use serde_json::{Value, json};

    fn fingerprint(amount: &Value) -> Option<String> {
        let amount: Amount = serde_json::from_value(amount.clone()).ok()?;
        let command = Command::new("payments/acme", "pay", &json!({"amount": amount})).unwrap();
        Some(command.fingerprint(&"default".parse().unwrap()).to_string())
    }

    #[test]
    fn equal_amounts_have_the_same_fingerprint() {
        for same in [
            &[json!("10.10"), json!("10.1"), json!("010.1000")][..],
            &[json!(10), json!("10"), json!("10.0"), json!("010")],
            &[json!(0), json!("-0"), json!("0.00")],
            &[json!("-0.50"), json!("-00.5")],
        ] {
            let all: Vec<_> = same.iter().map(|amount| fingerprint(amount).unwrap()).collect();
            assert!(all.iter().all(|one| *one == all[0]), "{same:?}");
        }
        assert_ne!(fingerprint(&json!("10.1")), fingerprint(&json!("10.01")));
        assert_ne!(fingerprint(&json!("10.1")), fingerprint(&json!("-10.1")));
    }

    #[test]
    fn rejects_inexact_and_malformed_amounts() {
        for bad in [
            json!(10.1),
            json!(9_007_199_254_740_993_u64),
            json!(u64::MAX),
            json!(""),
            json!("1e3"),
            json!(".5"),
            json!("5."),
            json!("+5"),
            json!("1,000"),
            json!(null),
        ] {
            assert_eq!(fingerprint(&bad), None, "{bad}");
        }
        assert!(fingerprint(&json!("9007199254740993")).is_some(), "as text it is exact");
    }

    #[test]
    fn minor_units_require_an_exact_conversion() {
        let units = |text: &str| text.parse::<Amount>().unwrap().minor_units(2);
        assert_eq!(["12.5", "-12.50", "7", "0.05"].map(units), [Some(1250), Some(-1250), Some(700), Some(5)]);
        assert_eq!(["12.505", "99999999999999999999"].map(units), [None, None]);
    }
}
