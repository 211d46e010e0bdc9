//! The routes that a `GuardedRouter` will declare to the guard.
use super::paths::{self, Row};
use crate::http::{Route, protected::classify::Classify};
use http::Method;
use ringfence_protocol::Action;

/// A write's resource and action depend on its whole path and on the reads, so they are derived only at the end.
#[derive(Debug, Clone, Default)]
pub(super) struct RouteTable {
    reads: Vec<Read>,
    writes: Vec<Write>,
    unguarded: Vec<(Method, String)>,
    pub(super) endpoints: Vec<(String, Classify)>,
    /// Whether the router's last call has added a write, which is then the one that `with` means.
    ends_with_write: bool,
}

#[derive(Debug, Clone)]
struct Read {
    path: String,
    /// `None` if the response names the resource.
    resource: Option<String>,
}

#[derive(Debug, Clone)]
struct Write {
    method: Method,
    path: String,
    /// Its path is empty, as are its resource and action unless the service has chosen them.
    options: Route,
}

impl RouteTable {
    pub(super) fn add_read(&mut self, path: &str, resource: Option<&str>) {
        self.reads.push(Read { path: path.to_owned(), resource: resource.map(str::to_owned) });
    }

    pub(super) fn add_write(&mut self, method: Method, path: &str) {
        let options = Route::write(method.clone(), "", "", "");
        self.writes.push(Write { method, path: path.to_owned(), options });
        self.ends_with_write = true;
    }

    pub(super) fn add_endpoint(&mut self, path: &str, classify: Classify, writes: Vec<Route>) {
        self.endpoints.push((path.to_owned(), classify));
        let write = |options| Write { method: Method::POST, path: path.to_owned(), options };
        self.writes.extend(writes.into_iter().map(write));
    }

    pub(super) fn add_unguarded(&mut self, method: Method, path: &str) {
        self.unguarded.push((method, path.to_owned()));
    }

    #[track_caller]
    pub(super) fn change_last_write(&mut self, change: impl FnOnce(Route) -> Route) {
        assert!(
            self.ends_with_write,
            "`with` does not follow a write; call it directly after `post`, `put`, `patch`, `delete` or `effect`"
        );
        let write = self.writes.last_mut().expect("a write has been added");
        write.options = change(write.options.clone());
    }

    pub(super) fn change_writes(&mut self, change: impl Fn(Route) -> Route) {
        for write in &mut self.writes {
            write.options = change(write.options.clone());
        }
    }

    /// Returns the table after a call that has not added a write.
    pub(super) fn settled(self) -> Self {
        Self { ends_with_write: false, ..self }
    }

    pub(super) fn under(mut self, prefix: &str) -> Self {
        let reads = self.reads.iter_mut().map(|read| &mut read.path);
        let writes = self.writes.iter_mut().map(|write| &mut write.path);
        let unguarded = self.unguarded.iter_mut().map(|(_, path)| path);
        for path in
            reads.chain(writes).chain(unguarded).chain(self.endpoints.iter_mut().map(|(path, _)| path))
        {
            *path = paths::nested(prefix, path);
        }
        self
    }

    pub(super) fn merge(mut self, other: Self) -> Self {
        self.reads.extend(other.reads);
        self.writes.extend(other.writes);
        self.unguarded.extend(other.unguarded);
        self.endpoints.extend(other.endpoints);
        self.settled()
    }

    pub(super) fn row_resources(&self) -> Vec<String> {
        self.reads.iter().filter_map(|read| read.resource.clone()).collect()
    }

    pub(super) fn unguarded(&self) -> Vec<(Method, &'static str)> {
        self.unguarded.iter().map(|(method, path)| (method.clone(), leak(path))).collect()
    }

    pub(super) fn routes(&self, prefix: &str) -> Vec<Route> {
        let rows: Vec<_> = self.reads.iter().filter_map(Read::row).collect();
        let writes = self.writes.iter().map(|write| write.route(&rows, prefix));
        self.reads.iter().map(Read::route).chain(writes).map(Route::escaped).collect()
    }
}

impl Read {
    fn row(&self) -> Option<Row<'_>> {
        Some(Row { path: &self.path, resource: self.resource.as_deref()? })
    }

    fn route(&self) -> Route {
        match &self.resource {
            Some(resource) => Route::read(leak(&self.path), leak(resource)).direct(),
            None => Route::named_by_response(leak(&self.path)),
        }
    }
}

impl Write {
    fn route(&self, rows: &[Row<'_>], prefix: &str) -> Route {
        let Self { method, path, options } = self;
        let (resource, action) = match options.operation {
            Some(name) => (format!("{prefix}/@{name}"), name.to_owned()),
            None => paths::names_of(method, path, rows, prefix),
        };
        let resource = if options.resource.is_empty() { leak(&resource) } else { options.resource };
        let action = options.action.filter(|chosen| !chosen.is_empty()).unwrap_or_else(|| leak(&action));
        assert!(
            action.parse::<Action>().is_ok(),
            "{method} {path} has the invalid action `{action}`; choose one of 1 to 64 characters from \
             `A-Z a-z 0-9 . _ : -` with `.with(|route| route.action(…))`"
        );

        let mut route = options.clone().resource(resource).action(action);
        (route.method, route.path) = (method.clone(), leak(path));
        route
    }
}

/// `Route` has static strings, and an application is built once.
fn leak(text: &str) -> &'static str {
    text.to_owned().leak()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "route.action(…)")]
    fn a_path_that_is_too_long_for_an_action_is_rejected_with_the_remedy() {
        let mut table = RouteTable::default();
        table.add_read("/{id}", Some("shop/products/{id}"));
        table.add_write(Method::POST, &format!("/{{id}}/{}", "a".repeat(60)));
        table.routes("shop");
    }
}
