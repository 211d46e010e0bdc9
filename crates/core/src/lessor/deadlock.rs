//! Deadlock detection in the wait-for graph.
//!
//! A run keeps its leases while it waits, so it can finish only if each of its waiters can be granted. A waiter can be
//! granted if the runs that block its fixed scopes can finish, and so can those that block *one* member of its pool.
//! Lock delays and automatic leases end on their own, and so block nothing here.
//!
//! A search starts with the requests of one run, the *suspect*, and follows only what they need. It marks each node
//! that can finish without the suspect, and stops as soon as those requests are marked. If it runs out of steps, it
//! assumes that the rest can finish, so it never reports a deadlock that does not exist.
use super::{
    Lessor,
    blockers::LeaseRequestRef,
    handoff::Rechecks,
    index::{holders::Holders, wait_queue::Seq},
    records::WaiterRecord,
    work::Budget,
};
use alloc::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    vec,
    vec::Vec,
};
use ringfence_protocol::{LeaseId, RunId, Scope, api::WriteSetEntry, problem::WaitsFor};
use smallvec::SmallVec;

/// Number of a run's entries that are examined to show that no request waits for it.
const MAX_EXAMINED_ENTRIES: usize = 1024;

impl Lessor {
    /// Returns the wait-for cycle that queueing the request would create, starting and ending at the requesting run.
    pub(crate) fn find_cycle<'a>(&'a self, request: LeaseRequestRef<'a>) -> Option<Vec<WaitsFor>> {
        if !self.rules.finds_exact_deadlocks {
            return self.find_cycle_through_any_member(request);
        }
        if !self.may_be_awaited(request.run) {
            return None;
        }

        let mut search = Search::new(self, request.run, [Subject::Request(request, None)]);
        let last = search.next_cycle()?;
        Some(search.trace(last))
    }

    /// Returns the waiters to reject in order to break the cycles through a run. Their removal can uncover further
    /// cycles, so the caller searches again unless there are none.
    pub(crate) fn deadlocked_waiters(&self, run: RunId) -> Vec<LeaseId> {
        // A run that has got every member of its waiter's pool would wait for itself.
        let budget = self.search_budget();
        let waiters = self.waiters_of(run).take_while(|_| !self.has_spent(budget));
        let without_member: Vec<_> =
            waiters.filter(|(_, waiter)| self.has_no_member(waiter)).map(|(lease, _)| lease).collect();
        if !without_member.is_empty() || self.waiters_of(run).next().is_none() || !self.may_be_awaited(run) {
            return without_member;
        }

        // The runs that wait for this one give way, so that an emergency keeps its own requests.
        let mut search = Search::new(self, run, self.requests_of(run));
        let mut victims = Vec::new();
        while let Some(last) = search.next_cycle() {
            victims.extend(search.reject_waiter_of(last));
        }
        victims
    }

    /// Schedules a search if a waiting run now blocks members of pools, or can no longer use some of its own.
    ///
    /// With fixed scopes alone, every edge of the graph exists from the moment that a request is queued. But a member
    /// can go to a later request.
    pub(super) fn note_new_scopes(&self, run: RunId, scopes: &[WriteSetEntry], rechecks: &mut Rechecks) {
        if !self.rules.finds_exact_deadlocks {
            return self.suspect_after_any_change(run, rechecks);
        }
        if !self.pool_waiters.is_empty()
            && let Some(record) = self.runs.get(&run).filter(|record| !record.waiting.is_empty())
            && scopes.iter().any(|it| self.member_queues(&record.tenant, &it.scope).next().is_some())
        {
            rechecks.suspect(run);
        }
    }

    /// Returns the requests that a run has queued itself.
    pub(super) fn waiters_of(&self, run: RunId) -> impl Iterator<Item = (LeaseId, &WaiterRecord)> {
        let waiting = self.runs.get(&run).into_iter().flat_map(|record| &record.waiting);
        waiting
            .inspect(|_| self.meter.add(2))
            .filter(|lease| !self.is_automatic(**lease))
            .filter_map(|lease| Some((*lease, self.waiters.get(lease)?)))
    }

    fn requests_of(&self, run: RunId) -> impl Iterator<Item = Subject<'_>> {
        self.waiters_of(run).map(|(lease, waiter)| Subject::Request(waiter.as_request(), Some(lease)))
    }

    pub(super) fn has_no_member(&self, waiter: &WaiterRecord) -> bool {
        !waiter.attributes.pool.is_empty() && self.usable_members(waiter.as_request()).next().is_none()
    }

    /// Returns `false` if no request waits for a run, which is then in no cycle. So the usual case needs no search.
    fn may_be_awaited(&self, run: RunId) -> bool {
        let Some(record) = self.runs.get(&run) else { return false };
        let Some(tenant) = self.tenants.get(&record.tenant) else { return false };

        // A holder is ahead of all waiters.
        let held = record.leases.iter().filter_map(|lease| Some((None, &self.leases.get(lease)?.write_set)));
        let waiting = self.waiters_of(run).map(|(_, waiter)| (Some(waiter.seq), &waiter.write_set));
        let entries = held.chain(waiting).flat_map(|(seq, entries)| entries.iter().map(move |it| (seq, it)));

        let budget = self.loop_budget();
        entries.enumerate().any(|(examined, (seq, entry))| {
            let is_last = |last: Option<Seq>| last <= seq && !self.has_spent(budget);
            examined == MAX_EXAMINED_ENTRIES
                || !self.meter.overlapping(&tenant.queues, &entry.scope).all(|(_, it)| is_last(it.last()))
                || !self
                    .member_queues(&record.tenant, &entry.scope)
                    .all(|(_, it)| is_last(it.last_key().copied()))
        })
    }
}

/// The thing that a node of the graph stands for.
#[derive(Clone, Copy)]
enum Subject<'a> {
    /// The requests with which the search starts. It needs all of them.
    Start,
    /// Needs all of its waiters.
    Run(RunId),
    /// A waiter with its ID, or a new request. It needs the blockers of its fixed scopes, and its pool.
    Request(LeaseRequestRef<'a>, Option<LeaseId>),
    /// Needs any one member. The request's `pool` has those that the search has not yet tried.
    Pool(LeaseRequestRef<'a>),
    /// Needs the blockers of one member.
    Member(LeaseRequestRef<'a>),
    /// Needs all holders of a scope. Its waiters share this node, so that they do not each list the holders.
    Holders(&'a Scope, &'a Holders),
}

type NodeId = usize;
const START: NodeId = 0;
/// The suspect never counts as able to finish, because that is the question.
const SUSPECT: NodeId = 1;

struct Node<'a> {
    subject: Subject<'a>,
    needs: SmallVec<[Edge<'a>; 2]>,
    needed_by: SmallVec<[NodeId; 2]>,
    /// Number of further nodes in `needs` that must be able to finish.
    missing: usize,
    can_finish: bool,
    /// The node from which the walk for cycles has reached this one, and the edge that it followed.
    reached_from: Option<(NodeId, Edge<'a>)>,
}

#[derive(Clone, Copy)]
struct Edge<'a> {
    to: NodeId,
    /// The blocking lease and its scope, if the edge leads to a run.
    blocker: Option<(LeaseId, &'a Scope)>,
}

struct Search<'a> {
    lessor: &'a Lessor,
    suspect: RunId,
    budget: Budget,
    nodes: Vec<Node<'a>>,
    runs: BTreeMap<RunId, NodeId>,
    scopes: BTreeMap<&'a Scope, NodeId>,
    /// Nodes whose needs are not yet known, nearest first.
    unexplored: VecDeque<NodeId>,
    /// Pools with untried members. The first member can usually become free, so the others come last.
    pools: VecDeque<NodeId>,
    /// Blocked nodes that the walk for cycles has reached, but not yet left.
    frontier: VecDeque<NodeId>,
}

// Building the graph.
impl<'a> Search<'a> {
    fn new(lessor: &'a Lessor, suspect: RunId, requests: impl IntoIterator<Item = Subject<'a>>) -> Self {
        let mut search = Self {
            lessor,
            suspect,
            budget: lessor.search_budget(),
            nodes: vec![Node::of(Subject::Start), Node::of(Subject::Run(suspect))],
            runs: BTreeMap::from([(suspect, SUSPECT)]),
            scopes: BTreeMap::new(),
            unexplored: VecDeque::new(),
            pools: VecDeque::new(),
            frontier: VecDeque::from([START]),
        };
        for request in requests {
            search.need_new(START, request);
        }
        search.explore_all();
        search
    }

    fn explore_all(&mut self) {
        while !self.nodes[START].can_finish && !self.is_spent() {
            if let Some(node) = self.unexplored.pop_front() {
                self.explore(node);
            } else if let Some(pool) = self.pools.pop_front() {
                self.try_next_member(pool);
            } else {
                return;
            }
        }

        while !self.nodes[START].can_finish
            && let Some(node) = self.unexplored.pop_front().or_else(|| self.pools.pop_front())
        {
            self.mark_able_to_finish(node);
        }
    }

    fn is_spent(&self) -> bool {
        self.lessor.has_spent(self.budget)
    }

    /// Adds what a node needs. Needs that are left out for lack of steps count as met.
    fn explore(&mut self, node: NodeId) {
        match self.nodes[node].subject {
            Subject::Start => {}
            Subject::Run(run) => {
                self.lessor.requests_of(run).for_each(|request| self.need_new(node, request));
            }
            Subject::Request(request, _) | Subject::Member(request) => {
                request.write_set.iter().for_each(|entry| self.need_blockers(node, request, entry));
                if !request.pool.is_empty() {
                    self.need_new(node, Subject::Pool(request));
                }
            }
            Subject::Pool(_) => return self.try_next_member(node),
            Subject::Holders(scope, holders) => self.need_holders(node, scope, holders),
        }
        if self.nodes[node].missing == 0 {
            self.mark_able_to_finish(node);
        }
    }

    fn try_next_member(&mut self, pool: NodeId) {
        let Node { subject: Subject::Pool(request), can_finish: false, .. } = self.nodes[pool] else {
            return;
        };
        let Some((member, untried)) = request.pool.split_first() else { return };
        self.nodes[pool].subject = Subject::Pool(LeaseRequestRef { pool: untried, ..request });

        if self.lessor.is_usable(request, member) {
            self.need_new(pool, Subject::Member(request.for_member(member)));
        }
        self.nodes[pool].missing = 1;
        if !untried.is_empty() {
            self.pools.push_back(pool);
        }
    }

    fn need_blockers(&mut self, node: NodeId, request: LeaseRequestRef<'a>, entry: &'a WriteSetEntry) {
        let (lessor, budget) = (self.lessor, self.budget);
        let Some(tenant) = lessor.tenants.get(request.tenant) else { return };

        let held = lessor.meter.overlapping(tenant.index.held(), &entry.scope);
        for (scope, holders) in held.take_while(|_| !lessor.has_spent(budget)) {
            // All holders of a scope use the same mode, so either all of them conflict or none does.
            if !holders.conflicts_with(entry.mode) {
                continue;
            }
            // A direct edge shows which waiter closes a cycle.
            for lease in holders.of(self.suspect) {
                self.need_run(node, self.suspect, lease, scope);
            }
            if let Holders::Many(..) = holders {
                let new = self.nodes.len();
                let to = *self.scopes.entry(scope).or_insert(new);
                if to == new {
                    self.add(Subject::Holders(scope, holders));
                }
                self.link(node, Edge { to, blocker: None });
            } else {
                self.need_holders(node, scope, holders);
            }
        }

        // All earlier conflicting waiters are reachable through the immediate predecessors, unless one is automatic.
        let seq = request.seq.unwrap_or(Seq::MAX);
        let queues = lessor.meter.overlapping(&tenant.queues, &entry.scope);
        for (scope, queue) in queues.take_while(|_| !lessor.has_spent(budget)) {
            let mut has_automatic = false;
            for (_, queued) in queue.immediate_predecessors(seq, entry.mode) {
                has_automatic |= lessor.is_automatic(queued.lease);
                self.need_run(node, queued.run, queued.lease, scope);
            }
            if has_automatic {
                for (_, queued) in queue.ahead(seq, entry.mode) {
                    self.need_run(node, queued.run, queued.lease, scope);
                }
            }
        }
    }

    fn need_holders(&mut self, node: NodeId, scope: &'a Scope, holders: &'a Holders) {
        for (run, lease) in holders.iter() {
            if self.is_spent() {
                return;
            }
            if run != self.suspect {
                self.need_run(node, run, lease, scope);
            }
        }
    }

    fn need_run(&mut self, node: NodeId, run: RunId, lease: LeaseId, scope: &'a Scope) {
        self.lessor.meter.add(2);
        if self.lessor.is_automatic(lease) {
            return;
        }

        let to = match self.runs.entry(run) {
            Entry::Occupied(known) => *known.get(),
            // Most holders wait for nothing.
            Entry::Vacant(_) if self.lessor.run(run).is_none_or(|run| run.waiting.is_empty()) => return,
            Entry::Vacant(unknown) => {
                unknown.insert(self.nodes.len());
                self.add(Subject::Run(run))
            }
        };
        self.link(node, Edge { to, blocker: Some((lease, scope)) });
    }

    fn need_new(&mut self, node: NodeId, subject: Subject<'a>) {
        let to = self.add(subject);
        self.link(node, Edge { to, blocker: None });
    }

    fn add(&mut self, subject: Subject<'a>) -> NodeId {
        self.lessor.meter.add(2);
        self.unexplored.push_back(self.nodes.len());
        self.nodes.push(Node::of(subject));
        self.nodes.len() - 1
    }

    fn link(&mut self, node: NodeId, edge: Edge<'a>) {
        if !self.nodes[edge.to].can_finish {
            self.nodes[edge.to].needed_by.push(node);
            self.nodes[node].needs.push(edge);
            self.nodes[node].missing += 1;
        }
    }

    /// Marks a node, and each node that then lacks nothing.
    fn mark_able_to_finish(&mut self, node: NodeId) {
        let mut able: SmallVec<[NodeId; 8]> = SmallVec::from_slice(&[node]);
        while let Some(node) = able.pop() {
            self.nodes[node].can_finish = true;
            for waiting in core::mem::take(&mut self.nodes[node].needed_by) {
                let missing = &mut self.nodes[waiting].missing;
                *missing = missing.saturating_sub(1);
                if *missing == 0 {
                    able.push(waiting);
                }
            }
        }
    }
}

// Walking the part of the graph that is blocked. It can include another run's deadlock, which that run's search breaks.
impl Search<'_> {
    /// Returns the next node that waits for the suspect, and that the suspect waits for.
    fn next_cycle(&mut self) -> Option<NodeId> {
        while !self.nodes[START].can_finish {
            let node = self.frontier.pop_front()?;
            let parent = self.nodes[node].reached_from.map_or(START, |(parent, _)| parent);
            if self.nodes[node].can_finish || self.nodes[parent].can_finish {
                continue;
            }
            if self.nodes[node].needs.iter().any(|edge| edge.to == SUSPECT) {
                return Some(node);
            }

            for edge in core::mem::take(&mut self.nodes[node].needs) {
                if self.nodes[edge.to].reached_from.is_none() {
                    self.nodes[edge.to].reached_from = Some((node, edge));
                    self.frontier.push_back(edge.to);
                }
            }
        }
        None
    }

    /// Returns the nodes and edges from `last` back to the start.
    fn path_from(&self, last: NodeId) -> impl Iterator<Item = (NodeId, Edge<'_>)> {
        let closing = self.nodes[last].needs.iter().find(|edge| edge.to == SUSPECT).map(|edge| (last, *edge));
        core::iter::successors(closing, |(node, _)| self.nodes[*node].reached_from)
    }

    /// Takes the waiter that closes a cycle out of the graph, and returns it.
    fn reject_waiter_of(&mut self, last: NodeId) -> Option<LeaseId> {
        let (node, lease) = self.path_from(last).find_map(|(node, _)| {
            let Subject::Request(_, lease) = self.nodes[node].subject else { return None };
            Some((node, lease))
        })?;
        self.mark_able_to_finish(node);
        lease
    }

    /// Returns the cycle that `last` closes, in wait-for order.
    fn trace(&self, last: NodeId) -> Vec<WaitsFor> {
        let edges: Vec<_> = self.path_from(last).map(|(_, edge)| edge).collect();
        let (mut run, mut cycle) = (self.suspect, Vec::new());
        for edge in edges.into_iter().rev() {
            if let (Some((lease, scope)), Subject::Run(waits_for)) =
                (edge.blocker, self.nodes[edge.to].subject)
            {
                cycle.push(WaitsFor { run, waits_for, lease, scope: scope.clone() });
                run = waits_for;
            }
        }
        cycle
    }
}

impl<'a> Node<'a> {
    fn of(subject: Subject<'a>) -> Self {
        Self {
            subject,
            needs: SmallVec::new(),
            needed_by: SmallVec::new(),
            missing: 0,
            can_finish: false,
            reached_from: None,
        }
    }
}
