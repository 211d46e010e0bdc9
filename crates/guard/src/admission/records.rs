//! The operation records of an in-process store.
use crate::{
    history::History,
    idempotency::{Record, RecordId, command::Request},
    precondition::etag::Version,
    realm::Realm,
};
use ringfence_protocol::{OperationId, ResourceId, id::ClusterId};

/// Maximum number of changes examined for a stale-version error. A client further behind must reread
/// everything anyway.
pub(crate) const MAX_CHANGES: u16 = 100;

/// Access to operation records within a transaction, with the same isolation as the high-water marks.
pub(crate) trait Records {
    /// The store's error type.
    type Error;

    fn history(&mut self) -> Result<History, Self::Error>;

    fn set_history(&mut self, history: &History) -> Result<(), Self::Error>;

    /// Reads every record of a cluster.
    fn visit(&mut self, cluster: ClusterId, visitor: &mut dyn FnMut(Record)) -> Result<(), Self::Error>;

    /// Returns the record for an idempotency key.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn find(&mut self, id: &RecordId) -> Result<Option<Record>, Self::Error>;

    /// Returns the record that owns a business key for a resource and action.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn find_by_business_key(
        &mut self,
        realm: &Realm,
        request: &Request,
        business_key: &str,
    ) -> Result<Option<Record>, Self::Error>;

    /// Returns any unresolved operation on a resource other than `except`.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn unresolved_on(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        except: &RecordId,
    ) -> Result<Option<Record>, Self::Error>;

    /// Lists the operations that are `unknown` at `now_unix_ms`, earliest deadline first.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn unknown_at(&mut self, realm: &Realm, now_unix_ms: u64, limit: u32)
    -> Result<Vec<Record>, Self::Error>;

    /// Returns the ID of the record that consumed the approval for this operation and key.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn approval_consumer(
        &mut self,
        realm: &Realm,
        approval: OperationId,
        key: &str,
    ) -> Result<Option<RecordId>, Self::Error>;

    /// Returns the sorted, distinct fields changed after `version`, from at most [`MAX_CHANGES`] records.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, Self::Error>;

    /// Inserts or replaces a record.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn save(&mut self, record: &Record) -> Result<(), Self::Error>;

    /// Deletes the record of an operation that had no effect, releasing its key.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn delete(&mut self, id: &RecordId) -> Result<(), Self::Error>;

    /// Evicts the responses of operations that ended before `ended_unix_ms`. The records remain, to detect
    /// late retries.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn retire_before(&mut self, realm: &Realm, ended_unix_ms: u64) -> Result<u64, Self::Error>;

    /// Sets a record's external reference.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn refer(&mut self, id: &RecordId, reference: &str) -> Result<(), Self::Error> {
        if let Some(record) = self.find(id)? {
            self.save(&Record { reference: Some(reference.into()), ..record })?;
        }
        Ok(())
    }

    /// Stores an operation's outcome. Returns `false` if it has been claimed again or has ended.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn settle(&mut self, record: &Record) -> Result<bool, Self::Error> {
        let current = self.find(&record.id)?;
        let is_own = record.is_current(current.as_ref());
        if is_own {
            self.save(record)?;
        }
        Ok(is_own)
    }

    /// Releases the key of an operation that had no effect. Returns `false` if it has been claimed again or
    /// has ended.
    ///
    /// # Errors
    /// Fails if the store fails.
    fn release_key(&mut self, record: &Record) -> Result<bool, Self::Error> {
        let current = self.find(&record.id)?;
        let is_own = record.is_current(current.as_ref());
        if is_own {
            self.delete(&record.id)?;
        }
        Ok(is_own)
    }
}
