//! Property tests: random commands and order events in random order, compared with a simple model after each step.
use super::*;
use crate::payment::rules::evolve;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
enum Step {
    Open(usize),
    Seed(u64, i64),
    Add(usize, i64),
    Pay(usize, i64),
    Started(usize, u32, i64),
    Confirmed(usize, u32),
    Release(usize, u32),
    Ended(usize, u32),
    Wait(u64),
}

const USERS: [&str; 4] = ["0", "1", "2", "ann"];
/// Orders and their customers.
const ORDERS: [(&str, &str); 5] = [("a", "0"), ("b", "1"), ("c", "ann"), ("d", "ann"), ("e", "nobody")];

fn step() -> impl Strategy<Value = Step> {
    let attempt = || (0..ORDERS.len(), 1..4_u32);
    prop_oneof![
        1 => (0..USERS.len()).prop_map(Step::Open),
        1 => (0..4_u64, -1..100_i64).prop_map(|(users, money)| Step::Seed(users, money)),
        3 => (0..USERS.len(), prop_oneof![-1..100_i64, Just(i64::MAX)]).prop_map(|(user, by)| Step::Add(user, by)),
        2 => (0..USERS.len(), -1..100_i64).prop_map(|(user, by)| Step::Pay(user, by)),
        6 => (attempt(), 1..60_i64).prop_map(|((order, attempt), total)| Step::Started(order, attempt, total)),
        3 => attempt().prop_map(|(order, attempt)| Step::Confirmed(order, attempt)),
        3 => attempt().prop_map(|(order, attempt)| Step::Release(order, attempt)),
        1 => attempt().prop_map(|(order, attempt)| Step::Ended(order, attempt)),
        1 => (0..50_u64).prop_map(Step::Wait),
    ]
}

/// The rules, and the expected result of all steps so far.
struct Model {
    rules: Rules<Payment>,
    /// Expected credit of each user, in cents.
    money: BTreeMap<&'static str, i64>,
    holding: BTreeMap<(usize, u32), i64>,
    posted: BTreeSet<(usize, u32)>,
    /// When a hold was first refused or voided, in microseconds of log time.
    tombstones: BTreeMap<(usize, u32), u64>,
}

impl Model {
    fn new() -> Self {
        let (money, holding, posted, tombstones) = Default::default();
        let mut rules = Rules::new(Payment);
        rules.when("ann", &wrap(Command::Open(pb::Open {})));
        let mut model = Model { rules, money, holding, posted, tombstones };
        model.money.insert("ann", 0);
        model
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Open(user) => {
                self.rules.when(USERS[user], &wrap(Command::Open(pb::Open {})));
                self.money.entry(USERS[user]).or_default();
            }
            Step::Seed(users, money) => {
                if self.rules.when("", &seed(users, money)).refusal().is_none() {
                    let seeded = |user: &str| user.parse::<u64>().is_ok_and(|user| user < users);
                    USERS.iter().filter(|user| seeded(user)).for_each(|user| {
                        self.money.insert(user, money);
                    });
                    self.holding.retain(|(order, _), _| !seeded(ORDERS[*order].1));
                    self.tombstones.retain(|(order, _), _| !seeded(ORDERS[*order].1));
                }
            }
            Step::Add(user, by) => self.move_money(user, by, Command::AddFunds(amount(by))),
            Step::Pay(user, by) => self.move_money(user, -by, Command::Pay(amount(by))),
            // A confirmed order requests no further hold.
            Step::Started(order, attempt, _) if self.posted.contains(&(order, attempt)) => {}
            Step::Started(order, attempt, total) => self.start(order, attempt, total),
            Step::Confirmed(order, attempt) => {
                let event = send(&mut self.rules, confirmed(self::attempt(ORDERS[order].0, attempt, ORDERS[order].1)));
                let amount = event.map(|event| match event {
                    Event::Posted(posted) => posted.amount,
                    other => panic!("unexpected event after a post: {other:?}"),
                });
                // INV-11: only an existing hold is posted, so it is posted once.
                assert_eq!(amount, self.holding.remove(&(order, attempt)));
                self.posted.extend(amount.map(|_| (order, attempt)));
            }
            Step::Release(order, attempt) => self.void(order, attempt, release),
            Step::Ended(order, attempt) => self.void(order, attempt, ended),
            Step::Wait(hours) => {
                self.rules.wait(Duration::from_secs(hours * 60 * 60));
            }
        }
        self.check();
    }

    fn move_money(&mut self, user: usize, by: i64, command: Command) {
        let then = self.rules.when(USERS[user], &wrap(command));
        if then.refusal().is_none() {
            let money = self.money.get_mut(USERS[user]).expect("unknown users are refused");
            *money += by;
            assert_eq!(then.reply().expect("a reply").available, *money);
        } else {
            assert!(then.events().is_empty());
        }
    }

    fn start(&mut self, order: usize, attempt: u32, total: i64) {
        let (name, user) = ORDERS[order];
        let now = self.rules.now().0;
        let event = send(&mut self.rules, started(self::attempt(name, attempt, user), total));
        match event {
            None => assert!(self.holding.contains_key(&(order, attempt)), "a new hold must be answered"),
            Some(Event::Held(held)) => {
                assert_eq!(held.amount, total);
                let money = self.money.get_mut(user).expect("there is an account");
                *money -= total;
                assert!(self.holding.insert((order, attempt), total).is_none(), "INV-11: already held");
                // INV-12: for a day after a refusal or void.
                let refused_at = self.tombstones.remove(&(order, attempt));
                assert!(refused_at.is_none_or(|at| now - at > DAY.as_micros() as u64), "refused at {refused_at:?}");
            }
            Some(Event::Refused(refused)) if refused.reason == "account-missing" => {
                assert!(!self.money.contains_key(user));
            }
            Some(Event::Refused(_)) => _ = self.tombstones.entry((order, attempt)).or_insert(now),
            Some(other) => panic!("unexpected event after a hold: {other:?}"),
        }
    }

    /// A void is never refused, and returns exactly the held amount.
    fn void(&mut self, order: usize, attempt: u32, event: fn(Option<order::Attempt>) -> OrderEvent) {
        let (name, user) = ORDERS[order];
        let now = self.rules.now().0;
        let Some(Event::Voided(voided)) = send(&mut self.rules, event(self::attempt(name, attempt, user))) else {
            panic!("a void must be answered")
        };
        assert_eq!(voided.amount, self.holding.remove(&(order, attempt)).unwrap_or(0));
        if let Some(money) = self.money.get_mut(user) {
            *money += voided.amount;
            self.tombstones.entry((order, attempt)).or_insert(now);
        }
    }

    /// Checks INV-10, and that each account matches the model.
    fn check(&self) {
        for user in USERS {
            let account = self.rules.state(user);
            assert_eq!(account.as_ref().map(|account| account.available), self.money.get(user).copied(), "{user}");
            let Some(account) = account else { continue };
            let parts = [account.available, account.held, account.spent];
            assert!(parts.iter().all(|part| *part >= 0), "{account:?}");
            assert_eq!(parts.iter().sum::<i64>(), account.deposited, "{account:?}");
            let of = |(order, _): &(usize, u32)| ORDERS[*order].1 == user;
            let holding: i64 = self.holding.iter().filter(|(hold, _)| of(hold)).map(|(_, amount)| amount).sum();
            assert_eq!(account.held, holding, "{account:?}");
        }
        assert_eq!(self.rules.state("nobody"), None);
    }
}

proptest! {
    #[test]
    fn money_is_conserved(steps in proptest::collection::vec(step(), 1..80)) {
        let mut model = Model::new();
        steps.iter().for_each(|step| model.apply(step));
        // INV-13: once all orders have ended, nothing is held.
        for (order, attempt) in model.holding.clone().into_keys() {
            model.apply(&Step::Release(order, attempt));
        }
        prop_assert!(USERS.iter().filter_map(|user| model.rules.state(user)).all(|account| account.held == 0));
    }

    #[test]
    fn restored_state_behaves_like_the_original(
        steps in proptest::collection::vec(step(), 1..60),
        at in any::<proptest::sample::Index>(),
    ) {
        let mut straight = Model::new();
        let mut stored = Model::new();
        for (number, step) in steps.iter().enumerate() {
            if number == at.index(steps.len()) {
                stored.rules = stored.rules.restored();
            }
            straight.apply(step);
            stored.apply(step);
            prop_assert_eq!(straight.rules.hash(), stored.rules.hash());
        }
    }

    #[test]
    fn seed_has_exactly_the_numbers_below_its_size(key in "[0-9+ -]{0,4}|[a-z0-9]{1,3}", users in 0..200_u64) {
        let partition = pb::Partition { seeds: vec![pb::Range { offset: 0, users, money: 1 }] };
        let expected = (0..users).any(|user| user.to_string() == key);
        prop_assert_eq!(evolve::seeded(&partition, &key, None).is_some(), expected);
    }
}
