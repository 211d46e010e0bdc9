//! Reads that give an overview of a tenant. People poll them, so their cost does not grow with the number of leases.
use crate::{
    access::Subject,
    collections::scope_map::ScopeMap,
    lease::lessor::{
        blockers::Blocker, index::pool_waiters::MemberQueue, records::TenantRecord, roots::RootFinder,
    },
    limits::MAX_LISTED_BLOCKERS,
    operation::state::tables::{ApprovalIndex, OperationIndex},
    outcome::Refusal,
    permission::Permission,
    read::start_after,
    state::{Now, State},
};
use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::{iter::from_fn, ops::Bound};
use ringfence_protocol::{
    LeaseId, OperationState, Scope,
    api::{ApprovalState, QueuedLease, ScopeEntry, TenantSummary, Waiter},
};

/// Number of approvals or operations at which a summary stops counting.
const MAX_SUMMARY_COUNT: usize = 1000;
/// Number of holders or waiters at which a scope listing stops counting.
const MAX_SCOPE_COUNT: usize = 100;
/// Maximum number of holders, and of waiters, listed for a scope.
const MAX_LISTED: usize = 20;
/// Maximum number of scopes that one search examines.
const MAX_SEARCHED: usize = 20_000;

/// The members of a tenant's pools, with their waiters.
type Members = ScopeMap<MemberQueue>;

/// A query for the scopes that are held or awaited.
#[derive(Debug, Clone, Copy)]
pub struct ScopeQuery<'a> {
    /// The text with which scopes must start.
    pub prefix: &'a str,
    /// Text that scopes must contain, in any case. Without it, scopes with a further `/` after the prefix are
    /// grouped.
    pub contains: Option<&'a str>,
    /// Inclusive lower bound, from the previous page.
    pub from: &'a str,
    /// Maximum number of entries.
    pub limit: usize,
}

/// The work of one tenant that needs a person. The counts stop at 1,000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    /// Number of operations with an unknown outcome, apart from gateway writes that have settled.
    pub unknown_operations: u64,
    /// Number of pending approvals.
    pub pending_approvals: u64,
    /// Time until the first of those expires, in milliseconds.
    pub next_expiry_ms: Option<u64>,
}

impl State {
    /// Returns the backlog of each tenant that has operations or approvals.
    pub fn backlogs(&self) -> impl Iterator<Item = (&ringfence_protocol::Tenant, Backlog)> {
        self.operations.tenants().map(|tenant| {
            let unknown =
                self.operations.listed(OperationIndex::State(tenant.clone(), OperationState::Unknown), None);
            let pending = || {
                self.operations
                    .approvals_listed(ApprovalIndex::State(tenant.clone(), ApprovalState::Pending), None)
                    .take(MAX_SUMMARY_COUNT)
            };
            (
                tenant,
                Backlog {
                    unknown_operations: unknown
                        .filter(|operation| !operation.is_settled)
                        .take(MAX_SUMMARY_COUNT)
                        .count() as u64,
                    pending_approvals: pending().count() as u64,
                    next_expiry_ms: pending()
                        .map(|(_, record)| record.until_ms.saturating_sub(self.log_ms))
                        .min(),
                },
            )
        })
    }

    /// Counts what a tenant has in progress.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_summary(&self, subject: &Subject) -> Result<TenantSummary, Refusal> {
        let (tenant, record) = self.record_of(subject, Permission::ReadTenant)?;
        let pending = ApprovalIndex::State(tenant.clone(), ApprovalState::Pending);
        let pending = self.operations.approvals_listed(pending, None).take(MAX_SUMMARY_COUNT);
        let (pending_approvals, newest_pending_approval) =
            pending.fold((0, None), |(count, _), (id, _)| (count + 1, Some(id)));
        let unknown =
            self.operations.listed(OperationIndex::State(tenant.clone(), OperationState::Unknown), None);
        let usage = record.map(|record| record.uses).unwrap_or_default();
        Ok(TenantSummary {
            pending_approvals,
            newest_pending_approval,
            unknown_operations: unknown.take(MAX_SUMMARY_COUNT).count() as u64,
            held_leases: usage.leases - usage.waiting,
            waiting_leases: usage.waiting,
            active_runs: record.map_or(0, |record| record.active_runs),
            freeze_reason: self.freeze_reason(tenant).cloned(),
        })
    }

    /// Lists held or awaited scopes in byte order, and returns the lower bound of the next page, if any.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_scopes(
        &self,
        subject: &Subject,
        query: ScopeQuery<'_>,
        now: Now,
    ) -> Result<(Vec<ScopeEntry>, Option<String>), Refusal> {
        let (tenant, Some(record)) = self.record_of(subject, Permission::ReadTenant)? else {
            return Ok((Vec::new(), None));
        };
        let no_members = Members::default();
        let members = self.lessor.awaited_members(tenant).unwrap_or(&no_members);
        let mut entries = Vec::new();
        let mut scopes = scopes_from(record, members, query.from.max(query.prefix));
        let mut examined = 0;
        while let Some(scope) = scopes.next() {
            let Some(rest) = scope.as_str().strip_prefix(query.prefix) else { break };
            if entries.len() == query.limit || examined == MAX_SEARCHED {
                return Ok((entries, Some(scope.to_string())));
            }
            examined += 1;
            match (query.contains, rest.find('/')) {
                (Some(text), _) if !contains_in_any_case(scope.as_str(), text) => {}
                (None, Some(slash)) => {
                    let parent = &scope.as_str()[..query.prefix.len() + slash];
                    entries.push(group(record, members, format!("{parent}/")));
                    // `0` follows `/`, so this skips the group.
                    scopes = scopes_from(record, members, &format!("{parent}0"));
                }
                (Some(_), _) | (None, None) => entries.push(self.leaf(record, members, scope, now)),
            }
        }
        Ok((entries, None))
    }

    fn leaf(&self, record: &TenantRecord, members: &Members, scope: &Scope, now: Now) -> ScopeEntry {
        let holders = || record.index.held().get(scope).into_iter().flat_map(|holders| holders.iter());
        let fixed = record.queues.get(scope).into_iter().flat_map(|queue| queue.iter());
        let of_pools = members.get(scope).into_iter().flat_map(|queue| queue.iter());
        let mut queue: Vec<_> = fixed.map(|(seq, _, entry)| (seq, entry.lease)).collect();
        queue.extend(of_pools.map(|(seq, lease)| (*seq, *lease)));
        queue.sort_unstable();

        let waiters = (1..).zip(&queue).take(MAX_LISTED).filter_map(|(position, &(_, lease))| {
            let waiter = self.lessor.waiter(lease)?;
            let mode = waiter.entries().find(|entry| entry.scope == *scope)?.mode;
            Some(Waiter { lease, run: waiter.run, scope: scope.clone(), mode, position })
        });
        ScopeEntry {
            path: scope.to_string(),
            group: false,
            held: holders().take(MAX_SCOPE_COUNT).count() as u64,
            waiting: queue.len() as u64,
            holders: holders()
                .take(MAX_LISTED)
                .filter_map(|(_, id)| self.lessor.holder(scope, id, now))
                .collect(),
            waiters: waiters.collect(),
        }
    }

    /// Lists the tenant's waiting leases with IDs above `after`, in ID order, with their blockers. Each item is built
    /// when it is needed.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn read_queue<'a>(
        &'a self,
        subject: &'a Subject,
        scope: Option<&'a Scope>,
        after: Option<LeaseId>,
        now: Now,
    ) -> Result<impl Iterator<Item = QueuedLease> + 'a, Refusal> {
        let (tenant, record) = self.record_of(subject, Permission::ReadTenant)?;
        let own = usize::try_from(record.map_or(0, |record| record.uses.waiting)).unwrap_or(usize::MAX);
        let waiters = self.lessor.waiters().range((start_after(after), Bound::Unbounded));
        let waiters = waiters.filter(move |(_, waiter)| waiter.tenant == *tenant).take(own).filter(
            move |(_, waiter)| {
                scope.is_none_or(|scope| waiter.entries().any(|entry| entry.scope.overlaps(scope)))
            },
        );
        let mut finder = RootFinder::new(&self.lessor);
        Ok(waiters.filter_map(move |(id, _)| {
            let describe = |blockers: &[Blocker<'_>]| -> Vec<_> {
                let listed = blockers.iter().take(MAX_LISTED_BLOCKERS);
                listed.filter_map(|blocker| self.lessor.conflict(*blocker, self.log_ms)).collect()
            };
            let blockers = finder.blockers_of(*id);
            let is_truncated = blockers.len() > MAX_LISTED_BLOCKERS;
            let mut queued = QueuedLease::new(self.view(*id, now)?, describe(blockers), is_truncated);
            queued.roots = describe(&finder.roots_of(*id));
            Some(queued)
        }))
    }
}

/// Returns the scopes from `from` on that are held or awaited, in order and without duplicates.
fn scopes_from<'a>(
    record: &'a TenantRecord,
    members: &'a Members,
    from: &str,
) -> impl Iterator<Item = &'a Scope> + use<'a> {
    let range = (Bound::Included(from), Bound::Unbounded);
    let mut held = record.index.held().nodes().range::<str, _>(range).map(|(scope, _)| scope).peekable();
    let mut awaited = record.queues.nodes().range::<str, _>(range).map(|(scope, _)| scope).peekable();
    let mut members = members.nodes().range::<str, _>(range).map(|(scope, _)| scope).peekable();
    from_fn(move || {
        let next = *held.peek().into_iter().chain(awaited.peek()).chain(members.peek()).min()?;
        members.next_if_eq(&next);
        held.next_if_eq(&next);
        awaited.next_if_eq(&next);
        Some(next)
    })
}

fn group(record: &TenantRecord, members: &Members, path: String) -> ScopeEntry {
    let parent = path.trim_end_matches('/');
    let holders = record.index.held().below(parent).flat_map(|(_, holders)| holders.iter());
    let fixed =
        record.queues.below(parent).flat_map(|(_, queue)| queue.iter().map(|(_, _, entry)| entry.lease));
    let of_pools = members.below(parent).flat_map(|(_, queue)| queue.values().copied());

    // A request for a pool is in the queue of each member, and counts once.
    let mut seen = BTreeSet::new();
    let waiters = fixed.chain(of_pools).filter(|lease| seen.insert(*lease));
    let (held, waiting) = (holders.take(MAX_SCOPE_COUNT).count(), waiters.take(MAX_SCOPE_COUNT).count());
    let (held, waiting) = (held as u64, waiting as u64);
    ScopeEntry { path, group: true, held, waiting, holders: Vec::new(), waiters: Vec::new() }
}

fn contains_in_any_case(scope: &str, text: &str) -> bool {
    text.is_empty()
        || scope.as_bytes().windows(text.len()).any(|window| window.eq_ignore_ascii_case(text.as_bytes()))
}
