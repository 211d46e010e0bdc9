//! The resources and actions of a service, from its discovery document.
use super::template::Template;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

/// The actions that a guard finds in the changed rows of a protected table.
const ROW_ACTIONS: [&str; 3] = ["create", "edit", "delete"];

/// Resources of one form, and the actions that writes can have on them.
#[derive(Debug)]
pub(super) struct Writes {
    pub(super) resources: Template,
    pub(super) actions: BTreeSet<String>,
    /// A route whose handler chooses the action, so that `actions` may be incomplete.
    pub(super) open_route: Option<String>,
}

#[derive(Deserialize)]
struct Document {
    routes: Vec<Route>,
    #[serde(default)]
    tables: Vec<String>,
}

#[derive(Deserialize)]
struct Route {
    method: String,
    path: String,
    resource: String,
    action: Option<String>,
    #[serde(default)]
    further_actions: Vec<String>,
    #[serde(default)]
    covers: Vec<String>,
}

impl Route {
    fn actions(&self) -> impl Iterator<Item = String> {
        self.action.iter().chain(&self.further_actions).cloned()
    }
}

pub(super) fn writes_of(document: Value) -> Result<Vec<Writes>, String> {
    if document.get("tables").is_some_and(Value::is_null) {
        return Err(
            "the guard did not list its protected tables; pass the token of an agent's account with \
            --token-file, and check that the service reaches its database and its cluster"
                .to_owned(),
        );
    }
    let Document { routes, tables } = serde_json::from_value(document).map_err(|error| {
        format!("not a discovery document: {error}; pass the response to `GET /.well-known/ringfence-guard`")
    })?;
    if routes.is_empty() {
        return Err("the guard publishes no route; declare its routes".to_owned());
    }

    let mut writes = Vec::new();
    for route in &routes {
        let open_route = route.action.is_none().then(|| format!("{} {}", route.method, route.path));
        writes.extend([&route.resource].into_iter().chain(&route.covers).map(|template| Writes {
            resources: Template::parse(template, &route.path),
            actions: route.actions().collect(),
            open_route: open_route.clone(),
        }));
    }

    // A handler can change any table, and its route's actions then apply to those rows too.
    let actions: BTreeSet<_> =
        routes.iter().flat_map(Route::actions).chain(ROW_ACTIONS.map(str::to_owned)).collect();
    writes.extend(tables.iter().map(|template| Writes {
        resources: Template::parse(template, ""),
        actions: actions.clone(),
        open_route: None,
    }));
    Ok(writes)
}
