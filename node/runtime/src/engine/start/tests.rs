//! A reader of a source that changes between any two of its steps.
use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEYS: [&str; 6] = ["", "a", "aa", "b", "c", "é"];
const PAGE_ROWS: usize = 2;

/// The state of an aggregate is the values of its events. An empty event deletes it.
type States = BTreeMap<String, Vec<u8>>;

fn key_of(record: &Record) -> String {
    String::from_utf8(record.key.as_deref().unwrap_or_default().to_vec()).expect("keys are text")
}

fn evolve(states: &mut States, event: &Record) {
    if event.value.is_empty() {
        states.remove(&key_of(event));
    } else {
        states.entry(key_of(event)).or_default().extend_from_slice(&event.value);
    }
}

#[derive(Default)]
struct Source {
    events: Vec<Record>,
    states: States,
}

impl Source {
    fn end(&self) -> Offset {
        self.events.len() as Offset
    }

    fn append(&mut self, key: &'static str, is_deletion: bool) {
        let value = if is_deletion { Vec::new() } else { vec![self.end() as u8] };
        let event = NewRecord::new(value).with_key(key).at(self.end(), Timestamp(1));
        evolve(&mut self.states, &event);
        self.events.push(event);
    }

    /// As a scan, for which the empty key means "from the start".
    fn page(&self, after: &str) -> StatePage {
        let mut later = self.states.iter().filter(|(key, _)| after.is_empty() || key.as_str() > after);
        let rows =
            later.by_ref().take(PAGE_ROWS).map(|(key, state)| Row { key: key.clone(), state: state.clone().into() });
        let rows = rows.collect();
        StatePage { rows, is_last: later.next().is_none(), end: self.end(), time: Timestamp(1) }
    }
}

/// Takes one delivery into `copy`, or reads what is missing.
fn step(merger: &mut Merger, source: &Source, copy: &mut States) {
    match merger.next_delivery() {
        Some(Delivery { record, is_state: true }) => {
            assert_eq!(copy.insert(key_of(&record), record.value.to_vec()), None, "a state is the first of its key");
        }
        Some(Delivery { record, is_state: false }) => evolve(copy, &record),
        None if merger.needs_page() => {
            merger.page = Some(source.page(merger.position.delivered.last_key().unwrap_or_default()));
        }
        None if merger.needs_records() => {
            merger.records = source.events.iter().skip(merger.position.offset as usize).take(3).cloned().collect();
        }
        None => {}
    }
}

proptest! {
    #[test]
    fn copy_equals_its_source_after_any_changes_and_restarts(
        existing in proptest::collection::vec(0..KEYS.len(), 0..12),
        actions in proptest::collection::vec((0..8_u8, 0..KEYS.len()), 0..60),
    ) {
        let mut source = Source::default();
        for key in existing {
            source.append(KEYS[key], false);
        }
        let mut merger = Merger::new(SourcePosition { offset: source.end(), delivered: Delivered::Nothing });
        let mut copy = States::new();

        for (action, key) in actions {
            match action {
                0 | 1 => source.append(KEYS[key], false),
                2 => source.append(KEYS[key], true),
                3 => merger = Merger::new(merger.position.clone()),
                _ => step(&mut merger, &source, &mut copy),
            }
        }
        for _ in 0..200 {
            step(&mut merger, &source, &mut copy);
        }

        prop_assert_eq!(merger.position, SourcePosition::at(source.end()));
        prop_assert_eq!(copy, source.states);
    }
}
