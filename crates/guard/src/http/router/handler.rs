//! The handlers that can be opened to agents.
use super::{Input, Tx, database::Database};
use crate::http::{Writer, response::internal};
use axum_core::{
    extract::{FromRequest, FromRequestParts, Request},
    response::{IntoResponse, Response},
};
use serde_json::Value;

/// An async function that takes a [`Tx`] and then axum's extractors, and returns a `Result`.
///
/// It can have up to twelve extractors of the request's head, and then one of the body, which must be an [`Input`].
/// This trait is sealed.
///
/// ```
/// # use axum::{Json, extract::Path, http::StatusCode};
/// # use ringfence_guard::http::{GuardedRouter, Tx};
/// async fn rename(mut tx: Tx, Path(id): Path<i32>, Json(name): Json<String>) -> Result<(), StatusCode> {
///     let update = sqlx::query("UPDATE products SET name = $2 WHERE id = $1").bind(id).bind(name);
///     update.execute(&mut *tx).await.map(drop).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
/// }
/// # let _: GuardedRouter = GuardedRouter::new().put("/products/{id}/name", rename);
/// ```
#[diagnostic::on_unimplemented(
    message = "this handler cannot be opened to agents",
    note = "it must take `Tx` first and then extractors, and return a `Result`",
    note = "a body must implement `Input`, as `Json<T>` does if `T` implements `Serialize`",
    note = "to keep the route closed to agents, add it with `GuardedRouter::route`"
)]
pub trait TxHandler<T, S>: Clone + Send + Sync + 'static {
    /// Runs the extractors, and only then begins the transaction. Both variants are sent to the caller.
    #[doc(hidden)]
    fn call(
        self,
        request: Request,
        state: S,
        database: Database,
    ) -> impl Future<Output = Result<Response, Response>> + Send;
}

/// Implements [`TxHandler`] for the given extractors of the head, and for a body if there is one.
macro_rules! handler {
    ([$($part:ident)*] $($body:ident)?) => {
        #[diagnostic::do_not_recommend]
        impl<F, Fut, S, R, E, $($part,)* $($body)?> TxHandler<(($($part,)*), $($body,)?), S> for F
        where
            F: FnOnce(Tx, $($part,)* $($body)?) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = Result<R, E>> + Send,
            S: Send + Sync,
            // The error of `axum::response::Result` is not a response by itself.
            Result<R, E>: IntoResponse,
            $($part: FromRequestParts<S> + Send,)*
            $($body: FromRequest<S> + Input + Send,)?
        {
            #[allow(clippy::allow_attributes, reason = "the lints below depend on the number of extractors")]
            #[allow(non_snake_case, unused, reason = "each value has the name of its type, and some may be absent")]
            async fn call(self, request: Request, state: S, database: Database) -> Result<Response, Response> {
                let (mut head, body) = request.into_parts();
                $(let $part = $part::from_request_parts(&mut head, &state).await.map_err(respond)?;)*
                let writer = Writer::from_request_parts(&mut head, &state).await.map_err(respond)?;

                let mut command = Value::Null;
                $(
                    let request = Request::from_parts(head, body);
                    let $body = $body::from_request(request, &state).await.map_err(respond)?;
                    command = command_of(&writer, &$body)?;
                )?

                let (loan, tx) = database.begin(writer, command).await?;
                let result = keep_variant(self(tx, $($part,)* $($body)?).await);
                loan.finish(result).await
            }
        }
    };
}

/// Invokes `handler` for each number of extractors.
macro_rules! handlers {
    () => {
        handler!([]);
        handler!([] Body);
    };
    ($first:ident $($rest:ident)*) => {
        handler!([$first $($rest)*]);
        handler!([$first $($rest)*] Body);
        handlers!($($rest)*);
    };
}

handlers!(T1 T2 T3 T4 T5 T6 T7 T8 T9 T10 T11 T12);

fn respond(value: impl IntoResponse) -> Response {
    value.into_response()
}

/// An error must roll back even if its status is that of a redirect.
fn keep_variant<R, E>(result: Result<R, E>) -> Result<Response, Response>
where
    Result<R, E>: IntoResponse,
{
    if result.is_ok() { Ok(result.into_response()) } else { Err(result.into_response()) }
}

/// A person's write has no command, so it cannot fail here.
fn command_of(writer: &Writer, body: &impl Input) -> Result<Value, Response> {
    if !writer.is_agent() {
        return Ok(Value::Null);
    }
    serde_json::to_value(body.command()).map_err(|error| {
        tracing::error!(%error, "failed to serialize a command");
        respond(internal(
            "the handler's input has no JSON form, so nothing was written; correct its `Serialize`",
        ))
    })
}
