//! The updates that a receiver of subjects sends to a publisher, and the states and notes that it gets from there.

use super::Input;
use crate::{
    id::ConnectionNumber,
    lane::AccountId,
    summary::{Audience, Place, Published, Summaries, earliest_at_peer, entry_of},
    wire::{
        Began, Entry, FilterNote, FilterRequest, FilterState, Numbers, Update, UpdateKind,
        UpdatePart,
    },
};

const SUBJECTS: [&str; 4] = ["a", "a.1", "a.2", "b"];
const PATTERNS: [&str; 4] = ["a", "a.1", "a.*", ">"];
const KINDS: [UpdateKind; 3] = [UpdateKind::Changes, UpdateKind::Whole, UpdateKind::Everything];
const MAX_KEPT: u64 = 8;
const LANE: AccountId = 1;

struct Message(&'static str);

impl Published for Message {
    fn subject(&self) -> &str {
        self.0
    }

    fn size(&self) -> u64 {
        1
    }
}

/// Feeds any updates to a publisher, or any states and notes to a receiver.
pub fn summaries(data: &[u8]) {
    let mut input = Input::new(data);
    if input.flag() {
        publisher(&mut input);
    } else {
        receiver(&mut input);
    }
}

/// What one receiver says must not change what another one gets, or make the publisher keep more.
fn publisher(input: &mut Input<'_>) {
    let mut audience = Audience::new();
    let honest = audience.add(());
    let mut hostile = audience.add(());

    let update = Update { sequence: 1, kind: UpdateKind::Whole, number: 1, round: 0, began: None };
    let part = UpdatePart { added: vec![entry_of("a.1")], removed: vec![], update: Some(update) };
    assert_eq!(audience.on_part(honest, ConnectionNumber(1), part), Ok(Vec::new()));

    let mut published = 0;
    while !input.is_empty() {
        match input.byte() % 8 {
            0..3 => {
                let subject = choose(input, &SUBJECTS);
                let selected = publish(&mut audience, subject, published);
                assert_eq!(selected.contains(&honest), subject == "a.1");
                published += 1;
            }
            3..6 => handle_part(&mut audience, hostile, input),
            6 => {
                let round = audience.begin_round();
                assert_eq!(audience.is_owed(honest, round), published > 0);
            }
            _ => {
                audience.remove(hostile, &mut Vec::new());
                hostile = audience.add(());
            }
        }
        assert_eq!(audience.kept_bytes(), published.min(MAX_KEPT));
    }
}

fn publish(audience: &mut Audience<(), Message>, subject: &'static str, now: u64) -> Vec<Place> {
    let mut selected = Vec::new();
    audience.select(subject, &mut selected);
    for place in &selected {
        audience.on_sent(*place);
    }

    audience.keep(Message(subject), now);
    audience.expire(0, MAX_KEPT, &mut Vec::new());
    selected
}

fn handle_part(audience: &mut Audience<(), Message>, place: Place, input: &mut Input<'_>) {
    let connection = ConnectionNumber(input.flag().into());
    let update = input.flag().then(|| Update {
        sequence: input.number(),
        kind: choose(input, &KINDS),
        number: input.number(),
        round: input.number(),
        began: input.flag().then(|| Began { time: input.number(), copies: input.number() }),
    });
    let part = UpdatePart { added: entries(input), removed: entries(input), update };

    let replays = audience.on_part(place, connection, part).unwrap_or_default();
    assert!(replays.len() as u64 <= MAX_KEPT + 1);
    for replay in replays {
        assert!(replay.index.is_none_or(|index| audience.message(index).is_some()));
        audience.on_other_copy(place);
    }
    audience.release(&mut Vec::new());
}

/// Whatever a publisher says, the receiver sends no more than its entries, and then nothing.
fn receiver(input: &mut Input<'_>) {
    let mut summaries = Summaries::default();
    let mut entries = Vec::new();
    let mut connection = ConnectionNumber(1);

    while !input.is_empty() {
        match input.byte() % 6 {
            0 => {
                let entry = entry_of(choose(input, &PATTERNS));
                entries.push(entry);
                summaries.add(entry, || 1000);
            }
            1 => connection = connection.next(),
            2 => summaries.on_state(LANE, connection, state(input)),
            3 => {
                let note = note(input);
                assert_eq!(FilterNote::parse(&note.to_string()), Some(note));
                summaries.on_copy(LANE, Some(note));
            }
            4 => {
                summaries
                    .on_copy(LANE, FilterNote::parse(&String::from_utf8_lossy(input.bytes(8))));
                summaries.on_unwanted(LANE, input.number());
            }
            _ => {
                summaries.set_entries(&entries);
                let parts =
                    std::iter::from_fn(|| summaries.next_part(LANE, connection, 1, || 1000));
                assert!(parts.take(entries.len() + 2).count() <= entries.len().max(1));

                let heartbeat = input.number();
                assert!(earliest_at_peer(1000, heartbeat, 1000) <= heartbeat);
            }
        }
    }
}

fn state(input: &mut Input<'_>) -> FilterState {
    let request = FilterRequest {
        round: input.number(),
        wants_end: input.flag(),
        ends_after: input.flag().then(|| input.number()),
    };
    FilterState { sequence: input.number(), has_summary: input.flag(), request }
}

fn note(input: &mut Input<'_>) -> FilterNote {
    let numbers = Numbers { after: input.number(), last: input.number() };
    match input.byte() % 3 {
        0 => FilterNote::Applied(numbers.last),
        1 => FilterNote::Replay { numbers, position: input.number() },
        _ => FilterNote::Lost(numbers),
    }
}

fn entries(input: &mut Input<'_>) -> Vec<Entry> {
    let count = input.byte() % 4;
    let entries = (0..count).map(|_| {
        let entry = entry_of(choose(input, &PATTERNS));
        Entry(input.near(entry.0.into()) as u32)
    });
    entries.collect()
}

fn choose<T: Copy>(input: &mut Input<'_>, options: &[T]) -> T {
    options[usize::from(input.byte()) % options.len()]
}
