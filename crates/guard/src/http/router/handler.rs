//! The handlers that can be opened to agents.
use super::{database::Database, input::Input, sent, tx::Tx};
use crate::http::{Rejection, Writer, response::internal, writer::Sent};
use axum_core::{
    extract::{FromRequest, FromRequestParts, Request},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::request::Parts;
use serde_json::{Map, Value};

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
    /// The type in the handler's `Ok`.
    type Success;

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
            type Success = R;

            #[allow(clippy::allow_attributes, reason = "the lints below depend on the number of extractors")]
            #[allow(non_snake_case, unused, reason = "each value has the name of its type, and some may be absent")]
            async fn call(self, request: Request, state: S, mut database: Database) -> Result<Response, Response> {
                let (mut head, body) = request.into_parts();
                $(let $part = $part::from_request_parts(&mut head, &state).await.map_err(respond)?;)*
                let writer = Writer::from_request_parts(&mut head, &state).await.map_err(respond)?;

                let reads_headers = writer.is_agent() && [$(sent::may_read_headers::<$part>()),*].contains(&true);
                let headers = if reads_headers { sent::headers_of(&head.headers) } else { Map::new() };

                let (mut input, mut as_sent) = (Value::Null, Sent::default());
                $(
                    let $body: $body = if writer.is_agent() {
                        let extractor;
                        (extractor, input, as_sent) = extract_command(head, body, &state).await?;
                        extractor
                    } else {
                        let request = Request::from_parts(head, body);
                        let extractor = $body::from_request(request, &state).await.map_err(respond)?;
                        if database.has_effect() {
                            input = serde_json::to_value(extractor.command()).unwrap_or_default();
                        }
                        extractor
                    };
                )?

                let writer = writer.with_sent(Sent { headers, ..as_sent });
                let (loan, tx) = database.begin(writer, input).await?;
                let result = keep_variant(self(tx, $($part,)* $($body)?).await);
                database.finish(loan, result).await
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

/// Runs the extractor of an agent's body. Returns it with the JSON forms of its value, and of the body as sent.
async fn extract_command<B: FromRequest<S> + Input, S: Send + Sync>(
    head: Parts,
    body: axum::body::Body,
    state: &S,
) -> Result<(B, Value, Sent), Response> {
    // The head has the route's limit on the size of a body.
    let bytes = Bytes::from_request(Request::from_parts(head.clone(), body), state).await.map_err(respond)?;
    let headers = head.headers.clone();
    let extractor =
        B::from_request(Request::from_parts(head, bytes.clone().into()), state).await.map_err(respond)?;

    let input = serde_json::to_value(extractor.command()).map_err(|error| {
        tracing::error!(%error, "failed to serialize a command");
        respond(internal(
            "the handler's input has no JSON form, so nothing was written; correct its `Serialize`",
        ))
    })?;
    let as_sent = if B::IS_UNPARSED {
        Ok(Sent { body: input.clone(), ..Sent::default() })
    } else {
        sent::inputs_of(&headers, &bytes, &input)
    };
    Ok((extractor, input, as_sent.map_err(|problem| respond(Rejection::from(problem)))?))
}
