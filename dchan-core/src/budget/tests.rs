use futures::FutureExt;

use super::*;

const MINIMUM: u64 = Allowance::MINIMUM;

/// What the budget sees of a lane.
#[derive(Debug)]
struct Lane {
    state: Mutex<(Allowance, u64)>,
    /// Whether a sender waits for memory.
    needs: std::sync::atomic::AtomicBool,
    /// The order in which lanes got memory.
    turns: Arc<Mutex<Vec<usize>>>,
    index: usize,
}

impl BudgetWaiter for Lane {
    fn on_reserved(self: Arc<Self>, reservation: MemoryReservation) {
        self.turns.lock().push(self.index);
        let needs = self.needs.load(SeqCst);
        self.state.lock().0.on_reserved(reservation, needs);
    }
}

impl Lane {
    /// Accepts messages of `size` bytes until there is no memory. Returns how many.
    fn fill(&self, size: u64) -> usize {
        let mut state = self.state.lock();
        let (allowance, held) = &mut *state;
        let mut count = 0;
        while allowance.has_capacity(*held) {
            *held += size;
            allowance.grow_for(*held);
            count += 1;
        }
        count
    }

    fn accept(&self, bytes: u64) {
        let mut state = self.state.lock();
        let (allowance, held) = &mut *state;
        *held += bytes;
        allowance.grow_for(*held);
    }

    fn has_capacity(&self) -> bool {
        let (allowance, held) = &*self.state.lock();
        allowance.has_capacity(*held)
    }

    fn free(&self, bytes: u64) {
        let mut state = self.state.lock();
        let (allowance, held) = &mut *state;
        *held -= bytes;
        allowance.shrink_for(*held);
    }

    fn wait(&self) {
        self.state.lock().0.wait();
    }

    fn held(&self) -> u64 {
        self.state.lock().1
    }
}

struct Lanes {
    budget: Arc<Budget>,
    lanes: Vec<Arc<Lane>>,
    turns: Arc<Mutex<Vec<usize>>>,
}

fn lanes(total: u64, count: usize) -> Lanes {
    let budget = Budget::new(total);
    let turns = Arc::<Mutex<Vec<usize>>>::default();
    let lane = |index| {
        Arc::new_cyclic(|me: &Weak<Lane>| Lane {
            state: Mutex::new((Allowance::new(budget.clone(), me.clone()), 0)),
            needs: true.into(),
            turns: turns.clone(),
            index,
        })
    };
    let lanes = (0..count).map(lane).collect();
    Lanes { budget, lanes, turns }
}

impl Lanes {
    fn held(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.held()).sum()
    }

    fn reserved(&self) -> u64 {
        self.budget.reserved.load(SeqCst)
    }

    /// Gives memory to waiting lanes until there is nothing to do.
    fn serve(&self) {
        let mut serving = std::pin::pin!(self.budget.clone().serve());
        assert!(serving.as_mut().now_or_never().is_none(), "it serves for ever");
    }

    fn turns(&self) -> Vec<usize> {
        std::mem::take(&mut self.turns.lock())
    }
}

#[test]
fn all_lanes_together_hold_the_budget_and_their_minimum() {
    let (total, size) = (10 * BLOCK_BYTES, 1000);
    let all = lanes(total, 20);
    for lane in &all.lanes {
        lane.fill(size);
        assert!(lane.held() >= MINIMUM, "nobody is kept from the minimum");
    }
    let most = total + 20 * (MINIMUM + size);
    assert!(all.held() > total + 19 * MINIMUM && all.held() <= most, "{}", all.held());
    assert!(all.lanes.iter().all(|lane| lane.fill(size) == 0));
    // Queuing again has no effect.
    all.lanes.iter().for_each(|lane| lane.wait());
    all.serve();
    assert_eq!((all.turns(), all.lanes[0].fill(size)), (vec![], 0));
    all.lanes.iter().for_each(|lane| lane.free(lane.held()));
    all.serve();
    let reserved = all.reserved();
    assert_eq!(all.turns(), (0..10).collect::<Vec<_>>());
    assert_eq!(reserved, total);
    drop(all.lanes);
    assert_eq!(all.budget.reserved.load(SeqCst), 0, "what lanes had comes back with them");
}

#[test]
fn those_who_wait_have_a_block_in_turn() {
    let all = lanes(4 * BLOCK_BYTES, 4);
    let (hog, others) = all.lanes.split_first().unwrap();
    hog.fill(1000);
    assert!(hog.held() >= MINIMUM + 4 * BLOCK_BYTES);
    others.iter().for_each(|lane| assert!(lane.fill(1000) > 0));
    others.iter().chain([hog]).for_each(|lane| lane.wait());
    hog.wait();
    assert_eq!(all.budget.queue.lock().len(), 4, "nobody is in it twice");
    all.serve();
    assert!(all.turns().is_empty());
    // The messages of the first lane are taken. While others wait, it keeps no spare memory.
    for turn in 0..3 {
        hog.free(BLOCK_BYTES / 2);
        hog.free(BLOCK_BYTES / 2);
        assert_eq!(hog.fill(1000), 0);
        all.serve();
        assert_eq!(all.turns(), [turn + 1]);
        assert!(all.lanes[turn + 1].fill(1000) > 50);
    }
    hog.free(hog.held());
    others[0].free(BLOCK_BYTES);
    all.serve();
    assert_eq!(all.turns(), [0], "the hog comes last, and comes");
    assert!(!all.budget.is_contended());
}

#[test]
fn a_turn_that_is_not_needed_passes() {
    let all = lanes(BLOCK_BYTES, 4);
    all.lanes[0].fill(BLOCK_BYTES);
    all.lanes[1..].iter().for_each(|lane| lane.wait());
    all.lanes[1].needs.store(false, SeqCst);
    let Lanes { budget, mut lanes, turns } = all;
    drop(lanes.remove(2));
    let all = Lanes { budget, lanes, turns };
    all.lanes[0].free(2 * BLOCK_BYTES);
    all.serve();
    assert_eq!(all.turns(), [1, 3], "one has no need, one is gone");
    assert_eq!(all.reserved(), BLOCK_BYTES);
}

#[test]
fn what_is_held_counts_even_if_there_was_no_room() {
    let all = lanes(3 * BLOCK_BYTES, 2);
    let large = 10 * BLOCK_BYTES;
    assert_eq!(all.lanes[0].fill(large), 1, "the size is not known before");
    assert_eq!(all.reserved(), large - MINIMUM);
    let mut reservation = MemoryReservation::new(all.budget.clone());
    reservation.cover(BLOCK_BYTES);
    all.lanes[1].fill(1000);
    assert!(all.lanes[1].held() < MINIMUM + 1000, "nothing is left for others");
    all.lanes[1].wait();
    all.lanes[0].free(large);
    all.serve();
    assert_eq!(all.turns(), [1]);
    reservation.shrink_to(10);
    assert_eq!(all.reserved(), all.lanes[1].held() - MINIMUM + BLOCK_BYTES + 10);
}

#[test]
fn a_lane_that_flows_alone_borrows_seldom() {
    let all = lanes(100 * BLOCK_BYTES, 1);
    let lane = &all.lanes[0];
    let held = 3 * MINIMUM;
    {
        let mut state = lane.state.lock();
        state.1 = held;
        state.0.grow_for(held);
    }
    let reserved = all.reserved();
    for _ in 0..100 {
        lane.state.lock().1 += BLOCK_BYTES / 2;
        lane.free(BLOCK_BYTES / 2);
        assert_eq!(all.reserved(), reserved, "it keeps a block to spare");
    }
    lane.free(held - 1);
    assert_eq!(all.reserved(), 0, "within the minimum it needs nothing");
}

/// Each size around the minimum, and around the ends of the first blocks.
fn sizes_around_limits() -> Vec<u64> {
    let mut sizes = Vec::new();
    for blocks in 0..4 {
        let limit = MINIMUM + blocks * BLOCK_BYTES;
        sizes.extend(limit - 2..=limit + 2);
    }
    sizes
}

#[test]
fn a_lane_has_capacity_at_each_size_while_the_budget_has_room() {
    for first in sizes_around_limits() {
        for second in sizes_around_limits() {
            let all = lanes(100 * BLOCK_BYTES, 1);
            let lane = &all.lanes[0];

            lane.accept(first);
            assert!(lane.has_capacity(), "grown to {first}");
            lane.accept(second);
            assert!(lane.has_capacity(), "grown from {first} by {second}");
            lane.free(first);
            assert!(lane.has_capacity(), "shrunk by {first} to {second}");
        }
    }
}

#[test]
fn a_lane_that_has_grown_in_a_full_budget_has_capacity_once_that_is_free() {
    for size in sizes_around_limits() {
        let all = lanes(10 * BLOCK_BYTES, 2);
        let hog = &all.lanes[0];
        let lane = &all.lanes[1];

        hog.fill(BLOCK_BYTES);
        lane.accept(size);
        assert_eq!(lane.has_capacity(), size < MINIMUM, "{size} bytes in a full budget");

        hog.free(hog.held());
        assert!(lane.has_capacity(), "{size} bytes");
    }
}

#[test]
fn a_lane_that_has_shrunk_while_others_waited_has_capacity_beyond_their_blocks() {
    for size in sizes_around_limits() {
        let all = lanes(10 * BLOCK_BYTES, 3);
        let hog = &all.lanes[0];
        let lane = &all.lanes[1];

        lane.accept(size + 1);
        hog.fill(BLOCK_BYTES);
        all.lanes[2].wait();
        lane.free(1);

        hog.free(hog.held());
        assert!(lane.has_capacity(), "{size} bytes, before the other lane is served");
        all.serve();
        assert!(lane.has_capacity(), "{size} bytes, after the other lane is served");
    }
}

#[test]
fn no_lane_takes_the_block_that_another_waits_for() {
    for freed in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1] {
        let all = lanes(10 * BLOCK_BYTES, 3);
        let hog = &all.lanes[0];
        let waiting = &all.lanes[1];
        let other = &all.lanes[2];
        for lane in &all.lanes {
            lane.fill(BLOCK_BYTES);
        }

        waiting.wait();
        hog.free(freed);
        assert!(!waiting.has_capacity(), "it is not served yet");
        assert_eq!(other.has_capacity(), freed > BLOCK_BYTES, "{freed} bytes are free");
    }
}
