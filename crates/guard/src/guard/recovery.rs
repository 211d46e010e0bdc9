//! Reseeding after a restore, and the decisions about other clusters.
use crate::{
    Guard, GuardError, Transaction, VerifiedGrant,
    history::{ClusterDecision, Reseeded, UndecidedCluster},
    transaction::{InProcess, poll_once},
};
use ringfence_protocol::{ErrorCode, Problem, Scope, id::ClusterId};

impl Guard {
    /// Protects a store that was restored from a backup. Do not accept writes until this call returns.
    ///
    /// `grant` may be for any scope, but its lease must have been acquired after the restore. All earlier grants of the
    /// tenant are then rejected, and versions continue above those that may have been lost.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails.
    pub async fn reseed_all_in<S: Transaction>(
        &self,
        transaction: S,
        grant: &VerifiedGrant,
    ) -> Result<Reseeded, GuardError<S::Error>> {
        self.reseed_scopes(transaction, grant, &[]).await
    }

    /// Protects an in-process store that was restored from a backup.
    ///
    /// # Errors
    /// See [`Guard::reseed_all_in`].
    pub fn reseed_all<S: InProcess>(
        &self,
        transaction: S,
        grant: &VerifiedGrant,
    ) -> Result<Reseeded, GuardError<S::Error>> {
        poll_once(self.reseed_all_in(transaction, grant))
    }

    /// Like [`Guard::reseed_all_in`], but rejects earlier grants only on `scopes`. If they cover none of the resources
    /// that have been written, the whole store is protected.
    ///
    /// # Errors
    /// Returns `invalid_field` if `scopes` is empty, or [`GuardError`] if the store fails.
    pub async fn reseed_in<S: Transaction>(
        &self,
        transaction: S,
        grant: &VerifiedGrant,
        scopes: &[Scope],
    ) -> Result<(), GuardError<S::Error>> {
        if scopes.is_empty() {
            return Err(Problem::new(
                ErrorCode::InvalidField,
                "`scopes` is empty; use `reseed_all` to protect the whole store",
            )
            .into());
        }
        self.reseed_scopes(transaction, grant, scopes).await.map(drop)
    }

    /// Protects some scopes of an in-process store that was restored from a backup.
    ///
    /// # Errors
    /// See [`Guard::reseed_in`].
    pub fn reseed<S: InProcess>(
        &self,
        transaction: S,
        grant: &VerifiedGrant,
        scopes: &[Scope],
    ) -> Result<(), GuardError<S::Error>> {
        poll_once(self.reseed_in(transaction, grant, scopes))
    }

    async fn reseed_scopes<S: Transaction>(
        &self,
        mut transaction: S,
        grant: &VerifiedGrant,
        scopes: &[Scope],
    ) -> Result<Reseeded, GuardError<S::Error>> {
        self.verifier.check_realm(grant.claims())?;
        let report = transaction.reseed(grant.claims(), scopes).await?;
        transaction.commit().await?;
        #[cfg(feature = "tracing")]
        if report.uncovered > 0 {
            tracing::warn!(?report, "some resources are outside the reseeded scopes; use `reseed_all`");
        } else if report.resources == 0 {
            tracing::warn!(
                ?report,
                "the store has no record of a guarded write; if the backup left out the guard's tables, retried writes will run twice"
            );
        } else {
            tracing::info!(?report, "reseeded the store");
        }
        Ok(report)
    }

    /// Lists the other clusters whose records are in the store, as they are after a cluster was recreated. Until you
    /// decide about them, a write that repeats one of their keys on the same resource gets `outcome_unknown`.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails.
    pub async fn undecided_clusters<S: Transaction>(
        &self,
        mut transaction: S,
    ) -> Result<Vec<UndecidedCluster>, GuardError<S::Error>> {
        let found = transaction.undecided_clusters(self.realm()).await?;
        transaction.commit().await.map(|()| found)
    }

    /// Honours the records of the cluster that this one replaces: its keys replay, and its unknown effects block their
    /// resources until they are [resolved](Guard::resolve).
    ///
    /// # Errors
    /// Fails if `other` has not used the store, or if the store fails.
    pub async fn adopt<S: Transaction>(
        &self,
        mut transaction: S,
        other: ClusterId,
    ) -> Result<(), GuardError<S::Error>> {
        transaction.decide_cluster(self.realm(), other, ClusterDecision::Adopt).await?;
        transaction.commit().await
    }

    /// Ignores the records of another cluster, so that its keys can run again. Nothing is deleted, so this is also
    /// right for clusters that share a store on purpose.
    ///
    /// # Errors
    /// See [`Guard::adopt`].
    pub async fn discard<S: Transaction>(
        &self,
        mut transaction: S,
        other: ClusterId,
    ) -> Result<(), GuardError<S::Error>> {
        transaction.decide_cluster(self.realm(), other, ClusterDecision::Discard).await?;
        transaction.commit().await
    }
}
