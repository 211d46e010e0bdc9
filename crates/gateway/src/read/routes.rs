//! The lists of routes and upstreams, below `/_ringfence`.
use crate::{
    cluster::{Cluster, rejection},
    config::{Auth, Config, Route, Upstream},
    request::{Address, Via},
    syntax::exec::{Entrance, Entrances},
};
use axum::{
    Json,
    response::{IntoResponse, Response},
};
use ringfence_protocol::{
    Problem, Reason, Scope,
    gateway::{GatewayRead, ReadAccess},
};
use serde_json::json;

/// Returns the run's `allow` list, if it has one.
pub(crate) async fn allow_list(cluster: &Cluster<'_>) -> Result<Option<Vec<Scope>>, Problem> {
    let request = GatewayRead {
        resource: None,
        route: Reason::shortened("GET /_ringfence/routes"),
        despite_unknown: true,
        is_tracked: false,
        sources: Vec::new(),
        access: ReadAccess::Whole,
        drops_positions: false,
    };
    Ok(cluster.call(&request).await.map_err(|error| rejection(&error))?.allow)
}

/// Whether an `allow` list covers any resource of a route.
pub(crate) fn may_reach(allow: Option<&[Scope]>, route: &Route) -> bool {
    let has_wildcard = route.path.contains("{*") || (route.tool.is_some() && route.resource.contains('{'));
    allow.is_none_or(|allow| allow.iter().any(|scope| may_cover(scope, &route.resource, has_wildcard)))
}

/// Lists the HTTP and SSH routes that the run's `allow` list can reach, with the paths that work at this address.
pub(crate) async fn list_routes(
    cluster: &Cluster<'_>,
    config: &Config,
    address: Option<Address<'_>>,
) -> Result<Response, Problem> {
    let (allow, mut routes) = (allow_list(cluster).await?, Vec::new());
    for (name, upstream) in &config.upstreams {
        let shares_host = |own: &Upstream| own.hosts.iter().any(|host| upstream.hosts.contains(host));
        let prefix = match address {
            None => format!("/{name}"),
            Some(own) if own.name == name || (own.via == Via::Host && shares_host(own.upstream)) => {
                Address { name, upstream, ..own }.prefix()
            }
            Some(_) => continue,
        };

        for route in upstream.routes.iter().filter(|route| !route.is_disabled && route.tool.is_none()) {
            if may_reach(allow.as_deref(), route) {
                let mut listed = json!({
                    "method": route.method, "path": format!("{prefix}{}", route.path), "description": route.description,
                    "protocol": if route.exec.is_some() { "ssh" } else { "http" }, "resource": route.resource,
                    "action": route.action, "params": route.params, "query": route.query, "approval": upstream.approval,
                });
                if upstream.is_transparent() {
                    listed["mode"] = json!(upstream.mode);
                }
                if !route.when.is_empty() {
                    listed["when"] = json!(route.when);
                }
                if route.is_read() != matches!(route.method.as_str(), "GET" | "HEAD") {
                    listed["kind"] = if route.is_read() { "read" } else { "write" }.into();
                }
                routes.push(listed);
            }
        }
    }
    Ok(Json(json!({"routes": routes, "allow": allow})).into_response())
}

/// Lists the upstreams that a host name selects.
pub(crate) fn list_upstreams(config: &Config, query: Option<&str>) -> Response {
    let entrance = |(name, upstream): (&String, &Upstream)| {
        Some(Entrance {
            name: name.clone(),
            preset: upstream.preset.map(|preset| preset.to_string()),
            hosts: upstream.hosts.clone(),
            url: upstream.client_url()?,
            region: if let Some(Auth::AwsSigv4(aws)) = &upstream.auth {
                Some(aws.region.clone())
            } else {
                None
            },
        })
    };
    let origin = |upstream: &Upstream| {
        let url: http::Uri =
            upstream.mcp.as_ref().map_or(Some(&upstream.url), |mcp| mcp.url.as_ref())?.parse().ok()?;
        Some(format!("{}://{}", url.scheme()?, url.authority()?.as_str().rsplit('@').next()?))
    };
    let origins = config
        .upstreams
        .values()
        .filter(|_| query == Some(crate::syntax::exec::WITH_ORIGINS))
        .filter_map(origin)
        .collect();
    Json(Entrances { origins, upstreams: config.upstreams.iter().filter_map(entrance).collect() })
        .into_response()
}

fn may_cover(scope: &Scope, template: &str, has_wildcard: bool) -> bool {
    let (own, parts) = (scope.resource().split('/'), template.split('/'));
    let fits = match own.clone().count().cmp(&parts.clone().count()) {
        std::cmp::Ordering::Less => scope.is_subtree(),
        std::cmp::Ordering::Equal => true,
        std::cmp::Ordering::Greater => has_wildcard,
    };
    fits && own.zip(parts).all(|(own, part)| own == part || part.contains('{'))
}
