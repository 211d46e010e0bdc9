//! Stripe's objects are not compared. Its keys make a resend safe, and a deleted object can still be read.
use super::Stripe;
use crate::{
    check::{FirstSend, Found, Landing, Model, Reader, created, reader::json_of, routes},
    request::{Call, resource_id},
    response::Buffered,
};
use futures_util::future::BoxFuture;
use http::Method;
use ringfence_protocol::{Problem, gateway::WrittenObjects};
use tracing::debug;

impl Model for Stripe {
    fn excludes_late_sends(&self, _call: &Call<'_>) -> bool {
        true
    }

    fn written<'a>(
        &'a self,
        reader: Reader<'a>,
        _before: Option<&'a Found>,
        response: &'a Buffered,
    ) -> BoxFuture<'a, WrittenObjects> {
        Box::pin(async move {
            let call = reader.call();
            if !call.route.creates {
                return routes::written(reader, response).await;
            }
            created(
                json_of(response)["id"]
                    .as_str()
                    .and_then(|id| resource_id(&format!("{}/{id}", call.resource().ok()?)).ok()),
            )
        })
    }

    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            if call.method != Method::DELETE {
                return routes::landing(reader, first).await;
            }

            let response = reader.read(Method::GET, call.path(), call.headers.clone()).await?;
            if json_of(&response)["deleted"] == true {
                debug!("the lost deletion has landed: the object is flagged as deleted");
                return Ok(Landing::Landed(response));
            }

            debug!("the lost deletion stays open: the object is not flagged as deleted");
            Ok(Landing::Open)
        })
    }
}
