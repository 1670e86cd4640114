//! Commands of the shop: `order`, `payment`, `stock` and `inspect`. They need running services.
use super::commands::pid;
use crate::harness::{SHOP, Up, wait_until};
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

#[test]
fn shop_commands_create_pay_and_deliver_orders() {
    let up = Up::of(SHOP, &[]);
    let created = up.json(&["order", "create", "--customer", "ada", "--format", "json"]);
    assert_eq!(
        (&created["netTotal"], &created["vatRate"], &created["grandTotal"]),
        (&Value::from("150.00"), &Value::from(1900), &Value::from("178.50"))
    );
    let error = up.refused(2, &["order", "create", "99.999"]);
    assert!(error.contains("(malformed)"), "{error}");
    let delivered = up.json(&["order", "deliver", "--format", "json"]);
    assert_eq!((&delivered["orderId"], &delivered["deliverySent"]), (&created["orderId"], &Value::Bool(true)));
    let error = up.refused(1, &["order", "deliver"]);
    assert!(error.contains("(no-undelivered-order). `shop order create` creates one"), "{error}");

    let vouchers = wait_until("the voucher", || {
        Some(up.ok(&["voucher", "list"])).filter(|text| text != "none\n").ok_or_else(String::new)
    });
    assert!(vouchers.lines().all(|line| line.len() <= 160), "{vouchers}");
    assert!(up.ok(&["topics", "describe", "order"]).contains("copies of its state"));
    deletions_look_up_their_object_and_ask(&up);

    // A repeated idempotency key returns the same user.
    let user = up.json(&["payment", "create-user", "--idempotency-key", "a-user", "--format", "json"]);
    assert_eq!(up.json(&["payment", "create-user", "--idempotency-key", "a-user", "--format", "json"]), user);
    let user = user["user_id"].as_str().expect("an id");
    up.ok(&["payment", "add-funds", user, "0.15"]);
    let error = up.refused(1, &["payment", "pay", user, "0.16"]);
    assert!(error.contains("(out-of-credit)"), "{error}");
    assert_eq!(up.json(&["payment", "show", user, "--format", "json"])["credit"], Value::from(15));

    let item = up.json(&["stock", "create", "0.05", "--format", "json"]);
    let item = item["item_id"].as_str().expect("an id");
    let shows = |args: &[&str], row: [&str; 2]| up.ok(args).lines().any(|line| line.split_whitespace().eq(row));
    assert!(shows(&["stock", "add", item, "50"], ["stock", "50"]));
    assert!(up.refused(1, &["stock", "subtract", item, "51"]).contains("(out-of-stock)"));
    assert_eq!(up.json(&["stock", "show", item, "--format", "json"])["stock"], Value::from(50));

    let text = up.ok(&["status", "--all"]);
    assert!(text.contains("payment/0"), "{text}");
    assert!(!text.contains("payment/1"), "by default a service has one partition: {text}");

    let found = up.json(&["inspect", &format!("payment/{user}"), "--events", "--format", "json"]);
    assert_eq!(found["state"], json!({ "available": "15", "deposited": "15" }));
    let opened = &found["events"][0];
    let funded = &found["events"][1];
    assert_eq!((&opened["event"], &funded["event"]), (&"AccountOpened".into(), &"FundsAdded".into()), "{found}");
    let text = up.ok(&["inspect", &format!("payment/{user}"), "--events"]);
    assert!(text.contains("\"available\": \"15\"") && text.contains("FundsAdded"), "{text}");
    let first = ["inspect", &format!("payment/{user}"), "--at", &opened["offset"].to_string()];
    assert!(up.ok(&first).contains(&format!("{user} in payment/")), "the account exists since its first event");
    assert!(up.refused(1, &["inspect", &format!("payment/{user}"), "--at", "-1h"]).contains("(unknown-aggregate)"));
    assert!(up.refused(2, &["inspect", "payment"]).contains("expected SERVICE/KEY, such as seats/17"));

    // Orders of items. The checkout pays the first one and refuses the second one.
    let place_order = |pieces: &str| {
        let placed = up.json(&["order", "place", user, &format!("{item}={pieces}"), "--format", "json"]);
        placed["orderRef"].as_str().expect("a reference").to_owned()
    };
    let (order, another) = (place_order("3"), place_order("1"));
    let total = |order: &str| up.json(&["order", "show", order, "--format", "json"])["total"].clone();
    assert_eq!(total(&order), Value::Null, "the checkout looks up the prices");
    assert!(shows(&["order", "checkout", &order], ["totalCost", "0.15"]));
    assert_eq!(total(&order), "0.15");
    assert!(up.ok(&["order", "list", "--status", "placed"]).contains(&order));
    assert!(up.refused(1, &["order", "checkout", &another]).contains("(out-of-credit)"));
    assert!(shows(&["order", "cancel", &another], ["status", "cancelled"]));
    let text = up.ok(&["order", "list", "--customer", user]);
    assert!(text.contains(&order) && text.contains(&another), "{text}");
    assert_eq!(up.ok(&["order", "list", "--customer", "nobody"]), "none\n");
    assert_eq!(up.json(&["stock", "show", item, "--format", "json"])["stock"], Value::from(47));
    assert!(up.refused(2, &["order", "place", user, "cup=many"]).contains("expected ITEM=3"));
    assert!(up.refused(2, &["order", "show", ""]).contains("an argument is empty"), "this would list all orders");
    for line in [&["voucher", "show", "latest"][..], &["dead-letters", "show", "redrive"]] {
        assert!(up.refused(1, line).contains("does not exist"), "{line:?} must not reach the route with that word");
    }
    assert!(up.refused(2, &["account", "show", "no id/?"]).contains("(malformed)"));

    // A paused node does not use up the whole timeout: the command asks the next node.
    kill_process(pid(up.pid(1)), Signal::STOP).expect("it runs");
    let found = up.command(&["stock", "show", item, "--timeout", "9s"]).output().expect("it runs");
    kill_process(pid(up.pid(1)), Signal::CONT).expect("it runs");
    assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));

    // Both checkouts, the steps of the first one, and the status.
    let printed = up.follow_suggestions();
    for part in ["150.00", "OrderConfirmed", " 50.00", "node 3 does not answer"] {
        assert!(printed.contains(part), "no {part} in {printed}");
    }
}

fn deletions_look_up_their_object_and_ask(up: &Up) {
    let hook = up.json(&["webhook", "create", "http://127.0.0.1:9/a", "--topic", "order", "--format", "json"]);
    up.ok(&["campaign", "create", "Sale", "2096-11-27T00:00:00Z", "2096-11-30T00:00:00Z"]);
    for (line, object) in
        [(["webhook", "delete", hook["id"].as_str().expect("an id")], ":9/a"), (["campaign", "delete", "0"], "Sale")]
    {
        let refusal = up.refused(1, &line);
        assert!(refusal.contains(object) && refusal.contains("confirm with --yes"), "{refusal}");
        assert_eq!([up.answer(&line, ""), up.answer(&line, "y")], [Some(1), Some(0)], "{line:?}");
    }
    assert!(up.refused(1, &["dead-letters", "discard", "order-0-1", "--reason", "b"]).contains("does not exist"));
}

/// Deleting such a topic by mistake would delete all accounts.
#[test]
fn topics_of_services_cannot_be_created_or_deleted_by_mistake() {
    let mut up = Up::of(SHOP, &["--layout", "payment=1,2;order=3"]);
    for node in 1..=3 {
        let admin = format!("127.0.0.1:{}", up.base + 30 + node);
        for (change, flag) in [("create", "--partitions=1"), ("delete", "--yes")] {
            let error = up.refused(2, &["topics", change, flag, "payment", "--admin", &admin]);
            assert!(error.contains("payment is the topic of a service and holds its data"), "{error}");
            for topic in ["_cluster", "alerts"] {
                let error = up.refused(2, &["topics", change, flag, topic, "--admin", &admin]);
                assert!(error.contains("a topic of the nodes"), "{error}");
            }
        }
    }
    // No node runs the service `stock`, so its topic name is free.
    up.ok(&["topics", "create", "stock"]);
    up.ok(&["topics", "delete", "stock", "--yes"]);

    // The accounts are still there when no node runs the service any more.
    up.stop();
    let file = up.data().join("cluster.toml");
    let text = std::fs::read_to_string(&file).expect("readable");
    assert_eq!(text.matches("\"payment\"").count(), 2, "{text}");
    std::fs::write(&file, text.replace("\"payment\"", "\"none\"")).expect("written");
    up.restart(&[]);
    for (change, flag) in [("create", "--partitions=1"), ("delete", "--yes")] {
        let error = up.refused(2, &["topics", change, flag, "payment"]);
        assert!(error.contains("payment is the topic of a service and holds its data"), "{error}");
    }
    let error = up.refused(2, &["append", "payment", "--file", file.to_str().expect("UTF-8")]);
    assert!(error.contains("payment is the topic of a service"), "{error}");
    assert_eq!(up.ok(&["topics", "delete", "payment", "--force", "--yes"]), "deleted payment\n");
    up.refused(2, &["topics", "delete", "alerts", "--force", "--yes"]);
}
