//! The order of waiting requests: fair queueing over shuffle-sharded queues. Pure: no clock, no locks.
//!
//! A flow (one user, say) is dealt a small hand of the level's queues, and each request joins the shortest of
//! them. A flow that floods fills its own hand, while almost every other flow still has a free queue. The
//! next request comes from the queue with the fewest seats in use, and among equals from the one whose
//! requests have used the least seat time. That is max-min fairness over seats, the aim of Kubernetes' fair
//! queueing, without guessing how long requests will take.
//!
//! **Invariant:** a queue is kept only while it has waiting or running requests, or has lately used more than
//! others. So memory grows with the requests, not with the configuration.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// The queues of a level, as in `QueuingConfiguration`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The number of queues; at least one.
    pub queues: u32,
    pub hand_size: u32,
    /// Longest queue, in requests.
    pub queue_length: u32,
}

/// The queues of one level, with a `T` for each request that waits.
#[derive(Debug)]
pub struct Queues<T> {
    settings: Settings,
    /// Queues with waiting or running requests, and idle ones whose seat time exceeds [`Self::served`]. Dropping those
    /// sooner would erase their excess usage.
    active: BTreeMap<u32, Queue<T>>,
    /// The virtual clock of fair queuing: the highest seat time at which a queue was served. A newly active queue
    /// starts from it.
    served: Duration,
    next_ticket: u64,
}

#[derive(Debug)]
struct Queue<T> {
    waiting: VecDeque<Waiter<T>>,
    seats_waiting: u32,
    seats_in_use: u32,
    /// Seat time that its finished requests used, starting from [`Queues::served`] when the queue became
    /// active.
    used: Duration,
}

#[derive(Debug)]
struct Waiter<T> {
    ticket: u64,
    width: u32,
    item: T,
}

/// The position of a request in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePosition {
    pub queue: u32,
    ticket: u64,
}

/// The state of one queue, for the debug tables. Each waiting request is a `T` paired with its seat count.
#[derive(Debug, PartialEq, Eq)]
pub struct QueueState<T> {
    pub index: u32,
    pub waiting: Vec<(u32, T)>,
    pub seats_in_use: u32,
    pub used: Duration,
}

/// Number of idle queues that are listed at most.
const SHOWN: u32 = 4096;

/// The error when even the shortest queue in a flow's shuffle-sharding hand is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueFull;

impl<T> Queues<T> {
    pub fn new(settings: Settings) -> Self {
        Self { settings, active: BTreeMap::new(), served: Duration::ZERO, next_ticket: 0 }
    }

    /// Changes the settings for new requests; those that wait already stay where they are.
    pub fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// Puts a request of `width` seats into the shortest queue of its flow's hand.
    pub fn enqueue(&mut self, flow: u64, width: u32, item: T) -> Result<QueuePosition, QueueFull> {
        let load = |index: &u32| {
            self.active
                .get(index)
                .map_or(0, |queue| u64::from(queue.seats_waiting) + u64::from(queue.seats_in_use))
        };
        let index = deal(flow, self.settings).into_iter().min_by_key(load).ok_or(QueueFull)?;
        let served = self.served;
        let queue = self.active.entry(index).or_insert_with(|| Queue {
            waiting: VecDeque::new(),
            seats_waiting: 0,
            seats_in_use: 0,
            used: served,
        });
        if queue.waiting.len() >= self.settings.queue_length as usize {
            self.forget_idle(index);
            return Err(QueueFull);
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        queue.waiting.push_back(Waiter { ticket, width, item });
        queue.seats_waiting += width;
        Ok(QueuePosition { queue: index, ticket })
    }

    /// The next queue to serve, and the seats that its first request needs. Requests that need fewer seats do not
    /// overtake it, or it would starve.
    pub fn next(&self) -> Option<(u32, u32)> {
        self.active
            .iter()
            .filter_map(|(index, queue)| {
                let first = queue.waiting.front()?;
                Some(((queue.seats_in_use, queue.used, first.ticket), (*index, first.width)))
            })
            .min_by_key(|(rank, _)| *rank)
            .map(|(_, next)| next)
    }

    /// Takes the first request out of `queue` and counts it as running.
    pub fn start(&mut self, queue: u32) -> Option<T> {
        let queue = self.active.get_mut(&queue)?;
        let waiter = queue.waiting.pop_front()?;
        queue.seats_waiting -= waiter.width;
        queue.seats_in_use += waiter.width;
        if queue.used > self.served {
            self.served = queue.used;
            self.forget_settled();
        }
        Some(waiter.item)
    }

    /// Records that a request from [`Queues::start`] has finished after `elapsed`.
    pub fn finish(&mut self, queue: u32, width: u32, elapsed: Duration) {
        if let Some(active) = self.active.get_mut(&queue) {
            active.seats_in_use = active.seats_in_use.saturating_sub(width);
            active.used += elapsed.saturating_mul(width);
        }
        if self.active.values().all(Queue::is_idle) {
            // With no other queue active, there is nobody to be fair to.
            self.active.clear();
        }
        self.forget_idle(queue);
    }

    /// Removes a request that no longer waits. `None` if it already runs.
    pub fn cancel(&mut self, position: QueuePosition) -> Option<T> {
        let queue = self.active.get_mut(&position.queue)?;
        let at = queue.waiting.iter().position(|waiter| waiter.ticket == position.ticket)?;
        let waiter = queue.waiting.remove(at)?;
        queue.seats_waiting -= waiter.width;
        self.forget_idle(position.queue);
        Some(waiter.item)
    }

    /// The state of all queues, by number; `show` describes each waiting request.
    pub fn states<U>(&self, show: impl Fn(&T) -> U) -> Vec<QueueState<U>> {
        let idle = (0..self.settings.queues.min(SHOWN)).filter(|index| !self.active.contains_key(index));
        let mut states: Vec<_> = idle
            .map(|index| QueueState { index, waiting: Vec::new(), seats_in_use: 0, used: Duration::ZERO })
            .collect();
        states.extend(self.active.iter().map(|(index, queue)| QueueState {
            index: *index,
            waiting: queue.waiting.iter().map(|waiter| (waiter.width, show(&waiter.item))).collect(),
            seats_in_use: queue.seats_in_use,
            used: queue.used,
        }));
        states.sort_unstable_by_key(|state| state.index);
        states
    }

    fn forget_idle(&mut self, index: u32) {
        let served = self.served;
        if self.active.get(&index).is_some_and(|queue| queue.is_idle() && queue.used <= served) {
            self.active.remove(&index);
        }
    }

    fn forget_settled(&mut self) {
        let served = self.served;
        self.active.retain(|_, queue| !queue.is_idle() || queue.used > served);
    }
}

impl<T> Queue<T> {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.seats_in_use == 0
    }
}

/// Shuffle sharding: deals a flow its hand of `hand_size` distinct queues, always the same for the same flow.
fn deal(flow: u64, settings: Settings) -> Vec<u32> {
    let deck = settings.queues.max(1);
    let hand_size = settings.hand_size.clamp(1, deck);
    let mut entropy = flow;
    let mut dealt: Vec<u32> = Vec::with_capacity(hand_size as usize);
    for taken in 0..hand_size {
        let left = u64::from(deck - taken);
        let mut card = (entropy % left) as u32;
        entropy /= left;
        // `card` counts only the queues that are not dealt yet.
        let mut sorted = dealt.clone();
        sorted.sort_unstable();
        for earlier in sorted {
            card += u32::from(card >= earlier);
        }
        dealt.push(card);
    }
    dealt
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, BinaryHeap};

    use super::*;

    const SETTINGS: Settings = Settings { queues: 64, hand_size: 6, queue_length: 50 };

    /// A flow that always has `backlog` requests of `width` seats waiting, or keeps `at_once` requests
    /// waiting or running; each takes `millis`.
    #[derive(Clone, Copy)]
    struct Flow {
        hash: u64,
        backlog: usize,
        at_once: usize,
        width: u32,
        millis: u64,
    }

    const STEADY: Flow = Flow { hash: 7, backlog: 1, at_once: usize::MAX, width: 1, millis: 10 };

    /// Runs `flows` over `seats` seats for `millis` of simulated time. Returns for each flow the seat
    /// milliseconds that it got, and the longest wait of any of its requests.
    fn simulate(seats: u32, flows: &[Flow], millis: u64) -> Vec<(u64, u64)> {
        let mut queues = Queues::new(SETTINGS);
        let mut results = vec![(0, 0); flows.len()];
        let (mut waiting, mut alive) = (vec![0; flows.len()], vec![0; flows.len()]);
        // End, flow and queue of each running request; the earliest end is the greatest.
        let mut running: BinaryHeap<(std::cmp::Reverse<u64>, usize, u32)> = BinaryHeap::new();
        let (mut now, mut in_use) = (0, 0);
        while now < millis {
            for (index, flow) in flows.iter().enumerate() {
                while waiting[index] < flow.backlog
                    && alive[index] < flow.at_once
                    && queues.enqueue(flow.hash, flow.width, (index, now)).is_ok()
                {
                    waiting[index] += 1;
                    alive[index] += 1;
                }
            }
            while let Some((queue, width)) = queues.next()
                && in_use + width <= seats
            {
                let (index, since) = queues.start(queue).expect("it waits");
                waiting[index] -= 1;
                in_use += width;
                results[index].1 = results[index].1.max(now - since);
                running.push((std::cmp::Reverse(now + flows[index].millis), index, queue));
            }
            let Some((ends, index, queue)) = running.pop() else { break };
            now = ends.0;
            let Flow { width, millis, .. } = flows[index];
            in_use -= width;
            alive[index] -= 1;
            results[index].0 += millis * u64::from(width);
            queues.finish(queue, width, Duration::from_millis(millis));
        }
        results
    }

    fn hash(flow: u64) -> u64 {
        ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one(flow)
    }

    #[test]
    fn a_flood_of_requests_does_not_starve_other_flows() {
        let flood = Flow { hash: hash(1), backlog: 200, ..STEADY };
        let quiet = Flow { hash: hash(2), at_once: 1, ..STEADY };
        let results = simulate(4, &[flood, quiet], 10_000);
        // The second flow sends one request at a time, so it never exceeds its share and hardly ever waits.
        assert!(results[1].0 > 4_500, "{results:?}");
        assert!(results[1].1 <= 10, "{results:?}");
        assert!(results[0].0 > 25_000, "{results:?}");
    }

    #[test]
    fn competing_flows_get_equal_seat_time() {
        let short = Flow { hash: hash(1), backlog: 5, millis: 1, ..STEADY };
        let long = Flow { hash: hash(2), backlog: 5, millis: 100, ..STEADY };
        let wide = Flow { hash: hash(3), backlog: 5, width: 4, ..STEADY };
        let results = simulate(8, &[short, long, wide], 100_000);
        let total: u64 = results.iter().map(|(used, _)| used).sum();
        for (used, _) in &results {
            let share = *used as f64 / total as f64;
            assert!((0.12..0.6).contains(&share), "{results:?}");
        }
    }

    #[test]
    fn an_idle_queue_gains_neither_credit_nor_debt() {
        let mut queues = Queues::new(Settings { queues: 2, hand_size: 1, queue_length: 10 });
        let (old, new) = (0, 1);
        for _ in 0..3 {
            queues.enqueue(old, 1, "old").expect("capacity");
            assert_eq!(queues.next(), Some((0, 1)));
            queues.enqueue(old, 1, "old").expect("capacity");
            queues.start(0).expect("waits");
            queues.finish(0, 1, Duration::from_secs(10));
        }
        let served = queues.served;
        assert!(served >= Duration::from_secs(20));
        queues.enqueue(new, 1, "new").expect("capacity");
        assert_eq!(queues.active[&1].used, served);
        // The old queue's use counts, so the newcomer is first; but what the newcomer uses then is not
        // forgotten.
        assert_eq!(queues.next().map(|next| next.0), Some(1));
        queues.start(1).expect("waits");
        queues.finish(1, 1, Duration::from_secs(30));
        queues.enqueue(new, 1, "new").expect("capacity");
        assert_eq!(queues.next().map(|next| next.0), Some(0));
    }

    #[test]
    fn a_wide_request_is_not_overtaken() {
        let narrow = Flow { hash: hash(1), backlog: 20, ..STEADY };
        let wide = Flow { hash: hash(2), width: 8, ..STEADY };
        let results = simulate(8, &[narrow, wide], 10_000);
        assert!(results[1].1 <= 100 && results[1].0 > 5_000, "{results:?}");
    }

    #[test]
    fn a_request_is_rejected_if_all_queues_of_its_hand_are_full() {
        let settings = Settings { queues: 8, hand_size: 2, queue_length: 3 };
        let mut queues = Queues::new(settings);
        let positions: Vec<_> = std::iter::from_fn(|| queues.enqueue(5, 1, ()).ok()).collect();
        assert_eq!(positions.len(), 6);
        assert_eq!(queues.enqueue(5, 1, ()), Err(QueueFull));
        assert_eq!(queues.active.len(), 2);
        for position in positions {
            assert!(queues.cancel(position).is_some());
            assert!(queues.cancel(position).is_none());
        }
        assert!(queues.active.is_empty());
        let mut closed = Queues::new(Settings { queue_length: 0, ..settings });
        assert_eq!(closed.enqueue(5, 1, ()), Err(QueueFull));
        assert!(closed.active.is_empty());
    }

    #[test]
    fn the_state_of_all_queues_lists_waiting_requests() {
        let mut queues = Queues::new(Settings { queues: 2, hand_size: 1, queue_length: 10 });
        queues.enqueue(1, 3, "wide").expect("capacity");
        queues.enqueue(1, 1, "narrow").expect("capacity");
        let idle = |index| QueueState { index, waiting: vec![], seats_in_use: 0, used: Duration::ZERO };
        let waiting = vec![(3, "wide"), (1, "narrow")];
        assert_eq!(queues.states(|item| *item), [idle(0), QueueState { waiting, ..idle(1) }]);
        queues.start(1).expect("it waits");
        let running = QueueState { waiting: vec![(1, "narrow")], seats_in_use: 3, ..idle(1) };
        assert_eq!(queues.states(|item| *item), [idle(0), running]);
    }

    #[test]
    fn a_hand_has_distinct_queues_and_flows_get_different_hands() {
        let mut hands = BTreeSet::new();
        for flow in 0..1000 {
            let mut hand = deal(hash(flow), SETTINGS);
            hand.sort_unstable();
            hand.dedup();
            assert_eq!(hand.len(), 6);
            assert!(hand.iter().all(|card| *card < 64));
            hands.insert(hand);
        }
        assert!(hands.len() > 990, "{}", hands.len());
        assert_eq!(deal(u64::MAX, Settings { queues: 1, hand_size: 9, queue_length: 1 }), [0]);
        let mut all = deal(hash(3), Settings { queues: 5, hand_size: 5, queue_length: 1 });
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3, 4]);
    }
}
