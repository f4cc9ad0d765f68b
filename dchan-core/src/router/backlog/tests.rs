use super::*;
use crate::{
    Boot, JobId,
    lane::{Destination, Encoding, Meta},
    wire::Flags,
};

const SECOND: Duration = Duration::from_secs(1);
const A: ReceiverId = ReceiverId { boot: Boot(1), counter: 1 };
const B: ReceiverId = ReceiverId { boot: Boot(1), counter: 2 };

fn key(number: u8) -> Key {
    Key::of(&number).unwrap()
}

fn message(id: u128, key: Option<Key>) -> Message {
    let meta = Meta { job: Some(JobId(id)), key, ..Meta::default() };
    Message::encoded(Flags::default(), vec![vec![0; 10].into()], Encoding::Unknown, meta)
}

fn id(message: &Message) -> u128 {
    message.meta.job.unwrap().0
}

fn failed_at(at: ReceiverId, message: Message) -> FailedAttempt {
    FailedAttempt { message, receiver: at, reason: String::new(), avoid_for: SECOND }
}

/// A lane to `receiver` that takes up to `credit` messages, and adds them to `taken`.
fn lane(
    receiver: ReceiverId,
    credit: usize,
    taken: &mut Vec<Waiting>,
) -> impl FnMut(Waiting) -> Offered {
    move |waiting| {
        if taken.len() == credit || !waiting.may_go_to(receiver) {
            return Offered::NoCredit(waiting);
        }
        taken.push(waiting);
        Offered::Removed
    }
}

fn unkeyed_for(backlog: &mut Backlog, receiver: ReceiverId, credit: usize) -> Vec<u128> {
    let mut taken = Vec::new();
    assert!(backlog.offer_unkeyed(lane(receiver, credit, &mut taken)).is_empty());
    taken.iter().map(|waiting| id(&waiting.message)).collect()
}

#[test]
fn a_failed_message_waits_for_its_time_and_then_prefers_other_receivers() {
    let (mut backlog, start) = (Backlog::default(), Instant::now());
    backlog.delay(Delayed::Failed(failed_at(A, message(1, None))), start + SECOND);
    assert_eq!(backlog.next_deadline(), Some(start + SECOND));
    assert!(backlog.advance(start).is_empty());
    assert_eq!(unkeyed_for(&mut backlog, B, 9), []);

    backlog.advance(start + SECOND);
    backlog.push(message(2, None));
    assert_eq!(unkeyed_for(&mut backlog, A, 9), [2], "it blocks no other");
    assert_eq!([A, B].map(|it| backlog.unkeyed().may_go_to(it)), [false, true]);
    assert_eq!(backlog.next_deadline(), Some(start + 2 * SECOND));

    backlog.advance(start + 2 * SECOND);
    assert!(backlog.unkeyed().has_changed());
    assert_eq!(unkeyed_for(&mut backlog, A, 9), [1]);
    assert_eq!((backlog.len(), backlog.held(), backlog.next_deadline()), (0, 0, None));
}

#[test]
fn an_unreadable_message_waits_for_a_new_receiver_until_its_time_is_over() {
    let (mut backlog, start) = (Backlog::default(), Instant::now());
    for (id, unreadable_by) in [(1, vec![A]), (2, vec![A, B])] {
        let mut message = message(id, None);
        message.meta.destination = Destination::Unreadable(unreadable_by);
        backlog.delay(Delayed::Unreadable(message), start + SECOND);
    }
    backlog.on_receivers_changed(&[B]);
    assert_eq!(unkeyed_for(&mut backlog, B, 9), [1]);
    assert_eq!(backlog.advance(start + SECOND).iter().map(id).collect::<Vec<_>>(), [2]);
    assert_eq!((backlog.len(), backlog.held()), (0, 0));
}

#[test]
fn only_the_oldest_dead_letters_are_dropped() {
    let mut backlog = Backlog::default();
    backlog.push(message(0, None));
    let letters = 1..=MAX_LETTERS as u128 + 2;
    let dropped: Vec<_> = letters.flat_map(|id| backlog.push_letter(message(id, None))).collect();
    assert_eq!(dropped.iter().map(id).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(unkeyed_for(&mut backlog, A, 2), [0, 3]);
}

/// Jobs are sent, started, failed and finished at random, while their keys move between two workers.
#[test]
fn the_jobs_of_a_key_run_one_at_a_time_and_in_order() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut backlog, mut now) = (Backlog::default(), Instant::now());
        let (mut running, mut unfinished) = (Vec::<Waiting>::new(), Vec::new());
        let (mut owners, mut sent) = ([A, B, A], 0);
        for step in 0..2000 {
            let at = random.usize(..=running.len());
            match random.u8(..6) {
                0 | 1 if step < 200 => {
                    let key = key(random.u8(..3));
                    sent += 1;
                    unfinished.push((key, sent));
                    backlog.push(message(sent, Some(key)));
                }
                2 if at < running.len() && step < 200 => {
                    let job = running.remove(at);
                    // In the router, the job's receipt records that it blocks its key.
                    let mut message = job.message;
                    let key = message.meta.key.unwrap();
                    message.meta.ensure_receipt().block_key(key, &Default::default());
                    backlog.delay(Delayed::Failed(failed_at(A, message)), now + SECOND);
                }
                3 if at < running.len() => {
                    let job = running.remove(at).message;
                    unfinished.retain(|(_, other)| *other != id(&job));
                    backlog.on_key_settled(job.meta.key.unwrap());
                }
                4 => {
                    random.shuffle(&mut owners);
                    backlog.on_receivers_changed(&[]);
                }
                _ => now += SECOND / 2,
            }
            assert!(backlog.advance(now).is_empty());
            backlog
                .assign_keys(|it| (0..3).find(|at| key(*at) == it).map(|at| owners[at as usize]));
            let (worker, mut taken) = (owners[random.usize(..3)], Vec::new());
            backlog.offer_keyed(worker, true, lane(worker, random.usize(..3), &mut taken));
            for job in taken {
                let key = job.message.meta.key.unwrap();
                let oldest = unfinished.iter().find(|(other, _)| *other == key);
                assert_eq!(oldest, Some(&(key, id(&job.message))), "seed {seed}");
                assert!(job.blocks_key(), "seed {seed}");
                running.push(job);
            }
            assert_eq!(backlog.len() + running.len(), unfinished.len(), "seed {seed}");
            let held = backlog.iter_mut().map(|message| message.held()).sum::<u64>();
            assert_eq!(backlog.held(), held, "seed {seed}");
            if step > 200 && unfinished.is_empty() {
                break;
            }
        }
        assert_eq!(unfinished, [], "seed {seed}");
    }
}

#[test]
fn returned_messages_go_before_later_ones_with_their_key() {
    let mut backlog = Backlog::default();
    backlog.push(message(3, Some(key(0))));
    backlog.assign_keys(|_| Some(A));
    backlog.push_returned([1, 2].map(|id| message(id, Some(key(0))).into()).into());
    backlog.assign_keys(|_| None);
    assert!(backlog.keyed().must_precede(key(0), B));
    backlog.assign_keys(|_| Some(B));
    let mut taken = Vec::new();
    backlog.offer_keyed(B, false, lane(B, 9, &mut taken));
    assert_eq!(taken.iter().map(|waiting| id(&waiting.message)).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn a_key_that_moves_to_a_plain_receiver_stays_behind_its_job() {
    let (mut backlog, mut taken) = (Backlog::default(), Vec::new());
    [1, 2].into_iter().for_each(|id| backlog.push(message(id, Some(key(0)))));
    backlog.assign_keys(|_| Some(A));
    backlog.offer_keyed(A, true, lane(A, 9, &mut taken));
    assert!(backlog.keyed().is_blocked(key(0)));
    backlog.push(message(3, Some(key(0))));
    for expected in [&[1][..], &[1, 2], &[1, 2, 3]] {
        backlog.assign_keys(|_| Some(B));
        backlog.offer_keyed(B, false, lane(B, 9, &mut taken));
        assert_eq!(taken.iter().map(|waiting| id(&waiting.message)).collect::<Vec<_>>(), expected);
        backlog.on_key_settled(key(0));
    }
}
