//! One search of the wait-for graph.
//!
//! It starts with the requests of one run, the *suspect*, and follows only what they need. It flags each node that can
//! finish without the suspect, and stops as soon as those requests are flagged. If it runs out of steps, it assumes that
//! the rest can finish, so it never reports a deadlock that does not exist.
use crate::lease::lessor::{
    Lessor,
    blockers::LeaseRequestRef,
    index::{holders::Holders, wait_queue::Seq},
    work::Budget,
};
use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    vec,
    vec::Vec,
};
use ringfence_protocol::{LeaseId, RunId, Scope, api::WriteSetEntry, problem::WaitsFor};
use smallvec::SmallVec;

/// The thing that a node of the graph stands for.
#[derive(Clone, Copy)]
enum Subject<'a> {
    /// The requests with which the search starts. It needs all of them.
    Start,
    /// Needs all of its waiters.
    Run(RunId),
    /// A waiter with its ID, or a new request. It needs the blockers of its fixed scopes, and its pool.
    Request(LeaseRequestRef<'a>, Option<LeaseId>),
    /// Needs as many members as the request does. The search has tried this many.
    Pool(LeaseRequestRef<'a>, usize),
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
    needs: SmallVec<Edge<'a>, 2>,
    needed_by: SmallVec<NodeId, 2>,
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

pub(super) struct Search<'a> {
    lessor: &'a Lessor,
    suspect: Option<RunId>,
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
    /// Explores what a new request would wait for.
    pub(super) fn from_request(lessor: &'a Lessor, request: LeaseRequestRef<'a>, budget: Budget) -> Self {
        let mut search = Self::new(lessor, Some(request.run), budget);
        search.need_new(START, Subject::Request(request, None));
        search.explore_all();
        search
    }

    /// Explores what a run waits for.
    pub(super) fn from_run(lessor: &'a Lessor, run: RunId, budget: Budget) -> Self {
        let mut search = Self::new(lessor, Some(run), budget);
        search.need_requests(START, run);
        search.explore_all();
        search
    }

    /// Explores what the runs of one tenant wait for, without a suspect or a limit.
    pub(super) fn from_all(lessor: &'a Lessor, runs: BTreeSet<RunId>) -> Self {
        let mut search = Self::new(lessor, None, Budget::UNLIMITED);
        for run in runs {
            search.runs.insert(run, search.nodes.len());
            search.need_new(START, Subject::Run(run));
        }
        search.explore_all();
        search
    }

    fn new(lessor: &'a Lessor, suspect: Option<RunId>, budget: Budget) -> Self {
        Self {
            lessor,
            suspect,
            budget,
            nodes: vec![Node::of(Subject::Start), Node::of(suspect.map_or(Subject::Start, Subject::Run))],
            runs: suspect.map(|run| (run, SUSPECT)).into_iter().collect(),
            scopes: BTreeMap::new(),
            unexplored: VecDeque::new(),
            pools: VecDeque::new(),
            frontier: VecDeque::from([START]),
        }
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
            self.set_able_to_finish(node);
        }
    }

    fn is_spent(&self) -> bool {
        self.lessor.has_spent(self.budget)
    }

    /// Adds what a node needs. Needs that are left out for lack of steps count as met.
    fn explore(&mut self, node: NodeId) {
        match self.nodes[node].subject {
            Subject::Start => {}
            Subject::Run(run) => self.need_requests(node, run),
            Subject::Request(request, _) | Subject::Member(request) => {
                request.write_set.iter().for_each(|entry| self.need_blockers(node, request, entry));
                if !request.pool.is_empty() && !request.lacks_members() {
                    self.need_new(node, Subject::Pool(request, 0));
                }
            }
            Subject::Pool(request, _) => {
                self.nodes[node].missing = request.count;
                return self.try_next_member(node);
            }
            Subject::Holders(scope, holders) => self.need_holders(node, scope, holders),
        }
        if self.nodes[node].missing == 0 {
            self.set_able_to_finish(node);
        }
    }

    fn need_requests(&mut self, node: NodeId, run: RunId) {
        for (lease, waiter) in self.lessor.waiters_of(run) {
            self.need_new(node, Subject::Request(waiter.as_request(), Some(lease)));
        }
    }

    fn try_next_member(&mut self, pool: NodeId) {
        let Node { subject: Subject::Pool(request, tried), can_finish: false, missing, .. } =
            self.nodes[pool]
        else {
            return;
        };
        let Some((member, untried)) = request.pool[tried..].split_first() else { return };
        self.nodes[pool].subject = Subject::Pool(request, tried + 1);

        if self.lessor.is_usable(request, member) {
            self.need_new(pool, Subject::Member(request.for_member(member)));
        }
        // A further member is an alternative, and not a further need.
        self.nodes[pool].missing = missing;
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
            if let Some(suspect) = self.suspect {
                holders.of(suspect).for_each(|lease| self.need_run(node, suspect, lease, scope));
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

        let reserved = lessor.reserved_before(request.tenant, &entry.scope, request.seq);
        for reserved in reserved.take_while(|_| !lessor.has_spent(budget)) {
            if !reserved.member.mode.is_compatible(entry.mode) {
                self.need_run(node, reserved.run, reserved.lease, &reserved.member.scope);
            }
        }
    }

    fn need_holders(&mut self, node: NodeId, scope: &'a Scope, holders: &'a Holders) {
        for (run, lease) in holders.iter() {
            if self.is_spent() {
                return;
            }
            if Some(run) != self.suspect {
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

    /// Flags a node, and each node that then lacks nothing.
    fn set_able_to_finish(&mut self, node: NodeId) {
        let mut able: SmallVec<NodeId, 8> = SmallVec::from([node]);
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
    pub(super) fn next_cycle(&mut self) -> Option<NodeId> {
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

    /// Takes the latest waiter of each cycle out of the graph, until everything can finish, and returns those waiters.
    pub(super) fn reject_all_cycles(&mut self) -> Vec<LeaseId> {
        let (mut victims, mut path) = (Vec::new(), vec![START]);
        let mut depths = vec![None; self.nodes.len()];

        // Each blocked node needs another, so a walk through them must return to its own path.
        while let Some(&node) = path.last().filter(|_| !self.nodes[START].can_finish) {
            let depth_of = |node: NodeId| depths[node].filter(|depth| path.get(*depth) == Some(&node));
            let cycle = match self.last_blocked_need(node) {
                Some(next) if depth_of(next).is_none() => {
                    depths[next] = Some(path.len());
                    path.push(next);
                    continue;
                }
                Some(next) => &path[depth_of(next).unwrap_or(0)..],
                // Only a pool with too few members besides those of its own run needs nothing. It follows its request.
                None => &path[path.len().saturating_sub(2)..],
            };

            let waiters = cycle.iter().filter_map(|node| {
                let Subject::Request(request, lease) = self.nodes[*node].subject else { return None };
                Some((request.seq, lease?, *node))
            });
            let Some((_, victim, node)) = waiters.max() else { break };
            victims.push(victim);
            self.set_able_to_finish(node);
            path.truncate(path.iter().take_while(|node| !self.nodes[**node].can_finish).count());
        }
        victims
    }

    /// Returns a node that blocks this one, and drops the edges after it, so that no walk examines them again.
    fn last_blocked_need(&mut self, node: NodeId) -> Option<NodeId> {
        loop {
            let to = self.nodes[node].needs.last()?.to;
            if !self.nodes[to].can_finish {
                return Some(to);
            }
            self.nodes[node].needs.pop();
        }
    }

    /// Returns the nodes and edges from `last` back to the start.
    fn path_from(&self, last: NodeId) -> impl Iterator<Item = (NodeId, Edge<'_>)> {
        let closing = self.nodes[last].needs.iter().find(|edge| edge.to == SUSPECT).map(|edge| (last, *edge));
        core::iter::successors(closing, |(node, _)| self.nodes[*node].reached_from)
    }

    /// Takes the waiter that closes a cycle out of the graph, and returns it.
    pub(super) fn reject_waiter_of(&mut self, last: NodeId) -> Option<LeaseId> {
        let (node, lease) = self.path_from(last).find_map(|(node, _)| {
            let Subject::Request(_, lease) = self.nodes[node].subject else { return None };
            Some((node, lease))
        })?;
        self.set_able_to_finish(node);
        lease
    }

    /// Returns the cycle that `last` closes, in wait-for order.
    pub(super) fn trace(&self, last: NodeId) -> Vec<WaitsFor> {
        let edges: Vec<_> = self.path_from(last).map(|(_, edge)| edge).collect();
        let Some(mut run) = self.suspect else { return Vec::new() };
        let mut cycle = Vec::new();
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
