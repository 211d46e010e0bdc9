//! Names of fields in JSON bodies, forms and queries, and the ways in which upstreams confuse them.
pub(super) use crate::syntax::query::fold;
use std::collections::BTreeMap;

/// Whether two different names are the same after `fold`. Their order then decides which value wins.
pub(super) fn collide<'a>(mut names: impl Iterator<Item = &'a str>, fold: impl Fn(&str) -> String) -> bool {
    let mut seen = BTreeMap::new();
    names.any(|name| *seen.entry(fold(name)).or_insert(name) != name)
}

/// Splits a JSON pointer into names.
pub(super) fn of_pointer(pointer: &str) -> Vec<String> {
    pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
}

pub(crate) fn to_pointer(names: &[String]) -> String {
    names.iter().flat_map(|name| ["/".to_owned(), name.replace('~', "~0").replace('/', "~1")]).collect()
}

/// Splits a form field such as `transfer[amount]` into names.
pub(super) fn of_form_field(field: &str) -> Vec<String> {
    field.split('[').map(|name| name.strip_suffix(']').unwrap_or(name).to_owned()).collect()
}

pub(super) fn to_form_field(names: &[String]) -> String {
    let mut names = names.iter();
    let first = names.next().cloned().unwrap_or_default();
    names.fold(first, |field, name| format!("{field}[{name}]"))
}
