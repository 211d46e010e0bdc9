//! The stored responses of gateway operations.
use crate::{
    access::done,
    outcome::{Reply, Success},
    state::State,
    upgrade::features::Features,
};
use alloc::boxed::Box;
use ringfence_protocol::{
    OperationId,
    api::{Operation, OperationResult},
    gateway::{GatewayStatus, STORED_VERSION, UNCONFIRMED},
};
use serde_json::json;

impl State {
    /// Adds the version that a write created to its stored response, if the gateway left room for it.
    pub(super) fn store_version(&mut self, id: OperationId) {
        let Some(operation) = self.operations.get(id).filter(|_| self.features().stores_response_details())
        else {
            return;
        };
        let body = operation.result.as_ref().and_then(|result| result.body.as_ref());
        let Some(mut body) = body.map(ringfence_protocol::api::Json::value) else { return };
        let Some(version) = body.get_mut(STORED_VERSION).filter(|version| version.is_null()) else { return };
        *version = self.current_tag(&operation.tenant, &operation.resource).into();
        let mut operation = operation.as_ref().clone();
        operation.result.get_or_insert_default().body = Some((&body).into());
        self.operations.put(operation);
    }
}

pub(super) fn reply(status: GatewayStatus) -> Success {
    done(Reply::Gateway(Box::new(status)))
}

/// Keeps a response that settled nothing for the person who resolves the operation.
pub(super) fn keep_unconfirmed(operation: &mut Operation, result: OperationResult, features: Features) {
    // An acceptance says more about the write than a later error.
    let is_accepted = |result: &OperationResult| result.status.map(|status| status < 400);
    if features.stores_response_details()
        && is_accepted(&result).is_some()
        && is_accepted(&result) >= operation.result.as_ref().and_then(is_accepted)
    {
        let body = result.body.as_ref().map(|body| (&json!({UNCONFIRMED: body.value()})).into());
        operation.result = Some(OperationResult { body, ..result });
    }
}
