//! A state is one object, whose content never recurs.
use super::Terraform;
use crate::{
    check::{FirstSend, Landing, Model, Reader, etag, routes, words},
    request::Call,
};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use ringfence_protocol::{
    Problem, ResourceId,
    gateway::{CheckRules, Extent},
};

impl Model for Terraform {
    /// A path below a state is another state, and not a part of it.
    fn rules(&self, call: &Call<'_>) -> Result<CheckRules, Problem> {
        Ok(CheckRules { extent: Extent::Object, ..routes::rules(call) })
    }

    fn landing<'a>(
        &'a self,
        reader: Reader<'a>,
        first: &'a FirstSend,
    ) -> BoxFuture<'a, Result<Landing, Problem>> {
        Box::pin(async move {
            let call = reader.call();
            if call.body.length() == 0 {
                return routes::landing(reader, first).await;
            }

            // Each save has a new serial number, so the store did not have this content before.
            etag::landing_of_put(reader, &call.target, HeaderMap::new()).await
        })
    }

    fn read_command(&self, call: &Call<'_>, _resource: &ResourceId) -> Option<Vec<String>> {
        let is_terraform = etag::header(&call.headers, "user-agent").contains("Terraform");
        Some(words([if is_terraform { "terraform" } else { "tofu" }, "state", "pull"]))
    }
}
