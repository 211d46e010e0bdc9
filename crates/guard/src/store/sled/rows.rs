//! The guard's tree. A key is a table name and text fields, each followed by NUL. A value is JSON.
use super::trees::Trees;
use crate::realm::Realm;
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Display, io};

#[derive(Debug)]
pub(super) struct Rows {
    pub(super) tree: sled::Tree,
    pub(super) pending: Trees,
}

pub(super) fn key(table: &str, fields: &[&dyn Display]) -> String {
    fields.iter().fold(format!("{table}\0"), |key, field| key + &field.to_string() + "\0")
}

pub(super) fn realm_key(table: &str, realm: &Realm, fields: &[&dyn Display]) -> String {
    key(&format!("{table}\0{}\0{}", realm.cluster, realm.tenant), fields)
}

/// Formats a number so that keys sort by it.
pub(super) fn ordered(number: u64) -> String {
    format!("{number:020}")
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> sled::Result<T> {
    Ok(serde_json::from_slice(value).map_err(io::Error::from)?)
}

impl Rows {
    pub(super) fn get<T: DeserializeOwned>(&mut self, key: &str) -> sled::Result<Option<T>> {
        self.pending.get(&self.tree, key)?.as_deref().map(decode).transpose()
    }

    pub(super) fn put(&mut self, key: &str, value: &impl Serialize) -> sled::Result<()> {
        self.pending.insert(&self.tree, key, serde_json::to_vec(value).map_err(io::Error::from)?);
        Ok(())
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.pending.remove(&self.tree, key);
    }

    pub(super) fn scan<'a, T: DeserializeOwned>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = sled::Result<T>> + 'a {
        self.pending.scan_prefix(&self.tree, prefix.as_bytes()).map(|row| decode(&row?.1))
    }

    /// Like `scan`, with the field of each key that follows the prefix.
    pub(super) fn scan_fields<'a, F: std::str::FromStr, T: DeserializeOwned>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = sled::Result<(F, T)>> + 'a {
        self.pending.scan_prefix(&self.tree, prefix.as_bytes()).map(move |row| {
            let (key, value) = row?;
            let field = String::from_utf8_lossy(&key[prefix.len()..])
                .split('\0')
                .next()
                .and_then(|field| field.parse().ok());
            Ok((
                field.ok_or_else(|| io::Error::other("a key of the guard's tree is corrupt"))?,
                decode(&value)?,
            ))
        })
    }

    /// Returns the `(time, key)` values of a time-ordered index that are earlier than `before`.
    pub(super) fn due(&self, prefix: &str, before: u64) -> sled::Result<Vec<(u64, String)>> {
        self.scan(prefix).take_while(|row| !matches!(row, Ok((at, _)) if *at >= before)).collect()
    }

    /// Stores a value until `until_unix_ms`, unless the key exists.
    pub(super) fn put_until(
        &mut self,
        row: &str,
        value: &impl Serialize,
        until_unix_ms: u64,
    ) -> sled::Result<()> {
        if self.pending.get(&self.tree, row)?.is_some() {
            return Ok(());
        }
        self.put(&key("expiry", &[&ordered(until_unix_ms), &row]), &(until_unix_ms, row))?;
        self.put(row, value)
    }

    pub(super) fn evict_expired(&mut self, now_unix_ms: u64) -> sled::Result<()> {
        for (at, row) in self.due(&key("expiry", &[]), now_unix_ms.saturating_add(1))? {
            self.remove(&key("expiry", &[&ordered(at), &row]));
            self.remove(&row);
        }
        Ok(())
    }

    pub(super) fn increment(&mut self, counter: &str) -> sled::Result<u64> {
        let next = self.get(counter)?.unwrap_or(0_u64) + 1;
        self.put(counter, &next).map(|()| next)
    }
}
