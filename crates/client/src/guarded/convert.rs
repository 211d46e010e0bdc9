//! Conversions between reqwest's types and buffered requests and responses.
use crate::SendError;
use bytes::Bytes;
use http_body_util::BodyExt;
use reqwest::{ResponseBuilderExt, Url};
use std::iter::successors;

/// Formats an error with its causes, which reqwest leaves out.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    successors(Some(error), |&error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

pub(super) fn is_unsent(error: &reqwest::Error) -> bool {
    error.is_connect() || error.is_builder()
}

/// Sends one request of a job.
pub(crate) async fn exchange(
    client: reqwest::Client,
    request: http::Request<Bytes>,
) -> Result<http::Response<Bytes>, SendError> {
    let send = async { whole(client.execute(request.try_into()?).await?).await };
    send.await.map_err(|error| {
        if is_unsent(&error) {
            SendError::NotSent(describe(&error))
        } else {
            SendError::NoAnswer(describe(&error))
        }
    })
}

pub(crate) async fn buffered(request: reqwest::Request) -> reqwest::Result<http::Request<Bytes>> {
    let (head, body) = http::Request::<reqwest::Body>::try_from(request)?.into_parts();
    Ok(http::Request::from_parts(head, body.collect().await?.to_bytes()))
}

pub(super) async fn whole(response: reqwest::Response) -> reqwest::Result<http::Response<Bytes>> {
    let (head, body) = http::Response::<reqwest::Body>::from(response).into_parts();
    Ok(http::Response::from_parts(head, body.collect().await?.to_bytes()))
}

pub(crate) fn response_of(mut response: http::Response<Bytes>, url: Url) -> reqwest::Response {
    // Only a builder can make the extension from which reqwest takes the URL.
    if let Ok(with_url) = http::Response::builder().url(url).body(()) {
        response.extensions_mut().extend(with_url.into_parts().0.extensions);
    }
    response.into()
}
