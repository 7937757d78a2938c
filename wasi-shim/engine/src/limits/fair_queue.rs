//! Decides which guest computes next, of those that compute for long. Pure: no clock, threads or locks.
//!
//! - Containers share CPU time by weight. The container with the least virtual time (CPU time divided by shares) is
//!   next, regardless of how many guests it has.
//! - Within a container, guests that have computed less come first. Each waits for about as much CPU time as it has
//!   used, so that short requests overtake long ones, and none waits for ever.
//! - There is one slot per CPU. A short request does not wait for one as long as its container is within its share.
//!   It gets an additional slot and shares the CPUs with the others, until one of their slices ends.

use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Shares of a container that requested one CPU.
const SHARES_PER_CPU: u64 = 1024;
/// The smallest weight, that of a hundredth of a CPU. The kernel does about the same for containers without a
/// request.
const MIN_SHARES: u64 = SHARES_PER_CPU / 100;
/// CPU time in nanoseconds that a container may catch up on after it was idle.
const CREDIT: u64 = 20_000_000;
/// CPU time in nanoseconds below which a request is short.
const SHORT: u64 = 20_000_000;
/// The cap on how much of a guest's used CPU time counts against its queue position, in nanoseconds.
const LONGEST: u64 = 100_000_000;

/// A container's weight.
#[derive(Debug, Clone, Copy)]
pub struct Weight {
    /// Unique for each container.
    pub id: u64,
    pub shares: u64,
}

/// The slots, and the guests `G` that wait for one.
pub struct FairQueue<G> {
    /// One slot per CPU. Short requests may take up to as many again.
    slots: usize,
    taken: usize,
    containers: HashMap<u64, Container<G>>,
    /// Containers with waiting guests, as pairs of virtual time and id.
    order: BTreeSet<(u64, u64)>,
    /// The virtual time of the container that was served last.
    now: u64,
    /// The highest virtual time of all containers.
    latest: u64,
    arrivals: u64,
}

struct Container<G> {
    virtual_time: u64,
    /// CPU time in nanoseconds.
    computed: u64,
    /// The waiting guests. Ordered by the container's `computed` at the guest's arrival plus the guest's own CPU time,
    /// then by arrival.
    waiting: BTreeMap<(u64, u64), Waiting<G>>,
}

struct Waiting<G> {
    is_short: bool,
    guest: G,
}

impl Weight {
    fn virtual_time(self, nanos: u64) -> u64 {
        nanos.saturating_mul(SHARES_PER_CPU) / self.shares.max(MIN_SHARES)
    }
}

impl<G> FairQueue<G> {
    pub fn new(slots: usize) -> Self {
        Self {
            slots,
            taken: 0,
            containers: HashMap::new(),
            order: BTreeSet::new(),
            now: 0,
            latest: 0,
            arrivals: 0,
        }
    }

    /// Adds a guest of `container` that has used `computed` nanoseconds of CPU time.
    pub fn push(&mut self, container: Weight, computed: u64, guest: G) {
        if self.order.is_empty() {
            // The containers that used the idle CPUs owe nothing for that.
            self.now = self.latest;
        }
        self.arrivals += 1;
        let (arrival, earliest) = (self.arrivals, self.now.saturating_sub(container.virtual_time(CREDIT)));
        self.change(container.id, |container| {
            container.virtual_time = container.virtual_time.max(earliest);
            let waiting = Waiting { is_short: computed < SHORT, guest };
            container.waiting.insert((container.computed + computed.min(LONGEST), arrival), waiting);
        });
    }

    /// Adds `nanos` of CPU time to the account of `container`.
    pub fn charge(&mut self, container: Weight, nanos: u64) {
        self.change(container.id, |entry| {
            entry.virtual_time += container.virtual_time(nanos);
            entry.computed += nanos;
        });
    }

    /// Removes the next guest, and gives it a slot until [`FairQueue::release_slot`] is called.
    pub fn pop(&mut self) -> Option<G> {
        let (virtual_time, id) = *self.order.first()?;
        if self.taken >= self.slots {
            let (_, first) = self.containers[&id].waiting.first_key_value()?;
            if self.taken >= 2 * self.slots || !first.is_short || virtual_time > self.now {
                return None;
            }
        }
        self.taken += 1;
        self.now = self.now.max(virtual_time);
        self.change(id, |container| container.waiting.pop_first()).map(|(_, waiting)| waiting.guest)
    }

    /// Frees a slot.
    pub fn release_slot(&mut self) {
        self.taken -= 1;
    }

    /// Removes a container with all its guests.
    pub fn remove_container(&mut self, id: u64) {
        if let Some(container) = self.containers.remove(&id) {
            self.order.remove(&(container.virtual_time, id));
        }
    }

    /// Changes a container, and updates its place in `order`.
    fn change<R>(&mut self, id: u64, change: impl FnOnce(&mut Container<G>) -> R) -> R {
        let container = self.containers.entry(id).or_insert_with(|| Container {
            virtual_time: 0,
            computed: 0,
            waiting: BTreeMap::new(),
        });
        self.order.remove(&(container.virtual_time, id));
        let result = change(container);
        self.latest = self.latest.max(container.virtual_time);
        if !container.waiting.is_empty() {
            self.order.insert((container.virtual_time, id));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: u64 = 1_000_000;
    const SLICE: u64 = 3;
    const ENDLESS: u64 = u64::MAX;

    /// A simulated guest, with times in milliseconds.
    #[derive(Debug, Clone, Copy)]
    struct Guest {
        container: usize,
        comes_at: u64,
        computes: u64,
    }

    /// The result of a simulation.
    struct Outcome {
        /// CPU time per container, in milliseconds.
        computed: Vec<u64>,
        /// Each guest's latency from arrival to completion, in milliseconds.
        took: Vec<Option<u64>>,
    }

    impl Outcome {
        fn share(&self, container: usize) -> f64 {
            self.computed[container] as f64 / self.computed.iter().sum::<u64>() as f64
        }
    }

    /// Runs `guests` of containers with these `shares` on two CPUs, in steps of one millisecond.
    fn simulate(shares: &[u64], guests: &[Guest], millis: u64) -> Outcome {
        let weight = |guest: usize| {
            let id = guests[guest].container;
            Weight { id: id as u64, shares: shares[id] }
        };
        let mut queue = FairQueue::new(2);
        let mut outcome = Outcome { computed: vec![0; shares.len()], took: vec![None; guests.len()] };
        let mut computed = vec![0; guests.len()];
        let mut slots: Vec<(usize, u64)> = Vec::new();
        for now in 0..millis {
            for (guest, _) in guests.iter().enumerate().filter(|(_, guest)| guest.comes_at == now) {
                queue.push(weight(guest), 0, guest);
            }
            while let Some(guest) = queue.pop() {
                slots.push((guest, 0));
            }
            assert!(slots.len() <= 4);
            // Guests with a slot take turns on the CPUs.
            let waits = slots.split_off(slots.len().min(2));
            slots.retain_mut(|(guest, slice)| {
                *slice += 1;
                computed[*guest] += 1;
                outcome.computed[guests[*guest].container] += 1;
                let is_finished = computed[*guest] == guests[*guest].computes;
                if is_finished {
                    outcome.took[*guest] = Some(now + 1 - guests[*guest].comes_at);
                }
                let goes_on = !is_finished && *slice < SLICE;
                if !goes_on {
                    queue.charge(weight(*guest), *slice * MILLI);
                    if !is_finished {
                        queue.push(weight(*guest), computed[*guest] * MILLI, *guest);
                    }
                    queue.release_slot();
                }
                goes_on
            });
            slots.splice(..0, waits);
        }
        outcome
    }

    fn endless(container: usize) -> Guest {
        Guest { container, comes_at: 0, computes: ENDLESS }
    }

    #[track_caller]
    fn check_shares(shares: &[u64], guests: &[Guest], expected: &[f64]) {
        let outcome = simulate(shares, guests, 5_000);
        for (container, expected) in expected.iter().enumerate() {
            let share = outcome.share(container);
            assert!((share - expected).abs() < 0.02, "container {container}: {share}, not {expected}");
        }
    }

    #[test]
    fn containers_share_by_weight_however_many_guests_they_have() {
        let guests: Vec<_> = [0, 0, 1, 1].map(endless).into();
        check_shares(&[1024, 1024], &guests, &[0.5, 0.5]);
        check_shares(&[4096, 1024], &guests, &[0.8, 0.2]);
        check_shares(&[30, 10], &guests, &[0.75, 0.25]);
        let many: Vec<_> = std::iter::repeat_n(0, 100).chain([1, 1]).map(endless).collect();
        check_shares(&[1024, 1024], &many, &[0.5, 0.5]);
    }

    #[test]
    fn one_guest_uses_at_most_one_cpu() {
        check_shares(&[100_000, 1024, 1024], &[0, 1, 2].map(endless), &[0.5, 0.25, 0.25]);
    }

    #[test]
    fn a_container_without_cpu_request_gets_a_minimal_share() {
        check_shares(&[1024, 2], &[0, 0, 1, 1].map(endless), &[0.99, 0.01]);
    }

    #[test]
    fn short_requests_run_before_endless_loops_of_other_containers() {
        let mut guests: Vec<_> = (0..16).map(endless).collect();
        let requests =
            (0..100).map(|number| Guest { container: 16, comes_at: 500 + 100 * number, computes: 10 });
        guests.extend(requests);
        let outcome = simulate(&[1024; 17], &guests, 11_000);
        for took in &outcome.took[16..] {
            // The short request shares the CPUs with the others until their slices end.
            assert!(took.is_some_and(|took| took <= 20), "{took:?}");
        }
    }

    #[test]
    fn many_short_requests_respect_the_share_of_their_container() {
        let mut guests: Vec<_> = [1, 2].map(endless).into();
        guests.extend((0..5_000).map(|at| Guest { container: 0, comes_at: at, computes: 10 }));
        check_shares(&[1024, 1024, 1024], &guests, &[1.0 / 3.0; 3]);
        check_shares(&[1024, 4096, 4096], &guests, &[1.0 / 9.0, 4.0 / 9.0, 4.0 / 9.0]);
    }

    #[test]
    fn short_requests_run_before_long_ones_of_the_same_container() {
        let mut guests: Vec<_> = [0; 16].map(endless).into();
        guests.push(Guest { container: 0, comes_at: 1_000, computes: 10 });
        let took = simulate(&[1024], &guests, 2_000).took[16];
        assert!(took.is_some_and(|took| took <= 20), "{took:?}");
    }

    #[test]
    fn a_long_request_finishes_despite_endless_short_ones() {
        let mut guests = vec![Guest { container: 0, comes_at: 0, computes: 100 }];
        // Enough short requests to saturate two CPUs.
        guests.extend((0..4_000).map(|at| Guest { container: 0, comes_at: at, computes: 2 }));
        assert!(simulate(&[1024], &guests, 4_000).took[0].is_some());
    }

    #[test]
    fn a_new_container_gets_an_equal_share_with_one_that_ran_alone() {
        let mut guests: Vec<_> = [0, 0].map(endless).into();
        guests.extend([1, 1].map(|container| Guest { container, comes_at: 10_000, computes: ENDLESS }));
        let outcome = simulate(&[1024, 1024], &guests, 11_000);
        // The second container gets about half of the 2,000 ms since its arrival.
        assert!((900..1_150).contains(&outcome.computed[1]), "{:?}", outcome.computed);
    }

    #[test]
    fn a_removed_container_uses_no_memory_in_the_queue() {
        let mut queue = FairQueue::new(1);
        let weight = Weight { id: 7, shares: 1024 };
        queue.push(weight, 0, "a");
        queue.charge(weight, MILLI);
        queue.remove_container(7);
        assert_eq!(queue.pop(), None);
        assert!(queue.containers.is_empty() && queue.order.is_empty());
    }
}
