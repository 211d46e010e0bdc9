//! Identifies an attempt with the help of its store.
use crate::{
    error::GuardError,
    idempotency::attempt::{Attempt, Origin},
    transaction::Transaction,
};
use std::borrow::Cow;

impl Attempt {
    /// Returns the attempt with its final command and fingerprints. The store's key is read only for a credential.
    pub(crate) async fn identified<S: Transaction>(
        &self,
        transaction: &mut S,
    ) -> Result<Cow<'_, Self>, GuardError<S::Error>> {
        let key = if self.command.has_credential() { Some(transaction.command_key().await?) } else { None };
        let Origin { is_shared, unusual_key, extracted, .. } = &self.origin;
        let is_plain = *is_shared == Some(false) || self.origin.route.is_none();
        if key.is_none() && is_plain && unusual_key.is_none() && extracted.is_none() {
            return Ok(Cow::Borrowed(self));
        }

        let attempt = self.with_forms(key.as_deref());
        if let Some(shown) = &self.origin.shown {
            shown.get_or_init(|| attempt.command.clone());
        }
        Ok(Cow::Owned(attempt))
    }
}
