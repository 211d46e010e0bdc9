//! The source of the handlers' transactions.
use super::{
    paths::segments,
    tx::{Loan, Tx},
};
use crate::{
    GuardError,
    http::{Rejection, Writer},
};
use axum_core::response::{IntoResponse, Response};
use ringfence_protocol::{ErrorCode, Problem};
use serde_json::Value;
use sqlx::PgPool;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// A request extension with the pool. Other crates cannot name it, and so cannot implement `TxHandler`.
#[derive(Debug, Clone)]
pub struct Database(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pool: PgPool,
    /// The resources of the direct reads.
    resources: Vec<String>,
    is_protected: AtomicBool,
}

impl Database {
    pub(super) fn new(pool: PgPool, resources: Vec<String>) -> Self {
        Self(Arc::new(Shared { pool, resources, is_protected: AtomicBool::new(false) }))
    }

    /// The error is the response to a request whose handler must not run.
    pub(super) async fn begin(&self, writer: Writer, command: Value) -> Result<(Loan, Tx), Response> {
        if writer.is_agent() {
            self.require_protected().await.map_err(IntoResponse::into_response)?;
        }
        let transaction = self.0.pool.begin().await.map_err(|error| failure(error).into_response())?;
        Ok(Loan::new(writer.begin(transaction, command).await?))
    }

    /// Without triggers, nothing would check an agent's rows. This is not done at startup, so that the service can start
    /// before its database, and serves people in any case.
    async fn require_protected(&self) -> Result<(), Rejection> {
        if self.0.is_protected.load(Ordering::Relaxed) {
            return Ok(());
        }

        let is_marked = sqlx::query_scalar::<_, bool>(
            "SELECT starts_with(current_setting('application_name'), 'ringfence:agent')",
        );
        if !is_marked.fetch_one(&self.0.pool).await.map_err(failure)? {
            let cause = "the pool would let a handler write for an agent without any check, so agents cannot write; \
                the service's owner must create it with `ringfence_guard::postgres::sqlx::pool_options()`";
            tracing::error!("{cause}");
            return Err(Problem::new(ErrorCode::Internal, cause).into());
        }

        let select = sqlx::query_scalar("SELECT template FROM ringfence.protected_tables ORDER BY 1");
        let templates: Vec<String> = select.fetch_all(&self.0.pool).await.map_err(failure)?;
        if let Some(cause) = missing_protection(&self.0.resources, &templates) {
            tracing::error!(?templates, "{cause}");
            return Err(Problem::new(ErrorCode::Internal, cause).into());
        }
        self.0.is_protected.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn failure(error: sqlx::Error) -> Rejection {
    GuardError::<sqlx::Error>::from(error).into()
}

fn missing_protection(resources: &[String], templates: &[String]) -> Option<String> {
    let remedy = "so agents cannot write; the service's owner must call `ringfence.protect_schema`";
    if templates.is_empty() {
        return Some(format!("no table is protected, {remedy}"));
    }
    let resource = resources.iter().find(|resource| !templates.iter().any(|it| can_name(resource, it)))?;
    Some(format!(
        "no protected table has the resource {resource}, {remedy}, or correct the argument of `direct`"
    ))
}

/// A parameter of the route can also stand for a fixed segment of the template, such as the schema of a tenant.
fn can_name(resource: &str, template: &str) -> bool {
    let (resource, template) = (segments(resource), segments(template));
    let fits = |(own, other): (&&str, &&str)| own == other || own.contains('{') || other.contains('{');
    resource.len() == template.len() && resource.iter().zip(&template).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_read_needs_a_table_with_its_resource() {
        let templates = ["shop/products/{id}".to_owned(), "acme/notes/{id}".to_owned()];
        for (resource, is_protected) in [
            ("shop/products/{product}", true),
            ("shop/products/1", true),
            ("{tenant}/notes/{id}", true),
            ("shop/product/{id}", false),
            ("shop/products", false),
            ("shop/products/{id}/{size}", false),
        ] {
            let cause = missing_protection(&[resource.to_owned()], &templates);
            assert_eq!(cause.is_none(), is_protected, "{resource}");
        }
        assert!(missing_protection(&[], &templates).is_none());
        assert!(missing_protection(&[], &[]).is_some());
    }
}
