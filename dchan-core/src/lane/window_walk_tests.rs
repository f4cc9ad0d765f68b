//! Random walks with senders in the receiver's process and in others: credit stops moving in the end, and each lane
//! that waits gets some.

use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Send {
        bytes: u64,
    },
    Reserve,
    Release,
    /// A sender begins or stops to wait for credit.
    Wait(bool),
    /// A sender in another process returns the credit that it was asked for.
    Answer,
    Reconnect,
    /// The application takes the oldest message of any lane.
    Take,
    /// A heartbeat.
    Look,
}

#[derive(Debug, Default)]
struct Sender {
    id: AccountId,
    is_local: bool,
    is_waiting: bool,
    is_asked: bool,
    reserved: u64,
}

struct World {
    window: Window,
    senders: Vec<Sender>,
    inbox: VecDeque<(AccountId, Volume)>,
}

impl World {
    fn new(capacity: Volume, are_local: &[bool]) -> Self {
        let mut window = Window::new(capacity);
        let ids = lanes(&mut window, are_local.len());
        let sender = |(id, &is_local)| Sender { id, is_local, ..Sender::default() };
        let senders = ids.into_iter().zip(are_local).map(sender).collect();
        let mut world = Self { window, senders, inbox: VecDeque::new() };
        world.distribute();
        world
    }

    fn free(&self, at: usize) -> u64 {
        self.window
            .unused(self.senders[at].id)
            .saturating_sub(self.senders[at].reserved)
    }

    fn apply(&mut self, at: usize, step: &Step) {
        let free = self.free(at);
        let Sender { id, is_local, .. } = self.senders[at];
        match *step {
            Step::Send { bytes } if free > 0 => {
                let volume = Volume::new(1, bytes);
                if is_local {
                    self.window.on_received_local(id, volume);
                } else {
                    self.window.on_received(id, volume).unwrap();
                }
                self.inbox.push_back((id, volume));
            }
            Step::Reserve if free > 0 => self.senders[at].reserved += 1,
            Step::Release if self.senders[at].reserved > 0 => {
                self.senders[at].reserved -= 1;
                if is_local {
                    self.window.on_permit_released();
                } else {
                    self.answer(at);
                }
            }
            Step::Wait(is_waiting) => {
                self.senders[at].is_waiting = is_waiting;
                if is_waiting {
                    self.ask(at);
                }
            }
            Step::Answer if self.senders[at].is_asked => self.answer(at),
            Step::Reconnect if !is_local => {
                self.senders[at].reserved = 0;
                self.senders[at].is_asked = false;
                self.window.attach(id, self.senders[at].is_waiting);
            }
            Step::Take => {
                let Some((id, volume)) = self.inbox.pop_front() else {
                    return;
                };
                self.window.on_taken(id, volume);
                self.distribute();
                // A sender in the receiver's process is notified, and requests credit again.
                let waits = |at: &usize| self.senders[*at].is_waiting && self.free(*at) == 0;
                let its = (0..self.senders.len()).find(|at| self.senders[*at].id == id);
                if its.filter(waits).is_some_and(|at| self.senders[at].is_local) {
                    self.window.request_credit(id);
                }
            }
            Step::Look => self.window.enqueue_all_short(),
            _ => return,
        }
        self.distribute();
    }

    /// A sender waits for credit.
    fn ask(&mut self, at: usize) {
        let Sender { id, is_local, .. } = self.senders[at];
        if is_local {
            self.window.request_credit(id);
        } else if self.free(at) == 0 {
            self.window
                .on_want(id, &want(self.window.accounts[&id].returned, true, 0))
                .unwrap();
        }
    }

    /// A sender in another process returns the credit that permits do not hold.
    fn answer(&mut self, at: usize) {
        let Sender { id, is_waiting, reserved, .. } = self.senders[at];
        let account = &self.window.accounts[&id];
        let given = account.unused().saturating_sub(Volume::for_permits(reserved));
        let want = want(account.returned + given, is_waiting, 0);
        self.window.on_want(id, &want).unwrap();
        self.senders[at].is_asked = false;
    }

    /// Distributes credit like an inbox: senders in its process return theirs at once.
    fn distribute(&mut self) {
        for _ in 0..10 * self.senders.len() {
            let grants = self.window.balance_and_ask();
            if grants == Grants::default() {
                return self.send_waiting();
            }
            for at in 0..self.senders.len() {
                let Sender { id, is_local, is_waiting, reserved, .. } = self.senders[at];
                if grants.reclaim.contains(&id) && is_local {
                    self.window.return_credit(id, reserved, is_waiting);
                } else if grants.reclaim.contains(&id) {
                    self.senders[at].is_asked = true;
                }
                if grants.granted.contains(&id) && is_waiting && self.free(at) == 0 {
                    self.ask(at);
                }
            }
        }
        panic!("it goes on for ever: {:#?}", self.window);
    }

    /// Senders in other processes that wait send a message as soon as they have credit.
    fn send_waiting(&mut self) {
        for at in 0..self.senders.len() {
            let has_some = self.free(at) > 0;
            let sender = &mut self.senders[at];
            sender.is_waiting &= sender.is_local || !has_some;
        }
    }

    /// Takes all messages, and answers all requests for credit.
    fn rest(&mut self) {
        while !self.inbox.is_empty() {
            self.apply(0, &Step::Take);
        }
        self.answer_all();
        // Shares grow when a lane wants no more credit.
        self.apply(0, &Step::Look);
        self.answer_all();
    }

    /// Drops all permits, and answers all requests for credit.
    fn release_all(&mut self) {
        for at in 0..self.senders.len() {
            while self.senders[at].reserved > 0 {
                self.apply(at, &Step::Release);
            }
        }
        self.answer_all();
    }

    fn answer_all(&mut self) {
        for _ in 0..10 * self.senders.len() {
            let Some(at) = self.senders.iter().position(|sender| sender.is_asked) else {
                return;
            };
            self.apply(at, &Step::Answer);
        }
        panic!("they are asked for ever: {:#?}", self.window);
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => prop_oneof![Just(0), 1..20_u64, Just(500)].prop_map(|bytes| Step::Send { bytes }),
        2 => Just(Step::Reserve),
        2 => Just(Step::Release),
        3 => any::<bool>().prop_map(Step::Wait),
        3 => Just(Step::Answer),
        1 => Just(Step::Reconnect),
        5 => Just(Step::Take),
        1 => Just(Step::Look),
    ]
}

proptest! {
    #[test]
    fn sharing_ends_and_leaves_nobody_out(
        messages in 1..20_u64,
        bytes in 10..1_000_u64,
        are_local in vec(any::<bool>(), 1..5),
        steps in vec((any::<Index>(), step()), 0..200),
    ) {
        let mut world = World::new(Volume::new(messages, bytes), &are_local);
        for (at, step) in &steps {
            world.apply(at.index(are_local.len()), step);
        }
        world.rest();
        let (room, share) = (world.window.free_credit(), world.window.division.share);
        let room = room.saturating_sub(world.window.division.headroom);
        for (at, sender) in world.senders.iter().enumerate() {
            let lacking = share.saturating_sub(world.window.accounts[&sender.id].used()).messages;
            // The first lane in the queue may wait for bytes that permits hold.
            let more = lacking.min(room.messages).min(room.bytes);
            let has_all = !sender.is_waiting || world.free(at) > 0 || more == 0;
            prop_assert!(has_all, "{sender:?}: {:#?}", world.window);
        }
        world.release_all();
        for (at, sender) in world.senders.iter().enumerate() {
            prop_assert!(!sender.is_waiting || world.free(at) > 0, "{sender:?}: {:#?}", world.window);
        }
    }
}
