//! What an attempt's probes have found out about the databases of services.
use crate::route::Part;
use ringfence_protocol::{Name, api::WriteRoute};
use std::collections::{BTreeMap, BTreeSet};

/// An origin or a target, and parts of a request to it.
type Key = (String, Vec<Part>);

/// The probes of one origin, with the same values for the usual routing names.
#[derive(Default)]
pub(super) struct Service {
    pub(super) idle_probes: usize,
    /// The IDs that writes have reached although no other part selected their database.
    pub(super) plain_guards: BTreeSet<Name>,
}

/// The results of one attempt's probes.
#[derive(Default)]
pub(super) struct Probes {
    services: BTreeMap<Key, Service>,
    pub(super) selecting: BTreeMap<Key, WriteRoute>,
    pub(super) plain: BTreeSet<Key>,
}

/// The write that a probe is about.
pub(super) struct Subject<'a> {
    pub(super) target: &'a str,
    pub(super) parts: &'a [Part],
    /// The parts with a usual routing name.
    pub(super) named: Vec<Part>,
}

impl Subject<'_> {
    pub(super) fn at_origin(&self, parts: &[Part]) -> Key {
        let url = self.target.split_once(' ').map_or(self.target, |(_, url)| url);
        (url.split('/').take(3).collect::<Vec<_>>().join("/"), parts.to_vec())
    }

    pub(super) fn at_target(&self) -> Key {
        (self.target.to_owned(), self.parts.to_vec())
    }

    pub(super) fn may_spend_token(&self) -> bool {
        !self.parts.iter().all(Part::may_be_stored)
    }
}

impl Probes {
    pub(super) fn service(&mut self, write: &Subject<'_>) -> &mut Service {
        self.services.entry(write.at_origin(&write.named)).or_default()
    }

    pub(super) fn route(&self, write: &Subject<'_>) -> Option<WriteRoute> {
        self.selecting.get(&write.at_origin(write.parts)).cloned()
    }

    pub(super) fn is_known(&self, write: &Subject<'_>) -> bool {
        write.parts == write.named || self.plain.contains(&write.at_target()) || self.route(write).is_some()
    }
}

/// Returns the part of an ID that outlasts a restart or a failover. Physical copies share it.
pub(super) fn database_of(guard: &Name) -> Option<&str> {
    guard.as_str().strip_prefix("db.")?.split_once('.').map(|(database, _)| database)
}
