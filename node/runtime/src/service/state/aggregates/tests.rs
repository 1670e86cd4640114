//! Compares the aggregates with a plain map, under random changes and checkpoints.
use super::*;
use proptest::{prelude::*, test_runner::TestRunner};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
enum Step {
    Set(u8, Option<u8>),
    /// Freezes with this limit.
    Freeze(u64),
    /// The table of one of the copies is written (`true`) or fails.
    TableWritten(u8, bool),
    /// Clones the aggregates. The clone must be unchanged at the end.
    Clone,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..24_u8, proptest::option::of(any::<u8>())).prop_map(|(key, value)| Step::Set(key, value)),
        2 => prop_oneof![Just(0), 0..200_u64].prop_map(Step::Freeze),
        3 => (any::<u8>(), proptest::bool::weighted(0.7))
            .prop_map(|(which, succeeds)| Step::TableWritten(which, succeeds)),
        1 => Just(Step::Clone),
    ]
}

type Model = BTreeMap<String, Vec<u8>>;

fn check(aggregates: &Aggregates, model: &Model) {
    let text = |row: &Row| row.to_vec();
    for key in (0..24).map(|key| format!("k{key:02}")) {
        assert_eq!(aggregates.get(&key).as_ref().map(text), model.get(&key).cloned(), "{key}");
    }
    for from in ["", "k", "k05", "k11x", "l"] {
        let walked: Vec<_> = aggregates.walk(from).map(|(key, row)| (key.to_string(), text(&row))).collect();
        let expected: Vec<_> = model.range(from.to_owned()..).map(|(key, row)| (key.clone(), row.clone())).collect();
        assert_eq!(walked, expected, "from {from:?}");
    }
    let sum = model.iter().fold(0_u64, |sum, (key, row)| sum.wrapping_add(hash_of(key, row)));
    assert_eq!(aggregates.sum(), sum);
}

/// Restores the aggregates from a checkpoint with this table.
fn restored(table: Option<Table>, aggregates: &Aggregates) -> Aggregates {
    let mut restored = Aggregates::restore(table, aggregates.sum(), aggregates.bytes());
    for (key, value) in aggregates.recent() {
        assert!(restored.restore_row(key, value.map(|value| &value[..])));
    }
    assert_eq!(restored.recent.bytes, aggregates.recent.bytes);
    restored
}

#[test]
fn aggregates_equal_a_plain_map_across_checkpoints() {
    let mut runner = TestRunner::new(ProptestConfig::with_cases(200));
    let tables = std::cell::Cell::new(0);
    let steps = proptest::collection::vec(step(), 0..120);
    let run = |steps: Vec<Step>| {
        let mut aggregates = Aggregates::default();
        let mut model = Model::new();
        let mut frozen: Vec<(u64, Vec<(Bytes, Bytes)>)> = Vec::new();
        let mut clones = Vec::new();
        for step in steps {
            match step {
                Step::Set(key, value) => {
                    let key = format!("k{key:02}");
                    let value = value.map(|value| vec![value; 20 + usize::from(value % 3)]);
                    let before = aggregates.get(&key);
                    aggregates.replace(&key, before.as_ref(), value.clone());
                    match value {
                        Some(value) => model.insert(key, value),
                        None => model.remove(&key),
                    };
                }
                Step::Freeze(limit) => {
                    let written = match aggregates.freeze(limit, OtherRows::default()) {
                        TableImage::New(number, rows) => {
                            let rows: Vec<_> = rows.collect();
                            frozen.push((number, rows.clone()));
                            Some(corduroy_log::testing::table(rows))
                        }
                        TableImage::Unchanged(table) => Some(table),
                        TableImage::None => None,
                    };
                    // A checkpoint contains all aggregates, whether or not a frozen table is written later.
                    check(&restored(written, &aggregates), &model);
                }
                Step::TableWritten(which, succeeds) if !frozen.is_empty() => {
                    let (number, rows) = frozen.remove(usize::from(which) % frozen.len());
                    if succeeds {
                        drop(aggregates.table_written(number, corduroy_log::testing::table(rows)));
                        tables.set(tables.get() + 1);
                    }
                }
                Step::TableWritten(..) => {}
                Step::Clone => clones.push((aggregates.clone(), model.clone())),
            }
            check(&aggregates, &model);
        }
        for (clone, model) in clones {
            check(&clone, &model);
        }
        Ok(())
    };
    runner.run(&steps, run).unwrap_or_else(|error| panic!("{error}"));
    assert!(tables.get() > 500, "{} tables", tables.get());
}

#[test]
fn table_is_written_again_when_most_of_it_is_deleted() {
    let mut aggregates = Aggregates::default();
    (0..100).for_each(|key| aggregates.replace(&key.to_string(), None, Some(vec![0; 1000])));
    let TableImage::New(number, rows) = aggregates.freeze(4000, OtherRows::default()) else {
        panic!("much has changed")
    };
    drop(aggregates.table_written(number, corduroy_log::testing::table(rows.collect::<Vec<_>>())));
    for (deleted, is_written) in [(0..40, false), (40..60, true)] {
        for key in deleted.map(|key| key.to_string()) {
            aggregates.replace(&key, aggregates.get(&key).as_ref(), None);
        }
        assert_eq!(matches!(aggregates.freeze(4000, OtherRows::default()), TableImage::New(..)), is_written);
    }
}

#[test]
fn other_rows_are_no_aggregates_and_leave_the_table_when_they_expire() {
    let row = |key: &'static [u8]| (Bytes::from_static(key), Bytes::from(vec![0; 1000]));
    let table = corduroy_log::testing::table(vec![row(b"a"), row(b"\xff1"), row(b"\xff2"), row(b"\xff3")]);
    let mut aggregates = Aggregates::restore(Some(table), 0, 1005);
    assert_eq!(aggregates.walk("").count(), 1);

    for (bytes, is_written) in [(3000, false), (0, true)] {
        let others = OtherRows { bytes, are_in_table: true, ..OtherRows::default() };
        assert_eq!(matches!(aggregates.freeze(100, others), TableImage::New(..)), is_written);
    }
}

proptest! {
    /// Also where one ends in zeros, or they differ only after the prefix.
    #[test]
    fn row_keys_have_the_order_of_their_texts(a in "(0{14})?[\0aä]{0,4}", b in "(0{14})?[\0aä]{0,4}") {
        let stored = |text: &str| RowKey::new(Arc::<str>::from(text));
        prop_assert_eq!(stored(&a).cmp(&stored(&b)), a.cmp(&b));
        prop_assert_eq!(RowKey::new(a.as_str()).compare(&stored(&b)), a.cmp(&b));
    }
}
