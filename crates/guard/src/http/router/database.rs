//! The source of the handlers' transactions.
use super::{
    effect::StoredPlan,
    endpoint::{Failed, with_true_status},
    execution::{EffectRoute, Steps},
    outbox,
    paths::segments,
    person::PersonalRequest,
    tx::{Loan, Tx},
};
use crate::{
    GuardError,
    cluster::StartingGuard,
    http::{Rejection, Route, Writer, response::internal, writer::Open},
};
use axum::extract::{FromRequestParts, MatchedPath, RawPathParams};
use axum_core::response::{IntoResponse, Response};
use http::request::Parts;
use ringfence_protocol::{ErrorCode, Problem};
use serde_json::Value;
use sqlx::PgPool;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// A request extension with the pool. Other crates cannot name it, and so cannot implement `TxHandler`.
#[derive(Clone)]
pub struct Database {
    shared: Arc<Shared>,
    effect: Option<EffectRoute>,
    failed: Option<Failed>,
}

struct Shared {
    guard: StartingGuard,
    pool: PgPool,
    routes: Vec<Route>,
    /// The resources of the direct reads.
    resources: Vec<String>,
    is_protected: AtomicBool,
}

impl Database {
    pub(super) fn new(
        guard: StartingGuard,
        pool: PgPool,
        routes: Vec<Route>,
        resources: Vec<String>,
    ) -> Self {
        let shared =
            Arc::new(Shared { guard, pool, routes, resources, is_protected: AtomicBool::new(false) });
        Self { shared, effect: None, failed: None }
    }

    pub(super) fn with_failed(self, failed: Option<Failed>) -> Self {
        Self { failed, ..self }
    }

    pub(super) async fn with_effect(self, steps: Arc<dyn Steps>, head: &mut Parts) -> Result<Self, Response> {
        // A nested router shows only a part of the path, but all of its parameters.
        let parameters =
            RawPathParams::from_request_parts(head, &()).await.map_err(IntoResponse::into_response)?;
        let parameters = parameters.iter().map(|(name, value)| (name, value.to_owned())).collect();

        let path = head.extensions.get::<MatchedPath>().map(MatchedPath::as_str);
        let route =
            self.shared.routes.iter().find(|route| route.method == head.method && Some(route.path) == path);
        let declared = route.and_then(|route| Some((route, route.resource_with(&parameters)?)));
        let (route, resource) = declared.ok_or_else(|| {
            internal("an effect's route is not declared; serve the result of `protect` itself")
                .into_response()
        })?;

        let request = Arc::new(PersonalRequest::new(self.shared.guard.clone(), route, &parameters, head));
        let effect = EffectRoute { steps, pool: self.shared.pool.clone(), resource, request, person: None };
        Ok(Self { effect: Some(effect), ..self })
    }

    pub(super) const fn has_effect(&self) -> bool {
        self.effect.is_some()
    }

    /// The error is the response to a request whose handler must not run.
    pub(super) async fn begin(&mut self, writer: Writer, command: Value) -> Result<(Loan, Tx), Response> {
        if writer.is_agent() {
            self.require_protected().await.map_err(IntoResponse::into_response)?;
        }
        let mut agent = writer.into_attempt(&command).map_err(IntoResponse::into_response)?;
        let mut transaction = self.shared.pool.begin().await.map_err(super::tx::failure)?;

        match (&mut self.effect, &mut agent) {
            (None, _) => {}
            (Some(effect), None) => effect.admit_person(&mut transaction, &command).await?,
            (Some(effect), Some((guard, attempt))) => {
                if !attempt.preview
                    && let Some(continuation) = EffectRoute::find_claim(&mut transaction, attempt).await?
                {
                    let resumed =
                        effect.clone().resume(transaction, guard.clone(), attempt.clone(), continuation);
                    return Err(Box::pin(resumed).await);
                }
                // A concurrent write to the resource would not see the claim before its commit.
                attempt.alone = true;
            }
        }
        Ok(Loan::new(Open::begin(transaction, agent).await?))
    }

    /// Commits or rolls back, depending on the handler's result.
    pub(super) async fn finish(
        self,
        loan: Loan,
        mut result: Result<Response, Response>,
    ) -> Result<Response, Response> {
        let Some((mut open, messages)) = loan.end() else {
            let cause = "a handler has returned while its `Tx` is still in use, so nothing was written; \
                         await the task that has it";
            return Err(internal(cause).into_response());
        };

        if let (Open::Admitted(_), Some(failed)) = (&open, self.failed)
            && let Ok(response) = result
        {
            result = with_true_status(response, failed).await;
        }

        let commits =
            |it: &Response| it.status().as_u16() < 400 || it.extensions().get::<StoredPlan>().is_some();
        if !messages.is_empty() && result.as_ref().is_ok_and(commits) {
            let key_prefix = match &open {
                Open::Admitted(write) => write.stable_key(),
                Open::Unchecked(_) => ringfence_client::fresh_key().as_str().to_owned(),
            };
            if let Err(error) = outbox::insert(open.connection(), &key_prefix, messages).await {
                result = Err(super::tx::failure(error));
            }
        }

        match self.effect {
            Some(effect) => Box::pin(effect.finish(open, result)).await,
            None => open.finish(result).await,
        }
    }

    /// Without triggers, nothing would check an agent's rows. This is not done at startup, so that the service can start
    /// before its database, and serves people in any case.
    async fn require_protected(&self) -> Result<(), Rejection> {
        if self.shared.is_protected.load(Ordering::Relaxed) {
            return Ok(());
        }

        let is_tagged = sqlx::query_scalar::<_, bool>(
            "SELECT starts_with(current_setting('application_name'), 'ringfence:agent ')",
        );
        if !is_tagged.fetch_one(&self.shared.pool).await.map_err(failure)? {
            let cause = "the pool would let a handler write for an agent without any check, so agents cannot write; \
                the service's owner must create it with `ringfence_guard::postgres::sqlx::pool_options()`";
            tracing::error!("{cause}");
            return Err(Problem::new(ErrorCode::Internal, cause).into());
        }

        let select = sqlx::query_scalar(
            "SELECT entry->>'template' FROM jsonb_array_elements(ringfence.describe_tables()) AS entry",
        );
        let templates: Vec<String> = select.fetch_all(&self.shared.pool).await.map_err(failure)?;
        if let Some(cause) = missing_protection(&self.shared.resources, &templates) {
            tracing::error!(?templates, "{cause}");
            return Err(Problem::new(ErrorCode::Internal, cause).into());
        }
        self.shared.is_protected.store(true, Ordering::Relaxed);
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
