//! The shop's simulation: its services under load, while nodes, disks and the network fail.
use corduroy_log::testing::rounds;
use corduroy_tests::{
    driver::Simulator as _,
    shop_sim::{Event, Load, ShopSim, Tally},
};

/// A seed with a short run. Its faults take four seconds: a leader is cut off, one loses its power during a write, and
/// stale batches are proposed to two.
const SHORT_SEED: u64 = 9352;

/// Runs the simulation with [`SHORT_SEED`], and in `.ci/nightly` also with this number of seeds from 0. Returns the
/// number of runs, and the sum of their events.
pub fn run_seeds(load: Load, nightly: u32) -> (u64, Tally) {
    let mut runs = 0;
    let mut all = Tally::default();
    for seed in [SHORT_SEED].into_iter().chain(0..u64::from(rounds(0, nightly))) {
        all.add(&ShopSim { only: Some(load) }.holds(seed).0);
        runs += 1;
    }
    (runs, all)
}

/// An order is paid if and only if its customer was charged and its items were taken.
#[test]
fn checkouts_end_and_conserve_money_and_stock_despite_failovers() {
    let (runs, all) = run_seeds(Load::Checkout, 8);
    assert!(all.of(Event::Confirmed) > 15 * runs, "few orders were confirmed\n{all}");
    for event in [Event::OutOfCredit, Event::OutOfStock, Event::Cancelled, Event::Repeated] {
        assert!(all.of(event) > 0, "{event:?} never happened\n{all}");
    }
}

/// INV-29 to INV-32 and INV-35 to INV-37 of `node/shop/README.md`.
#[test]
fn campaign_changes_count_once_and_reach_webhooks_despite_failovers() {
    let (runs, all) = run_seeds(Load::Campaigns, 6);
    assert!(all.of(Event::WebhookDelivered) > 200 * runs, "few webhooks were delivered\n{all}");
    let others = [
        Event::VersionConflict,
        Event::PhaseChanged,
        Event::WebhookFailed,
        Event::ReceiverGone,
        Event::Undeliverable,
        Event::Redriven,
    ];
    for event in others {
        assert!(all.of(event) > 0, "{event:?} never happened\n{all}");
    }
}
