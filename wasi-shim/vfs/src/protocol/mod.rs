//! One client's side of the commit protocol for one database. Pure: each input is followed by [`Protocol::step`], which returns
//! the effects.
//!
//! **Freshness.** Requests are numbered. The response to a `Begin` or a `Commit` proves a head at some time after the request was
//! sent, so it serves all transactions that arrived before that. A `Begin` for pipelined writers only takes the lock, and
//! leaves the proof to their commit.
//!
//! **Writers** take turns, and may build on unconfirmed batches. At most one request of theirs is in flight. A batch is sent only
//! after the one before it was confirmed, and fails with it. A transaction that has changed nothing on an unsettled snapshot joins
//! a batch, too: the lock may have been lost, so only the store can tell whether its snapshot was the head.

#[cfg(test)]
mod tests;
mod types;

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use naru_data_client::{
    Error, Id,
    databases::{Head, LOCK_SILENCE, LOCK_WAIT, MAX_PAGES},
};

use crate::changes::Changes;

pub use types::{
    Access, BeginRequest, BeginResponse, CommitRequest, Effect, Position, Snapshot, Ticket, TransactionError,
};

pub const TICK: Duration = Duration::from_millis(100);
/// The interval at which an active holder renews the lock. Commits do not count: a new leader may have given the lock to another
/// client, whose commits would all be refused.
const RENEWAL: Duration = Duration::from_millis(300);
/// The time after which a holder that has not heard of other writers releases the lock. Only commits report them.
const MAX_UNINFORMED: Duration = Duration::from_millis(500);
/// The time for which a contended lock still serves the writers that were waiting when it was taken. Passing it on takes several
/// round trips, which a backlog should share.
const MAX_CONTENDED: Duration = Duration::from_millis(500);
/// The time between two statements after which a waiting writer of this client takes the turn.
const TURN_SILENCE: Duration = Duration::from_secs(3);
/// A request that takes longer waits for the store, and not for another writer.
const STALL: Duration = LOCK_WAIT.saturating_add(Duration::from_millis(500));
/// A waiter this old fails with a request that was sent before it came. With the next one, it would wait for two timeouts.
const SHARED_FAILURE: Duration = Duration::from_secs(1);
/// With this many unconfirmed batches, writers wait.
const MAX_BATCHES: usize = 3;

pub struct Protocol {
    last_id: u128,
    /// The latest known version.
    head: Position,
    /// The number of the last request that was sent, and the highest one that has proved the head.
    sent: u64,
    verified: u64,
    readers: VecDeque<Waiter>,
    is_fetching: bool,
    writers: VecDeque<Waiter>,
    turn: Option<Turn>,
    /// The time of the last turn or commit.
    progressed: Instant,
    /// Changes with each release, so that a late `Unlock` does no harm.
    holder: Id,
    lock: Option<Lock>,
    /// The number and time of the writers' request in flight.
    writing: Option<(u64, Instant)>,
    /// The parent of the first batch, or else of the turn's transaction.
    base: Position,
    batches: VecDeque<Batch>,
    is_ticking: bool,
    effects: Vec<Effect>,
}

struct Waiter {
    ticket: Ticket,
    access: Access,
    /// The first request after its arrival.
    request: u64,
    arrived: Instant,
    deadline: Instant,
}

struct Turn {
    ticket: Ticket,
    request: u64,
    /// The end of its last statement. `None` while one runs.
    paused: Option<Instant>,
}

/// The lock, as far as this client knows.
struct Lock {
    taken: Instant,
    renewed: Instant,
    informed: Instant,
    is_contended: bool,
}

/// Transactions that become one commit.
struct Batch {
    changes: Arc<Changes>,
    tickets: Vec<Ticket>,
    /// The first request after the arrival of all of them.
    request: u64,
    /// Whether it was begun behind another, so that more are likely to follow.
    is_pipelined: bool,
    is_sent: bool,
}

impl Protocol {
    /// `seed` must be random. All ids derive from it.
    pub fn new(seed: Id, now: Instant) -> Self {
        Self {
            last_id: u128::from_be_bytes(seed.0),
            head: Position::default(),
            sent: 0,
            verified: 0,
            readers: VecDeque::new(),
            is_fetching: false,
            writers: VecDeque::new(),
            turn: None,
            progressed: now,
            holder: seed,
            lock: None,
            writing: None,
            base: Position::default(),
            batches: VecDeque::new(),
            is_ticking: false,
            effects: Vec::new(),
        }
    }

    pub fn epoch(&self) -> u64 {
        self.head.epoch
    }

    /// The latest durable version that is known. It has all that any transaction of this client has returned.
    pub fn known_snapshot(&self) -> Snapshot {
        Snapshot { position: self.head, unconfirmed: Vec::new(), is_settled: true }
    }

    /// A transaction begins. A writer gives up after `deadline`, unless its queue moves or the store stalls.
    pub fn arrive(&mut self, ticket: Ticket, access: Access, deadline: Instant, now: Instant) {
        let queue = if access == Access::Read { &mut self.readers } else { &mut self.writers };
        queue.push_back(Waiter { ticket, access, request: self.sent + 1, arrived: now, deadline });
    }

    /// A transaction ends without a submission.
    pub fn leave(&mut self, ticket: Ticket) {
        self.readers.retain(|waiter| waiter.ticket != ticket);
        self.writers.retain(|waiter| waiter.ticket != ticket);
        self.turn.take_if(|turn| turn.ticket == ticket);
    }

    /// A writer's statement has ended at this time, or with `None` begins.
    pub fn set_paused(&mut self, ticket: Ticket, paused: Option<Instant>) {
        if let Some(turn) = self.turn.as_mut().filter(|turn| turn.ticket == ticket) {
            turn.paused = paused;
        }
    }

    /// A writer ends its turn with these changes, which may be empty.
    pub fn submit(&mut self, ticket: Ticket, changes: Changes) {
        let Some(Turn { request, .. }) = self.turn.take_if(|turn| turn.ticket == ticket) else {
            self.effects.push(Effect::Settle(ticket, Err(TransactionError::Refused)));
            return;
        };
        let is_pipelined = !self.batches.is_empty();
        let fits = |batch: &Batch| batch.changes.pages.len() + changes.pages.len() <= MAX_PAGES;
        if let Some(last) = self.batches.back_mut().filter(|last| !last.is_sent && fits(last)) {
            Arc::make_mut(&mut last.changes).merge(changes);
            last.tickets.push(ticket);
            last.request = last.request.max(request);
        } else {
            let (changes, tickets) = (Arc::new(changes), vec![ticket]);
            self.batches.push_back(Batch { changes, tickets, request, is_pipelined, is_sent: false });
        }
    }

    /// The response to a `Begin`.
    pub fn began(&mut self, request: BeginRequest, result: Result<BeginResponse, Error>, now: Instant) {
        let is_for_writers = request.lock.is_some();
        if is_for_writers {
            self.writing = None;
        } else {
            self.is_fetching = false;
        }
        match result {
            Ok(BeginResponse { head, changed, pages }) => {
                self.learn(request.since, head, changed);
                if self.head.head == head && !pages.is_empty() {
                    self.effects.push(Effect::Fill(self.head, pages));
                }
                if request.confirms {
                    self.verified = self.verified.max(request.number);
                }
                if is_for_writers {
                    let new = Lock { taken: now, renewed: now, informed: now, is_contended: false };
                    self.lock.get_or_insert(new).renewed = now;
                }
            }
            // The holder's id stays, and with it the place in the queue.
            Err(Error::Conflict(_)) if is_for_writers => {
                self.lock = None;
                self.fail_batches(&TransactionError::Refused);
            }
            Err(error) if is_for_writers => {
                self.fail_batches(&TransactionError::Store(error.clone()));
                fail_waiters(&mut self.writers, &mut self.effects, request.number, &error, now);
                self.unlock();
            }
            Err(error) => fail_waiters(&mut self.readers, &mut self.effects, request.number, &error, now),
        }
    }

    /// The final response to the `Commit` in flight: the new head, and whether the lock is contended.
    pub fn committed(&mut self, result: Result<(Head, bool), Error>, now: Instant) {
        let (number, _) = self.writing.take().expect("a commit is in flight");
        let batch = self.batches.pop_front().expect("a batch stays until its response");
        let (head, is_contended) = match result {
            Ok(response) => response,
            Err(error) => return self.fail_commit(number, &batch, error, now),
        };
        let position = Position { head, epoch: self.base.epoch };
        // Otherwise a `Begin` has seen this commit, or a later one.
        if self.head == self.base {
            self.head = position;
            self.effects.push(Effect::Advance(position, Some(batch.changes.pages.keys().copied().collect())));
        }
        (self.base, self.verified, self.progressed) = (position, self.verified.max(number), now);
        if let Some(lock) = &mut self.lock {
            (lock.informed, lock.is_contended) = (now, is_contended);
        }
        self.effects.push(Effect::Keep(position, batch.changes));
        self.effects.extend(batch.tickets.into_iter().map(|ticket| Effect::Settle(ticket, Ok(()))));
    }

    pub fn ticked(&mut self) {
        self.is_ticking = false;
    }

    /// Does all that has become possible.
    pub fn step(&mut self, now: Instant) -> Vec<Effect> {
        self.serve_readers();
        self.settle_empty_batches();
        self.pass_turn(now);
        self.expire_writers(now);
        if self.writing.is_none() {
            self.send_for_writers(now);
        }
        if !self.is_ticking && (!self.writers.is_empty() || self.is_turn_active()) {
            self.is_ticking = true;
            self.effects.push(Effect::Tick);
        }
        std::mem::take(&mut self.effects)
    }

    /// Responses overtake each other, so `head` may be older than the known one, and `changed` may cover more.
    fn learn(&mut self, since: Position, head: Head, changed: Option<Vec<u32>>) {
        let (known, is_same_epoch) = (self.head, since.epoch == self.head.epoch);
        // The store was restored from a snapshot.
        let went_back =
            is_same_epoch && head != since.head && head.version.number <= since.head.version.number;
        if head == known.head || (!went_back && head.version.number <= known.head.version.number) {
            return;
        }
        let is_replaced = went_back || head.lineage != known.head.lineage;
        self.head = Position { head, epoch: known.epoch + u64::from(is_replaced) };
        self.effects.push(Effect::Advance(self.head, changed.filter(|_| is_same_epoch && !is_replaced)));
    }

    fn serve_readers(&mut self) {
        let verified = self.verified;
        while let Some(reader) = self.readers.pop_front_if(|reader| reader.request <= verified) {
            let snapshot = self.known_snapshot();
            self.effects.push(Effect::Grant(reader.ticket, Ok(snapshot)));
        }
        if !self.readers.is_empty() && !self.is_fetching {
            self.is_fetching = true;
            self.begin(None);
        }
    }

    fn settle_empty_batches(&mut self) {
        let verified = self.verified;
        while self.batches.front().is_some_and(|batch| batch.changes.is_empty() && batch.request <= verified)
        {
            if self.head != self.base {
                return self.fail_batches(&TransactionError::Refused);
            }
            let tickets = self.batches.pop_front().into_iter().flat_map(|batch| batch.tickets);
            self.effects.extend(tickets.map(|ticket| Effect::Settle(ticket, Ok(()))));
        }
    }

    fn pass_turn(&mut self, now: Instant) {
        let Some(&Waiter { ticket, access, request, .. }) = self.writers.front() else { return };
        // Its submission will be refused.
        self.turn.take_if(|turn| turn.paused.is_some_and(|paused| now >= paused + TURN_SILENCE));
        let is_settled = self.batches.is_empty() && request <= self.verified;
        let may_build = access == Access::PipelinedWrite && self.batches.len() < MAX_BATCHES;
        if self.turn.is_some() || !self.may_keep_lock(now) || !(is_settled || may_build) {
            return;
        }
        if self.batches.is_empty() {
            self.base = self.head;
        }
        self.writers.pop_front();
        (self.turn, self.progressed) = (Some(Turn { ticket, request, paused: None }), now);
        let unconfirmed = self.batches.iter().map(|batch| batch.changes.clone()).collect();
        self.effects
            .push(Effect::Grant(ticket, Ok(Snapshot { position: self.base, unconfirmed, is_settled })));
    }

    fn expire_writers(&mut self, now: Instant) {
        let is_stalled = self.writing.is_some_and(|(_, sent)| now >= sent + STALL);
        if is_stalled || now < self.progressed + LOCK_SILENCE {
            return;
        }
        self.writers.retain(|writer| {
            if now >= writer.deadline {
                self.effects.push(Effect::Grant(writer.ticket, Err(TransactionError::Busy)));
            }
            now < writer.deadline
        });
    }

    fn send_for_writers(&mut self, now: Instant) {
        let is_due = self.lock.as_ref().is_none_or(|lock| now >= lock.renewed + RENEWAL);
        let needs_begin = if let Some(batch) = self.batches.front() {
            if !is_due && !batch.changes.is_empty() {
                return self.commit(now);
            }
            true
        } else if self.turn.is_some() {
            is_due && self.is_turn_active()
        } else {
            if self.lock.is_some() && (self.writers.is_empty() || !self.may_keep_lock(now)) {
                self.unlock();
            }
            !self.writers.is_empty()
        };
        if needs_begin {
            self.begin(Some(self.holder));
            self.writing = Some((self.sent, now));
        }
    }

    fn begin(&mut self, lock: Option<Id>) {
        self.sent += 1;
        let confirms = lock.is_none() || self.do_writers_need_proof();
        self.effects.push(Effect::Begin(BeginRequest {
            number: self.sent,
            since: self.head,
            lock,
            confirms,
        }));
    }

    /// Whether the next thing that writers wait for is a proof of the head, and not just the lock.
    fn do_writers_need_proof(&self) -> bool {
        match self.batches.front() {
            Some(batch) => batch.changes.is_empty(),
            None => {
                self.turn.is_none()
                    && self.writers.front().is_some_and(|writer| writer.access == Access::Write)
            }
        }
    }

    fn commit(&mut self, now: Instant) {
        let (id, may_keep_lock) = (self.new_id(), self.may_keep_lock(now));
        let has_followers = self.turn.is_some() || self.batches.len() > 1;
        let batch = &mut self.batches[0];
        let keeps_lock = has_followers || (may_keep_lock && (batch.is_pipelined || !self.writers.is_empty()));
        batch.is_sent = true;
        let (parent, changes, holder) = (self.base.head.version, batch.changes.clone(), self.holder);
        self.effects.push(Effect::Commit(CommitRequest { id, parent, changes, holder, keeps_lock }));
        self.sent += 1;
        self.writing = Some((self.sent, now));
        if !keeps_lock {
            (self.lock, self.holder) = (None, self.new_id());
        }
    }

    fn fail_commit(&mut self, number: u64, batch: &Batch, error: Error, now: Instant) {
        let outage = match &error {
            Error::OutcomeUnknown => Some(Error::Unavailable("it did not confirm an earlier write".into())),
            Error::Unavailable(_) | Error::Unauthorized(_) => Some(error.clone()),
            _ => None,
        };
        let failure = if matches!(error, Error::Conflict(_)) {
            TransactionError::Refused
        } else {
            TransactionError::Store(error)
        };
        for (index, &ticket) in batch.tickets.iter().enumerate() {
            // A transaction that fits into the quota must not fail for being merged with one that does not.
            let failure =
                if index == 0 || outage.is_some() { failure.clone() } else { TransactionError::Refused };
            self.effects.push(Effect::Settle(ticket, Err(failure)));
        }
        if let Some(error) = &outage {
            fail_waiters(&mut self.writers, &mut self.effects, number, error, now);
        }
        self.turn = None;
        self.fail_batches(&outage.map_or(TransactionError::Refused, TransactionError::Store));
        if self.lock.is_some() {
            self.unlock();
        }
    }

    /// None of the batches may be in flight. The turn's transaction has built on them, and will be refused.
    fn fail_batches(&mut self, failure: &TransactionError) {
        if !self.batches.is_empty() {
            self.turn = None;
        }
        let tickets = self.batches.drain(..).flat_map(|batch| batch.tickets);
        self.effects.extend(tickets.map(|ticket| Effect::Settle(ticket, Err(failure.clone()))));
    }

    fn unlock(&mut self) {
        self.effects.push(Effect::Unlock(self.holder));
        (self.lock, self.holder) = (None, self.new_id());
    }

    fn may_keep_lock(&self, now: Instant) -> bool {
        let Some(lock) = &self.lock else { return false };
        let has_backlog = self.writers.front().is_some_and(|writer| writer.arrived <= lock.taken);
        (has_backlog && now < lock.taken + MAX_CONTENDED)
            || (!lock.is_contended && now < lock.informed + MAX_UNINFORMED)
    }

    /// Whether the turn's transaction has worked since the lock was renewed. The lock of one that hangs runs out.
    fn is_turn_active(&self) -> bool {
        let (Some(turn), Some(lock)) = (&self.turn, &self.lock) else { return false };
        turn.paused.is_none_or(|paused| paused > lock.renewed)
    }

    fn new_id(&mut self) -> Id {
        self.last_id = self.last_id.wrapping_add(1);
        Id(self.last_id.to_be_bytes())
    }
}

/// Gives the error of the request with this number to those that have waited for it.
fn fail_waiters(
    waiters: &mut VecDeque<Waiter>,
    effects: &mut Vec<Effect>,
    number: u64,
    error: &Error,
    now: Instant,
) {
    while let Some(waiter) =
        waiters.pop_front_if(|waiter| waiter.request <= number || now >= waiter.arrived + SHARED_FAILURE)
    {
        effects.push(Effect::Grant(waiter.ticket, Err(TransactionError::Store(error.clone()))));
    }
}
