//! Leases: what a run may write, and until when.
use crate::{
    ask::{Ask, done},
    command::Terms,
    digest::KeyId,
    ended::Ending,
    intents::IntentReply,
    limits,
    obstacles::Wish,
    outcome::{Done, Event, Granted, Refusal, Reply, Thing, WaitEnd},
    read::Now,
    records::{Due, LeaseRecord, Made, Owner, Rare, RunRecord, Stall},
    state::{State, Turn},
};
use alloc::{boxed::Box, format, string::ToString, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Fence, LeaseId, Reason, RunId, Scope, Timestamp,
    body::{Lease, LeaseState, Previous, RunState, WriteSetEntry},
    problem::EndReason,
};

/// The most earlier holders that one answer lists.
const MAX_PREVIOUS: usize = 100;

/// A lease that is asked for.
pub(crate) struct LeaseWish {
    pub(crate) id: LeaseId,
    pub(crate) write_set: Arc<[WriteSetEntry]>,
    pub(crate) terms: Terms,
    pub(crate) purpose: Option<Reason>,
}

impl State {
    /// Grants the whole write set under one fence, lets it wait, or changes nothing.
    pub(crate) fn acquire(
        &mut self,
        ask: &Ask,
        run: Option<RunId>,
        wish: LeaseWish,
        turn: &mut Turn,
    ) -> Result<Done, Refusal> {
        let run = effective_run(ask, run)?;
        let tenant = self.run_held_by(&ask.subject, run)?.tenant.clone();
        if let Some(done) = self.replay(ask, &Owner::Run(run))? {
            if let Reply::Waiting(waiting) = &done.reply {
                self.come_back(&[waiting.lease.id], turn);
            }
            return Ok(done);
        }
        self.may_lease(run, &wish)?;
        self.refuse_beyond_share(&tenant, &wish)?;
        self.lease_under_policy(&tenant, &wish)?;
        let arriving = Wish { tenant: &tenant, run, write_set: &wish.write_set, place: None };
        self.refuse_own(arriving)?;
        if self.obstacles(arriving).next().is_none() {
            return Ok(self.grant_now(ask, &Owner::Run(run), run, wish, turn));
        }
        if wish.terms.wait_ms > 0 {
            return self.join_queue(ask, run, wish, turn);
        }
        Err(self.conflicts_of(arriving, None))
    }

    /// Grants to whoever asks, who is answered at once.
    pub(crate) fn grant_now(
        &mut self,
        ask: &Ask,
        owner: &Owner,
        run: RunId,
        wish: LeaseWish,
        turn: &mut Turn,
    ) -> Done {
        let lease = wish.id;
        let key = self.note(ask, owner, Made::Lease(lease));
        self.grant(run, wish, key, turn);
        done(self.lease_reply(lease, turn.wall).expect("the lease was just granted"))
    }

    /// What must hold of a run for any lease, whoever is in the way.
    pub(crate) fn may_lease(&self, run: RunId, wish: &LeaseWish) -> Result<(), Refusal> {
        let record = self.runs.get(&run).ok_or(Refusal::NotFound(Thing::Run))?;
        if record.state != RunState::Active {
            return Err(Refusal::RunEnded(run));
        }
        if let Some(allow) = &record.allow {
            let outside = |entry: &&WriteSetEntry| !allow.iter().any(|bound| bound.contains(&entry.scope));
            if let Some(entry) = wish.write_set.iter().find(outside) {
                return Err(Refusal::OutsideAllowance(entry.scope.clone()));
            }
        }
        // Who waits will hold: both count.
        if record.leases.len() + record.waiting.len() >= limits::LEASES_PER_RUN {
            return Err(Refusal::LimitExceeded(format!("{} live leases of one run", limits::LEASES_PER_RUN)));
        }
        self.may_grant(wish)
    }

    /// What must hold of the whole cluster for any lease.
    pub(crate) fn may_grant(&self, wish: &LeaseWish) -> Result<(), Refusal> {
        let id = wish.id;
        if self.leases.contains_key(&id)
            || self.waiters.contains_key(&id)
            || self.ended_waits.contains_key(&id)
        {
            return Err(Refusal::IdTaken);
        }
        if self.live_leases + self.waiters.len() as u64 >= limits::LIVE_LEASES {
            return Err(Refusal::LimitExceeded(format!("{} live leases in all", limits::LIVE_LEASES)));
        }
        if self.live_entries + wish.write_set.len() as u64 > limits::LIVE_ENTRIES {
            return Err(Refusal::LimitExceeded(format!(
                "{} entries in the write sets of all live leases",
                limits::LIVE_ENTRIES
            )));
        }
        if self.last_fence >= Fence::MAX - limits::RESERVED_FENCES {
            return Err(Refusal::LimitExceeded("the fences of this cluster are used up".to_string()));
        }
        Ok(())
    }

    /// Who held overlapping scopes and left something behind: operations of which nobody knows yet what came of them, however many
    /// have held the scope since; or, of who held it last, an end that was no clean release.
    fn previous(&self, run: RunId, write_set: &[WriteSetEntry]) -> Vec<Previous> {
        let Some(index) = self.runs.get(&run).and_then(|run| self.index(&run.tenant)) else {
            return Vec::new();
        };
        let told = |scope: &Scope, lease: LeaseId| {
            let record = self.leases.get(&lease)?;
            let (scope, run, ended) = (scope.clone(), record.run, record.end()?.reason);
            Some(Previous { scope, lease, run, ended, unknown_operations: Vec::new() })
        };
        let (mut in_doubt, mut unclean) = (Vec::new(), Vec::new());
        for (scope, left) in write_set.iter().flat_map(|entry| index.left().overlapping(&entry.scope)) {
            let doubtful = left.in_doubt().filter(|lease| self.is_in_doubt(*lease));
            in_doubt.extend(doubtful.filter_map(|lease| told(scope, lease)).take(MAX_PREVIOUS));
            if in_doubt.len() >= MAX_PREVIOUS {
                break;
            }
            let last = left.last().filter(|lease| !self.is_in_doubt(*lease));
            let last = last.filter(|_| unclean.len() < MAX_PREVIOUS).and_then(|lease| told(scope, lease));
            unclean.extend(last);
        }
        in_doubt.append(&mut unclean);
        in_doubt.truncate(MAX_PREVIOUS);
        in_doubt
    }

    /// Grants what nothing is in the way of.
    pub(crate) fn grant(&mut self, run: RunId, wish: LeaseWish, key: Option<KeyId>, turn: &mut Turn) {
        let previous = self.previous(run, &wish.write_set);
        let fence = self.take_fence();
        let LeaseWish { id, write_set, terms, purpose } = wish;
        let record =
            self.runs.get_mut(&run).expect("a run that is over waits for nothing and asks for nothing");
        record.leases.insert(id);
        let tenant = record.tenant.clone();
        let rare = rare_of(&terms, previous, self.log_ms);
        let until_ms = self.log_ms.saturating_add(terms.ttl_ms);
        let deadline_ms = until_ms.min(record.deadline_ms).min(ceiling_ms(rare.as_deref()));
        let of_tenant = self.tenant(&tenant);
        of_tenant.leases.insert(id);
        of_tenant.count_lease(write_set.len());
        for entry in &*write_set {
            of_tenant.index.hold(&entry.scope, entry.mode, (run, id));
        }
        self.live_leases += 1;
        self.live_entries += write_set.len() as u64;
        self.deadlines.insert((deadline_ms, Due::EndLease(id)));
        turn.events.push(Event::Granted {
            tenant: tenant.clone(),
            lease: id,
            run,
            fence,
            write_set: write_set.clone(),
        });
        let record = LeaseRecord {
            tenant,
            run,
            fence,
            write_set,
            deadline_ms,
            granted_at: turn.wall,
            purpose,
            // No ttl is longer than an hour.
            ttl_ms: u32::try_from(terms.ttl_ms).unwrap_or(u32::MAX),
            end_reason: None,
            end_fence: None,
            key,
            rare,
        };
        self.leases.insert(id, record);
    }

    /// Gives a lease back, or says how it ended; one that waits leaves the queue. Never touches a successor: a lease is
    /// named by its id.
    pub(crate) fn release(&mut self, ask: &Ask, lease: LeaseId, turn: &mut Turn) -> Result<Done, Refusal> {
        let run = self.run_of_lease(ask, lease)?;
        self.acts_for(ask, lease, run)?;
        self.leave_queue(lease, WaitEnd::Canceled, turn);
        self.end_lease(lease, EndReason::Released, None, turn);
        self.lease_reply(lease, ask.wall).map(done).ok_or(Refusal::NotFound(Thing::Lease))
    }

    /// Takes a lease back, if the fence is its own. One that is over stays as it ended.
    pub(crate) fn revoke(
        &mut self,
        ask: &Ask,
        lease: LeaseId,
        fence: Fence,
        reason: Reason,
        turn: &mut Turn,
    ) -> Result<Done, Refusal> {
        let run = self.run_of_lease(ask, lease)?;
        self.run_of(&ask.subject, run)?;
        // What waits, or waited in vain, has none.
        let current = self.leases.get(&lease).map(|record| record.fence);
        if current != Some(fence) {
            return Err(Refusal::StaleFence { fence, current });
        }
        self.end_lease(lease, EndReason::Revoked, Some(reason), turn);
        self.lease_reply(lease, ask.wall).map(done).ok_or(Refusal::NotFound(Thing::Lease))
    }

    /// The run of a lease of the caller's tenant, whether it is held, waits, or is over.
    pub(crate) fn run_of_lease(&self, ask: &Ask, lease: LeaseId) -> Result<RunId, Refusal> {
        let tenant = ask.subject.tenant()?;
        let held = self.leases.get(&lease).map(|record| (&record.tenant, record.run));
        let waits = || self.waiters.get(&lease).map(|waiter| (&waiter.tenant, waiter.run));
        let waited = || self.ended_waits.get(&lease).map(|wait| (&wait.waiter.tenant, wait.waiter.run));
        let found = held.or_else(waits).or_else(waited).filter(|(owner, _)| *owner == tenant);
        found.map(|(_, run)| run).ok_or(Refusal::NotFound(Thing::Lease))
    }

    /// Refuses who does not hold leases for this one's run.
    pub(crate) fn acts_for(&self, ask: &Ask, lease: LeaseId, run: RunId) -> Result<&RunRecord, Refusal> {
        match self.run_held_by(&ask.subject, run) {
            // A run that ended long ago is forgotten before its last lease only where nobody can act for it.
            Ok(record) => Ok(record),
            Err(Refusal::Forbidden(_)) => Err(Refusal::Forbidden(format!("{lease} belongs to another run"))),
            Err(other) => Err(other),
        }
    }

    /// A live lease is over. Every end but a clean release takes a fence of its own, before the grants that it makes
    /// possible: a target that hears of it refuses the late holder before any new one has written.
    pub(crate) fn end_lease(
        &mut self,
        lease: LeaseId,
        reason: EndReason,
        note: Option<Reason>,
        turn: &mut Turn,
    ) {
        if self.leases.get(&lease).is_none_or(|record| !record.is_held()) {
            return;
        }
        let end_fence = (!reason.is_clean()).then(|| self.take_fence());
        let Some(record) = self.leases.get_mut(&lease) else {
            return;
        };
        // Its last grant may be good for as long as it lives without a renewal: until then a target that begins anew has to hear of
        // an end that its holder may not know of.
        let good_for_ms =
            if reason.is_clean() { 0 } else { u64::from(record.ttl_ms) + limits::GRANT_SLACK_MS };
        let remember_until = self.log_ms.saturating_add(limits::REMEMBER_LEASE_MS.max(good_for_ms));
        (record.end_reason, record.end_fence) = (Some(reason), end_fence);
        let delay_ms = record.rare.as_ref().map_or(0, |rare| rare.lock_delay_ms);
        self.deadlines.remove(&(record.deadline_ms, Due::EndLease(lease)));
        if let Some(key) = record.key {
            self.deadlines.insert((remember_until, Due::ForgetKey(key)));
        }
        let (run, fence, tenant) = (record.run, record.fence, record.tenant.clone());
        let write_set = record.write_set.clone();
        if let Some(of_tenant) = self.tenants.get_mut(&tenant) {
            of_tenant.discount_lease(write_set.len());
            for entry in &*write_set {
                of_tenant.index.end(&entry.scope, (run, lease), fence, end_fence);
            }
        }
        if let Some(run) = self.runs.get_mut(&run) {
            run.leases.remove(&lease);
            run.ended.insert(lease);
        }
        self.live_leases -= 1;
        self.live_entries -= write_set.len() as u64;
        self.ended_entries += write_set.len() as u64;
        if delay_ms > 0 && !reason.is_clean() {
            self.begin_delay(lease, reason, delay_ms);
        }
        turn.freed.push((tenant.clone(), write_set.clone()));
        let event = Event::Ended {
            tenant: tenant.clone(),
            lease,
            run,
            fence,
            reason,
            end_fence,
            write_set: write_set.clone(),
            note,
        };
        turn.events.push(event);
        let is_in_doubt = self.doubt_all_under(lease, reason, turn);
        if is_in_doubt && let Some(of_tenant) = self.tenants.get_mut(&tenant) {
            write_set.iter().for_each(|entry| of_tenant.index.note_doubt(&entry.scope, lease));
        }
        let ending = match reason.is_clean() {
            _ if is_in_doubt => Ending::InDoubt,
            true => Ending::Clean,
            false => Ending::Unclean,
        };
        self.ended_leases.insert(remember_until, lease, ending);
    }

    /// A lease as it is, whether it is held, waits or is over.
    pub(crate) fn lease_view(&self, lease: LeaseId, log_ms: u64, wall: Timestamp) -> Option<Lease> {
        let Some(record) = self.leases.get(&lease) else {
            return self.waiter_view(lease, log_ms, wall);
        };
        let expires_in_ms = if record.is_held() { record.deadline_ms.saturating_sub(log_ms) } else { 0 };
        Some(Lease {
            id: lease,
            run: record.run,
            state: if record.is_held() { LeaseState::Held } else { LeaseState::Ended },
            reason: record.end().map(|end| end.reason),
            fence: Some(record.fence),
            end_fence: record.end().and_then(|end| end.fence),
            write_set: record.write_set.to_vec(),
            ttl_ms: record.ttl_ms.into(),
            waited_ms: 0,
            expires_in_ms,
            expires_at: wall.plus_ms(expires_in_ms),
            granted_at: Some(record.granted_at),
            queue_position: None,
            purpose: record.purpose.clone(),
            grant: None,
            previous: self.previous_of(record),
        })
    }

    /// Whom a lease follows, with what nobody knows of their operations by now.
    fn previous_of(&self, record: &LeaseRecord) -> Vec<Previous> {
        let previous = record.rare.iter().flat_map(|rare| &rare.previous);
        previous
            .map(|previous| Previous {
                unknown_operations: self.doubted_under(previous.lease),
                ..previous.clone()
            })
            .collect()
    }

    /// A lease that is held or over, and what its grant says beside it.
    #[must_use]
    pub fn granted(&self, lease: LeaseId, now: Now) -> Option<Granted> {
        let lease = self.lease_view(lease, now.log_ms, now.wall)?;
        let run = self.runs.get(&lease.run)?;
        Some(Granted {
            tenant: run.tenant.clone(),
            principal: run.created_by.clone(),
            authority: run.authority,
            lease,
        })
    }

    pub(crate) fn lease_reply(&self, lease: LeaseId, wall: Timestamp) -> Option<Reply> {
        self.granted(lease, Now { log_ms: self.log_ms, wall }).map(|granted| self.grant_reply(granted))
    }

    /// A lease, and for what its grant wants approvals, if for anything.
    fn grant_reply(&self, granted: Granted) -> Reply {
        let wanted = self.approvals_wanted(&granted);
        if wanted.is_empty() {
            return Reply::Lease(Box::new(granted));
        }
        Reply::Intent(Box::new(IntentReply::Lease(granted, wanted)))
    }
}

/// The run that a lease is for: the one that is named, or the caller itself.
pub(crate) fn effective_run(ask: &Ask, named: Option<RunId>) -> Result<RunId, Refusal> {
    named.or(ask.subject.run).ok_or_else(|| Refusal::InvalidField {
        field: "run".to_string(),
        detail: "name the run that it is for".to_string(),
    })
}

fn rare_of(terms: &Terms, previous: Vec<Previous>, now_ms: u64) -> Option<Box<Rare>> {
    let Terms { max_hold_ms, stall_ms, lock_delay_ms, .. } = *terms;
    let stall = stall_ms.map(|stall_ms| Stall {
        stall_ms,
        until_ms: now_ms.saturating_add(stall_ms),
        progress: None,
    });
    let hold_until_ms = max_hold_ms.map(|hold_ms| now_ms.saturating_add(hold_ms));
    let rare = Rare { hold_until_ms, stall, lock_delay_ms, previous };
    (rare != Rare::default()).then(|| Box::new(rare))
}

/// Beyond what no renewal helps, for now.
pub(crate) fn ceiling_ms(rare: Option<&Rare>) -> u64 {
    let hold = rare.and_then(|rare| rare.hold_until_ms);
    let stall = rare.and_then(|rare| rare.stall.as_ref()).map(|stall| stall.until_ms);
    hold.into_iter().chain(stall).min().unwrap_or(u64::MAX)
}
