//! The facts that a protocol states about a request. Routes use them in `when` and in templates.
use std::{any::Any, collections::BTreeMap, sync::Arc};

/// One of a protocol's facts, as [`declare_facts`] defines them.
pub(crate) trait FactName: Send {
    fn name(self) -> &'static str;
}

/// Defines the enum `Fact` of a protocol, so that a misspelled fact does not compile.
///
/// Users' routes contain the names in `routes`, which therefore never change. Only the protocol's code uses the others.
macro_rules! declare_facts {
    (routes { $($routed:ident = $name:literal,)* } $(internal { $($internal:ident,)* })?) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Fact {
            $($routed,)*
            $($($internal,)*)?
        }

        impl Fact {
            pub(super) const IN_ROUTES: &[&str] = &[$($name),*];
        }

        impl $crate::preset::FactName for Fact {
            fn name(self) -> &'static str {
                match self {
                    $(Self::$routed => $name,)*
                    $($(Self::$internal => concat!("$", stringify!($internal)),)*)?
                }
            }
        }
    };
}
pub(crate) use declare_facts;

/// The meaning of a request in a preset's protocol.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// A fact with several values names one object for each.
    values: BTreeMap<&'static str, Vec<String>>,
    /// Names and values that an approver sees in place of a body that is not text.
    pub(crate) shown: Vec<(String, String)>,
    /// Pointers to the fields that policies see. Unlike `show`, they hide no other field from an approver.
    pub(crate) for_policy: &'static [&'static str],
    /// Pointers that an approver must not see.
    pub(crate) hidden: &'static [&'static str],
    /// Replaces the request line in the approver's summary.
    pub(crate) summary: Option<String>,
    /// The query to send, if a part of the client's is addressed to the gateway.
    pub(crate) query: Option<String>,
    /// Whether the upstream refuses this write a second time, so that it can be resent.
    pub(crate) is_unique: bool,
    /// The ID of the client's lock under which it makes this write.
    pub(crate) lock: Option<String>,
    /// The request in the protocol's own type.
    parsed: Option<Arc<dyn Any + Send + Sync>>,
}

impl Facts {
    /// States a fact, unless its value is empty.
    pub(crate) fn add(&mut self, fact: impl FactName, value: impl Into<String>) {
        let value = value.into();
        if !value.trim_matches('/').is_empty() {
            self.values.entry(fact.name()).or_default().push(value);
        }
    }

    pub(crate) fn replace(&mut self, fact: impl FactName, values: &[String]) {
        self.values.insert(fact.name(), values.to_vec());
    }

    pub(crate) fn flag(&mut self, fact: impl FactName, holds: bool) {
        self.add(fact, if holds { "true" } else { "" });
    }

    pub(crate) fn has(&self, fact: impl FactName) -> bool {
        self.values.contains_key(fact.name())
    }

    pub(crate) fn get(&self, fact: impl FactName) -> &[String] {
        self.named(fact.name())
    }

    /// Returns the values for a name in a route or a table. A protocol's code uses [`Self::get`].
    pub(crate) fn named(&self, name: &str) -> &[String] {
        self.values.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn set_parsed(&mut self, request: impl Any + Send + Sync) {
        self.parsed = Some(Arc::new(request));
    }

    pub(crate) fn parsed<T: Any>(&self) -> Option<&T> {
        self.parsed.as_ref()?.downcast_ref()
    }
}
