//! The read position in the response to an agent's read.
use super::read_tables::ResourceTables;
use crate::{Guard, postgres::statement_log};
use axum_core::response::Response;
use http::{HeaderValue, Method, StatusCode};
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
    /// Those of a `Shown::Resource`. For `Shown::NamedByResponse`, it is empty if no resource has several.
    tables: ResourceTables,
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
        let tables = match &shown {
            Shown::Resource(resource) => ResourceTables::of(&guard, Some(resource)).await?,
            Shown::NamedByResponse => ResourceTables::of(&guard, None).await?,
            Shown::Part => ResourceTables::default(),
        };
        Some(Self { guard, shown, position, with_version, tables, is_get: method == Method::GET })
    }

    /// Runs the read's handler, and adds the position to its response.
    pub(super) async fn respond(mut self, handler: impl Future<Output = Response>) -> Response {
        let mut response = if self.tables.is_empty() {
            handler.await
        } else {
            let (response, statements) = statement_log::record(handler).await;
            if response.status() == StatusCode::OK
                && !self.is_complete(named_resource(&response), &statements).await
            {
                self.shown = Shown::Part;
            }
            response
        };
        self.add_to(&mut response).await;
        response
    }

    async fn is_complete(&self, named: Option<ResourceId>, statements: &str) -> bool {
        match (&self.shown, named) {
            (Shown::NamedByResponse, Some(resource)) => {
                let tables = ResourceTables::of(&self.guard, Some(&resource)).await;
                tables.is_some_and(|tables| tables.are_read_by(statements))
            }
            (Shown::NamedByResponse, None) => true,
            (Shown::Resource(_) | Shown::Part, _) => self.tables.are_read_by(statements),
        }
    }

    async fn add_to(self, response: &mut Response) {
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
            Shown::NamedByResponse if status == 200 => {
                let named = named_resource(response);
                if named.is_none() {
                    tracing::warn!(
                        "a direct read has not named its resource, so it resolves no conflict; set `Ringfence-Resource`"
                    );
                }
                named.as_ref().map(direct)
            }
            Shown::Part | Shown::Resource(_) | Shown::NamedByResponse => None,
        };
        let value = HeaderValue::try_from(value.unwrap_or(self.position))
            .expect("resource IDs and positions are ASCII");
        response.headers_mut().insert(READ_POSITION_HEADER, value);
    }
}

fn named_resource(response: &Response) -> Option<ResourceId> {
    response.headers().get(RESOURCE_HEADER)?.to_str().ok()?.parse().ok()
}
