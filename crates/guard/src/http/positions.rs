//! A route's use of read positions.
use super::{position_options::DisregardsIndependent, route::Route};

/// Makes each write check positions. A read has the `ETag` of its whole resource, so it is direct unless another read is
/// declared to show more.
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
pub(super) fn apply_defaults(routes: &mut [Route]) {
    let family = |resource: &'static str| -> Vec<&str> {
        resource.split('/').map(|segment| if segment.contains('{') { "{}" } else { segment }).collect()
    };
    let direct_reads = routes.iter().filter(|route| route.is_read() && route.positions.is_direct);
    let direct_families: Vec<_> = direct_reads.map(|route| family(route.resource)).collect();

    for route in routes.iter_mut().filter(|route| !route.is_read()) {
        route.positions.is_checked = !route.positions.is_declined;
    }
    // A read that is named by its response can be of any family.
    if !routes.iter().any(|route| route.positions.is_checked)
        || routes.iter().any(Route::is_named_by_response)
    {
        return;
    }
    for route in routes.iter_mut().filter(|route| route.is_read()) {
        route.positions.is_direct |= !direct_families.contains(&family(route.resource));
    }
}

impl Route {
    /// Declares a [direct](Self::direct) read whose URL does not name its resource, for example because it has a slug.
    ///
    /// The handler names the resource in the response header `Ringfence-Resource`.
    #[must_use]
    pub fn named_by_response(path: &'static str) -> Self {
        Self::read(path, "").direct()
    }

    pub(super) fn is_named_by_response(&self) -> bool {
        self.is_read() && self.resource.is_empty()
    }

    /// Checks every resource in which the write inserts, updates or deletes a row against the caller's read positions.
    ///
    /// A version is then optional, and the resource can be a fixed name. This is the default under `ProtectLayer`, and
    /// no other layer supports it.
    #[must_use]
    pub const fn positions(mut self) -> Self {
        (self.positions.is_checked, self.positions.is_declined) = (true, false);
        self
    }

    /// Compares only the version of the write's own resource. Its other rows are then checked only against the grant.
    #[must_use]
    pub const fn without_positions(mut self) -> Self {
        (self.positions.is_checked, self.positions.is_declined) = (false, true);
        self
    }

    /// Declares that a read shows all of its resource, so that it resolves a conflict on that resource.
    ///
    /// If a resource has no such read, all of its reads count as one. On a write, this requires such a read of the write's own resource.
    #[must_use]
    pub const fn direct(mut self) -> Self {
        self.positions.is_direct = true;
        self
    }

    /// Lets the commands for which `function` is true, and their approvals, disregard changes of independent columns.
    ///
    /// The function gets the handler's validated input. Such a write is rejected if it changes one of those columns.
    #[must_use]
    pub const fn disregards_independent(mut self, function: DisregardsIndependent) -> Self {
        self.positions.disregards_independent = Some(function);
        self
    }
}
