//! Orders are delivered and points are spent, under the faults of the simulator.
use corduroy::{App, testing::Simulation};
use corduroy_shop::{Shop, order::rules::Order};
use corduroy_shop_proto::order::{self, Kind, MarkDelivered, Place, command::Command};
use loyalty::{Change, Loyalty};

#[test]
fn each_order_earns_points_once_despite_node_failures() {
    let command = |command| order::Command { command: Some(command) };
    Simulation::new(App::new("loyalty").plugin(Shop::default()).service(Loyalty))
        .setup(move |clients| {
            // 2.38 gross, so two points each.
            let place = Place { customer: "ada".into(), kind: Kind::Value.into(), net: 200, ..Place::default() };
            (0..15).for_each(|n| clients.send::<Order>(format!("order-{n}"), command(Command::Place(place.clone()))));
        })
        .workload(move |clients| {
            for number in 0..15 {
                clients.send::<Order>(format!("order-{number}"), command(Command::MarkDelivered(MarkDelivered {})));
                clients.send::<Loyalty>("ada", Change::Spend(3));
            }
        })
        .invariant("the balance is what was earned and not spent", |end| {
            let delivered = end.accepted::<Order>().len() - 15;
            let points = end.states::<Loyalty>().remove("ada").unwrap_or_default();
            assert_eq!(points.balance as usize, 2 * delivered - 3 * end.accepted::<Loyalty>().len());
        })
        .seeds(3)
        .run();
}
