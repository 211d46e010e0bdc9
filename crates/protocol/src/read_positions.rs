//! The read positions to which an approval is bound. `crates/guard/schema/rows/positions.sql` explains their format.
use crate::{name::NameError, text::checked_text};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use arcstr::ArcStr;
use core::str::FromStr;

const MAX_HEADER_BYTES: usize = 8192;
/// A statement travels in a header too, beside the grant and the write's own positions.
const MAX_BYTES: usize = 1024;
/// Leaves room for one position and the writer.
const MAX_DIRECT_BYTES: usize = MAX_BYTES - 160;
/// The longest position, with its comma.
const MAX_POSITION_BYTES: usize = 107;
/// The number of latest versions for which older direct reads give way. More rarely fit, with UUIDs as keys.
pub(crate) const KEPT_VERSIONS: usize = 4;
const INVALID: NameError =
    NameError("read positions must be the value of `Ringfence-Read-Position`, with 1-8192 ASCII characters");

/// The value of a write's `Ringfence-Read-Position`.
///
/// A value over 1,024 bytes keeps only its latest direct reads, and the newest of a database's other positions stands
/// for them all. A change after the request for approval therefore always conflicts, and no change that the caller has
/// seen does. `apply` stores the shortened value, so a change of that rule needs a new level.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadPositions(ArcStr);

checked_text!(
    ReadPositions,
    "the value of a write's `Ringfence-Read-Position`",
    "1a2c6f0e4d87be01c53f.00000000002f1"
);

impl FromStr for ReadPositions {
    type Err = NameError;

    fn from_str(header: &str) -> Result<Self, NameError> {
        Self::shortened(header, KEPT_VERSIONS, Self::database_of)
    }
}

impl ReadPositions {
    /// Returns the ID of the database that has given a position. It is empty if the position counts for every database.
    #[must_use]
    pub fn database_of(position: &str) -> &str {
        position.get(11..15).filter(|_| position >= "8").unwrap_or_default()
    }

    pub(crate) fn shortened(
        header: &str,
        kept_versions: usize,
        database_of: fn(&str) -> &str,
    ) -> Result<Self, NameError> {
        let is_text = header.bytes().all(|byte| byte.is_ascii_graphic() || b" \t".contains(&byte));
        if !is_text || !(1..=MAX_HEADER_BYTES).contains(&header.len()) {
            return Err(INVALID);
        }
        if header.len() <= MAX_BYTES {
            return Ok(Self(header.into()));
        }

        let items = header.split(',').map(str::trim);
        let (versions, positions): (Vec<_>, Vec<_>) = items.partition(|item| item.contains(';'));
        // Beside many open transactions, only a version shows that the caller has seen a change.
        let kept = &versions[versions.len().saturating_sub(kept_versions)..];
        let kept_bytes: usize = kept.iter().map(|version| version.len() + 1).sum();

        let mut shortened = positions.join(",");
        if shortened.len() + kept_bytes > MAX_BYTES {
            shortened = latest_reads(&positions, kept, database_of).join(",");
        }

        // A version only excuses a conflict, so the others get the room that the positions leave.
        for version in versions.into_iter().rev() {
            if shortened.len() + 1 + version.len() <= MAX_BYTES {
                shortened.extend([",", version]);
            }
        }
        if (1..=MAX_BYTES).contains(&shortened.len()) { Ok(Self(shortened.into())) } else { Err(INVALID) }
    }
}

/// Returns the latest direct reads, each database's newest other position, and the writer. It leaves room for the
/// `versions` of those reads.
fn latest_reads<'a>(items: &[&'a str], versions: &[&str], database_of: fn(&str) -> &str) -> Vec<&'a str> {
    let positions = items.iter().filter_map(|item| item.rsplit('=').next()).filter(|it| it.contains('.'));
    let databases: BTreeSet<_> = positions.map(database_of).filter(|id| !id.is_empty()).collect();
    let mut direct_bytes = databases.len().saturating_sub(1) * MAX_POSITION_BYTES;

    let (mut kept, mut others, mut writer) = (Vec::new(), Vec::new(), None);
    for &item in items.iter().rev() {
        match item.split_once('=') {
            Some(("writer", id)) if !id.contains('.') => writer = Some(item),
            Some((resource, position)) => {
                let version = versions.iter().find(|it| it.split(';').next() == Some(resource));
                direct_bytes += item.len() + 1 + version.map_or(0, |it| it.len() + 1);
                if direct_bytes <= MAX_DIRECT_BYTES {
                    kept.push(item);
                } else {
                    others.push(position);
                }
            }
            None => others.push(item),
        }
    }

    others.sort_unstable();
    let mut newest = BTreeMap::new();
    for position in others {
        // A position without a database is older than every position with one.
        newest.remove("");
        newest.insert(database_of(position), position);
    }
    kept.extend(newest.into_values().chain(writer));
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, string::String};

    fn position(age: u32) -> String {
        format!("{:020}.{age:013}", 0)
    }

    #[test]
    fn a_long_value_keeps_its_latest_reads_and_the_newest_of_the_rest() {
        let writer = format!("writer={:032}", 7);
        let direct: Vec<_> = (10..74).map(|row| format!("product/{row}={}", position(row))).collect();
        let short = format!("{}, {}, {writer}", position(1), direct[0]);
        assert_eq!(short.parse::<ReadPositions>().unwrap().as_str(), short);

        let long: ReadPositions = format!("{},{},{writer}", position(1), direct.join(", ")).parse().unwrap();
        assert!(long.as_str().starts_with(&direct[63]));
        assert!(long.as_str().ends_with(&format!("{},{},{writer}", direct[46], position(55))), "{long}");
        assert_eq!(long.as_str().parse(), Ok(long));
    }

    #[test]
    fn a_long_value_loses_its_oldest_versions_before_any_position() {
        let reads = (10..25).map(|row| format!("product/{row}={0},product/{row};7={0}", position(row)));
        let value: ReadPositions = reads.collect::<Vec<_>>().join(",").parse().unwrap();

        assert!((10..25).all(|row| value.as_str().contains(&format!("product/{row}={}", position(row)))));
        assert!(value.as_str().contains("product/24;7=") && !value.as_str().contains("product/10;7="));
    }

    #[test]
    fn a_value_that_its_positions_fill_keeps_the_latest_versions() {
        let held_back = position(1) + "-8-7-6-5-4-3-2-1";
        let reads =
            (0..30).map(|row| format!("product/{row:036}={held_back},product/{row:036};7={held_back}"));
        let header = reads.collect::<Vec<_>>().join(",");
        let value: ReadPositions = header.parse().unwrap();

        for item in (26..30).flat_map(|row| [format!("/{row:036}="), format!("/{row:036};7=")]) {
            assert!(value.as_str().contains(&item), "{value}");
        }
        let stored_earlier = crate::upgrade::positions_before_versions(&header).unwrap();
        assert!(!stored_earlier.as_str().contains(&format!("/{:036};7=", 28)));
    }

    #[test]
    fn a_long_value_keeps_a_position_of_each_database() {
        let [first, second] = [1, 2].map(|id| format!("80000000000{id:04}00000.{:013}", 1));
        let direct: Vec<_> = (10..74).map(|row| format!("product/{row}={second}")).collect();
        let header = format!("{},{first},{second},{}", position(1), direct.join(","));

        let value: ReadPositions = header.parse().unwrap();
        assert!(value.as_str().ends_with(&format!(",{first},{second}")), "{value}");
        assert!(!value.as_str().contains(&position(1)));
        assert!(!crate::upgrade::positions_before_databases(&header).unwrap().as_str().contains(&first));
    }

    #[test]
    fn other_text_is_rejected() {
        for text in ["", "a\nb", "é", &"a".repeat(2000), &"a,".repeat(5000), &",".repeat(2000)] {
            assert_eq!(text.parse::<ReadPositions>(), Err(INVALID));
        }
    }
}
