//! The cluster and tenant to which a grant, a high-water mark or a record belongs.
use ringfence_protocol::{Tenant, id::ClusterId};

/// A fencing namespace. Fences from different clusters or tenants are never compared.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Realm {
    /// The cluster.
    pub cluster: ClusterId,
    /// The tenant.
    pub tenant: Tenant,
}
