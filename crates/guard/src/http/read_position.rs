//! The read position in the response to an agent's read.
use crate::Guard;
use axum_core::response::Response;
use http::{HeaderValue, Method};
use ringfence_protocol::{READ_POSITION_HEADER, RESOURCE_HEADER, ResourceId};

/// The content that a read's route declares.
pub(super) enum Shown {
    /// A list, or a part of a resource.
    Part,
    /// All of this resource.
    Resource(ResourceId),
    /// All of the resource that the handler names.
    NamedByResponse,
}

/// A position from before a read's handler ran.
pub(super) struct ReadPosition {
    guard: Guard,
    shown: Shown,
    position: String,
    /// The header with the version of a `Shown::Resource`.
    with_version: Option<String>,
    is_get: bool,
}

impl ReadPosition {
    pub(super) async fn take(guard: Guard, shown: Shown, method: &Method) -> Option<Self> {
        // This fails if the resource's table is not protected. The read is still direct.
        let with_version = match &shown {
            Shown::Resource(resource) => guard.read_position(Some(resource.clone())).await,
            Shown::Part | Shown::NamedByResponse => None,
        };
        let position = match with_version.as_ref().and_then(|header| header.rsplit_once('=')) {
            Some((_, position)) => position.to_owned(),
            None => guard.read_position(None).await?,
        };
        Some(Self { guard, shown, position, with_version, is_get: method == Method::GET })
    }

    pub(super) async fn add_to(self, response: &mut Response) {
        let status = response.status().as_u16();
        let is_missing = self.is_get && matches!(status, 404 | 410);
        if status >= 400 && !is_missing {
            return;
        }

        let direct = |resource: &ResourceId| format!("{resource}={}", self.position);
        let value = match &self.shown {
            Shown::Resource(resource) if status == 200 => {
                self.with_version.or_else(|| Some(direct(resource)))
            }
            // A 404 can also hide a row, for example one that belongs to another parent.
            Shown::Resource(resource) if is_missing && self.guard.is_absent(resource.clone()).await => {
                Some(direct(resource))
            }
            Shown::NamedByResponse if status == 200 => named_resource(response).as_ref().map(direct),
            Shown::Part | Shown::Resource(_) | Shown::NamedByResponse => None,
        };
        let value = HeaderValue::try_from(value.unwrap_or(self.position))
            .expect("resource IDs and positions are ASCII");
        response.headers_mut().insert(READ_POSITION_HEADER, value);
    }
}

fn named_resource(response: &Response) -> Option<ResourceId> {
    let named = response.headers().get(RESOURCE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    if named.is_none() {
        tracing::warn!(
            "a direct read has not named its resource, so it resolves no conflict; set `Ringfence-Resource`"
        );
    }
    named
}
