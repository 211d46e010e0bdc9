//! The read position in the response to an agent's read.
use super::read_tables::ResourceTables;
use crate::{
    Guard, Version, headers::VERSION_HEADER, postgres::statement_log, transaction::calls::ReadRequest,
};
use axum_core::response::Response;
use http::{HeaderValue, Method, StatusCode, header::ETAG};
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
    /// The version of the route's resource.
    pub(super) version: Option<Version>,
    /// The header for a direct read of that resource, if the store has found its table.
    with_version: Option<String>,
    /// With `with_version`, those of that resource. Otherwise it is empty only if no resource has several.
    tables: ResourceTables,
    /// Lets the store find the version that a resource had at the position.
    started: Option<String>,
    is_get: bool,
}

impl ReadPosition {
    /// `resource` is that of the route, also if the read shows only a part of it.
    pub(super) async fn take(
        guard: Guard,
        shown: Shown,
        resource: Option<&ResourceId>,
        method: &Method,
    ) -> Option<Self> {
        let is_direct = !matches!(shown, Shown::Part);
        let read = |resource| {
            guard.begin_read(ReadRequest { resource, is_direct, needs_position: true, started: None })
        };
        let begun = match read(resource.cloned()).await {
            // The resource's table may not be protected. The read is still direct.
            None if resource.is_some() => read(None).await?,
            begun => begun?,
        };

        Some(Self {
            position: begun.read_position?,
            version: begun.version.and_then(Version::new),
            with_version: begun.direct_header,
            tables: ResourceTables::first_of(begun.families)?,
            started: begun.started,
            is_get: method == Method::GET,
            guard,
            shown,
        })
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
        let resource = match (&self.shown, named) {
            (Shown::NamedByResponse, Some(resource)) => resource,
            (Shown::NamedByResponse, None) => return true,
            (Shown::Resource(resource), _) if self.with_version.is_none() => resource.clone(),
            (Shown::Resource(_) | Shown::Part, _) => return self.tables.are_read_by(statements),
        };
        ResourceTables::of(&self.guard, resource).await.is_some_and(|tables| tables.are_read_by(statements))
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
            Shown::NamedByResponse if status == 200 => self.finish_named(response).await,
            Shown::Part | Shown::Resource(_) | Shown::NamedByResponse => None,
        };
        let value = HeaderValue::try_from(value.unwrap_or(self.position))
            .expect("resource IDs and positions are ASCII");
        response.headers_mut().insert(READ_POSITION_HEADER, value);
    }

    /// Adds the version of the resource that a response names, and returns the header of its direct read.
    async fn finish_named(&self, response: &mut Response) -> Option<String> {
        let Some(resource) = named_resource(response) else {
            tracing::warn!(
                "a direct read has not named its resource, so it resolves no conflict; set `Ringfence-Resource`"
            );
            return None;
        };

        let without_version = format!("{resource}={}", self.position);
        let Some(started) = self.started.clone() else { return Some(without_version) };
        let read = ReadRequest { resource: Some(resource), started: Some(started), ..ReadRequest::default() };
        // The resource's table may not be protected. The read is still direct.
        let finished = self.guard.begin_read(read).await.unwrap_or_default();
        if let Some(version) = finished.version.and_then(Version::new) {
            add_version(response, version);
        }
        finished.direct_header.or(Some(without_version))
    }
}

/// The application's own `ETag` stays.
pub(super) fn add_version(response: &mut Response, version: Version) {
    let etag = HeaderValue::try_from(version.etag()).expect("a quoted number");
    response.headers_mut().entry(ETAG).or_insert(etag);
    response.headers_mut().insert(VERSION_HEADER, version.get().into());
}

fn named_resource(response: &Response) -> Option<ResourceId> {
    response.headers().get(RESOURCE_HEADER)?.to_str().ok()?.parse().ok()
}
