use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

const DAY: u64 = 24 * 3600 * 1_000_000;
const PRINCIPALS: [&str; 3] = ["", "ada", "bob"];

fn cause(id: u8, expires: u64, by_client: bool) -> pb::CommandCause {
    pb::CommandCause {
        id: CommandId([id; 16]).to_bytes(),
        fingerprint: id.into(),
        expires,
        by_client,
        principal: PRINCIPALS[id as usize % PRINCIPALS.len()].into(),
        ..pb::CommandCause::default()
    }
}

/// A history whose first term has begun at log time 0. So its age is its log time.
fn begun() -> CommandHistory {
    let mut commands = CommandHistory::default();
    commands.begin_batch(1, Timestamp(0));
    commands
}

/// The commands of a checkpoint with this table.
fn restored(commands: &CommandHistory, table: Option<Table>) -> CommandHistory {
    CommandHistory::decode(&commands.snapshot()(), table, commands.time).expect("a valid checkpoint")
}

#[derive(Clone, Debug)]
enum Step {
    /// After this time, a batch executes the command with this key, or answers it if it is known.
    Send { id: u8, by_client: bool, after: u64 },
    /// A checkpoint, with a new table or without.
    Checkpoint(bool),
    /// One of the new tables is written (`true`) or fails.
    TableWritten(u8, bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (0..20_u8, any::<bool>(), 0..30_u64).prop_map(|(id, by_client, after)| Step::Send { id, by_client, after }),
        2 => any::<bool>().prop_map(Step::Checkpoint),
        2 => (any::<u8>(), proptest::bool::weighted(0.7)).prop_map(|(which, succeeds)| Step::TableWritten(which, succeeds)),
    ]
}

/// The commands that have not expired, and the share of each.
type Model = BTreeMap<CommandId, (PastCommand, Option<Share>)>;

fn check(commands: &CommandHistory, model: &Model) {
    for id in (0..20).map(|id| CommandId([id; 16])) {
        assert_eq!(commands.get(&id), model.get(&id).map(|(past, _)| *past), "{id:?}");
    }
    for (past, share) in model.values() {
        assert!(past.answered == 0 || commands.has_answer_up_to(past.answered), "{past:?}");
        let own = model.values().filter(|(_, other)| other == share).count() as u64;
        assert!(share.is_none_or(|share| commands.counts().of_share(share, commands.last_age()) >= own));
    }
}

proptest! {
    #[test]
    fn commands_are_remembered_until_they_expire(steps in proptest::collection::vec(step(), 0..200)) {
        let mut commands = begun();
        let mut model = Model::new();
        let mut table = None;
        let mut unwritten = Vec::new();
        let mut newest = 0;
        let mut now = 0;

        for (index, step) in (1..).zip(steps) {
            match step {
                Step::Send { id, by_client, after } => {
                    now += after;
                    commands.begin_batch(1, Timestamp(now));
                    model.retain(|_, (past, _)| past.expires > now);
                    if let Some((past, _)) = model.get_mut(&CommandId([id; 16])) {
                        past.answered = index;
                        commands.answer(&CommandId([id; 16]), index);
                    } else {
                        let cause = cause(id, now + if by_client { 960 } else { 100 }, by_client);
                        let past = PastCommand { fingerprint: cause.fingerprint, expires: cause.expires, answered: 0 };
                        model.insert(CommandId([id; 16]), (past, Share::of(&cause)));
                        commands.add(&cause);
                    }
                }
                Step::Checkpoint(is_new) if is_new || commands.table_needs(table.as_ref()).need_new_table => {
                    let new = corduroy_log::testing::table(Vec::from_iter(commands.freeze(index)));
                    check(&restored(&commands, Some(new.clone())), &model);
                    unwritten.push((index, new));
                    newest = index;
                }
                Step::Checkpoint(_) => check(&restored(&commands, table.clone()), &model),
                Step::TableWritten(which, succeeds) if !unwritten.is_empty() => {
                    let (number, new) = unwritten.remove(usize::from(which) % unwritten.len());
                    if succeeds {
                        drop(commands.table_written(number, new.clone()));
                        table = if number == newest { Some(new) } else { table };
                    }
                }
                Step::TableWritten(..) => {}
            }
            check(&commands, &model);
        }

        commands.begin_batch(1, Timestamp(now + 960));
        prop_assert!(commands.is_empty() && !commands.has_answer_up_to(u64::MAX));
        prop_assert_eq!(commands.freeze(u64::MAX).count(), 0);
    }
}

#[test]
fn checkpoint_has_no_key_that_is_in_its_table() {
    let mut commands = CommandHistory::default();
    for id in 0..200 {
        commands.add(&cause(id, DAY, true));
        commands.answer(&CommandId([id; 16]), 7);
    }
    assert_eq!(commands.snapshot()().answered.len(), 200 * COMMAND_BYTES);

    let table = corduroy_log::testing::table(Vec::from_iter(commands.freeze(1)));
    drop(commands.table_written(1, table.clone()));
    assert_eq!((commands.snapshot()().answered.len(), table.rows()), (0, 200));
    assert!(!commands.table_needs(Some(&table)).need_new_table);
    assert!(commands.table_needs(None).need_new_table, "a migration must not lose the keys");
}

#[test]
fn heavy_user_is_counted_among_many_light_ones_in_bounded_memory() {
    let share = |user| Share::of(&pb::CommandCause { user, ..cause(0, 0, true) }).expect("the key of a client");
    let mut counts = KeyCounts::default();
    for age in (0..2 * DAY).step_by(1_000_000) {
        counts.expire(age);
        counts.add(share(1), age + DAY, age);
        counts.add(share(2 + age), age + DAY, age);
    }

    let heavy = counts.of_share(share(1), 2 * DAY);
    assert!((85_000..=86_400 + 900).contains(&heavy), "{heavy} for a key each second");
    assert_eq!((counts.largest_share() >= heavy, counts.of_share(share(0), 2 * DAY)), (true, 0));
    let slices = counts.encode();
    assert!(slices.len() <= 98 && slices.iter().all(|slice| slice.shares.len() <= 256));
}

#[test]
fn command_executed_again_hides_the_earlier_one() {
    for (first, second) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut commands = begun();
        commands.add(&cause(1, 10, first));
        commands.answer(&CommandId([1; 16]), 7);
        commands.add(&pb::CommandCause { fingerprint: 9, ..cause(1, 20, second) });

        commands.begin_batch(1, Timestamp(9));
        assert_eq!(commands.get(&CommandId([1; 16])), Some(PastCommand { fingerprint: 9, expires: 20, answered: 0 }));
        commands.begin_batch(1, Timestamp(20));
        assert!(commands.is_empty() && !has_first(&commands));
    }
}

/// An answered command that is kept for a day from log time 0.
fn kept_for_a_day() -> CommandHistory {
    let mut commands = begun();
    commands.add(&cause(1, DAY, true));
    commands.answer(&CommandId([1; 16]), 7);
    commands
}

fn has_first(commands: &CommandHistory) -> bool {
    commands.get(&CommandId([1; 16])).is_some()
}

#[test]
fn command_expires_by_time_that_passes_within_a_term() {
    let mut commands = kept_for_a_day();
    commands.begin_batch(1, Timestamp(DAY - 1));
    assert!(has_first(&commands));
    commands.begin_batch(1, Timestamp(DAY));
    assert!(!has_first(&commands));
}

#[test]
fn jump_of_log_time_between_terms_does_not_count() {
    let mut commands = kept_for_a_day();
    commands.begin_batch(2, Timestamp(30 * DAY));
    assert!(has_first(&commands), "the clock of the new leader is a month ahead");

    for mut commands in [restored(&commands, None), commands] {
        commands.begin_batch(2, Timestamp(31 * DAY - 1));
        assert!(has_first(&commands), "a day has not passed");
        commands.begin_batch(2, Timestamp(31 * DAY));
        assert!(!has_first(&commands));
    }
}
