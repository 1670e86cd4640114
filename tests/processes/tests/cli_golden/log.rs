//! Commands for topics, records and cursors.
use super::commands::expect;
use crate::harness::{SHOP, Up, http_get, wait_until};
use serde_json::Value;
use std::{fs, io::Write as _, path::Path, process::Stdio};

#[test]
fn appended_lines_are_returned_by_read_and_dump() {
    let mut up = Up::start();
    assert_eq!(
        up.ok(&["topics", "create", "orders", "--partitions", "2"]),
        "created orders: 2 partitions, 3 replicas of each\n"
    );

    // A CRLF, an empty line, a byte that is not UTF-8, and a last line without a line end.
    let lines = b"placed\r\n\npa\xffid\nlast";
    let acks = "{\"partition\":1,\"offset\":0}\n{\"partition\":1,\"offset\":1}\n{\"partition\":1,\"offset\":2}\n{\"partition\":1,\"offset\":3}\n";
    assert_eq!(up.pipe(&["append", "orders", "--partition", "1"], lines), acks);
    // Without partition and key, line n goes to partition n modulo 2.
    assert_eq!(up.pipe(&["append", "orders", "--format", "text"], b"x\ny\nz\n"), "0\t0\n1\t4\n0\t1\n");
    let file = up.dir().join("lines");
    fs::write(&file, "k\n").expect("written");
    let keyed =
        ["append", "orders", "--partition", "0", "--key", "customer-7", "--file", file.to_str().expect("plain")];
    assert_eq!(up.ok(&keyed), "{\"partition\":0,\"offset\":2}\n");

    let record = |partition, offset, key: &str, value: &str| {
        format!(r#"{{"partition":{partition},"offset":{offset},"time":"TIME","key":{key},{value},"headers":[]}}"#)
            + "\n"
    };
    let zero = [
        record(0, 0, "null", r#""value":"x""#),
        record(0, 1, "null", r#""value":"z""#),
        record(0, 2, r#""customer-7""#, r#""value":"k""#),
    ];
    let one = [
        record(1, 0, "null", r#""value":"placed""#),
        record(1, 1, "null", r#""value":"""#),
        record(1, 2, "null", r#""valueBase64":"cGH/aWQ=""#),
        record(1, 3, "null", r#""value":"last""#),
        record(1, 4, "null", r#""value":"y""#),
    ];
    assert_eq!(up.ok(&["read", "orders"]), zero.concat() + &one.concat());
    assert_eq!(up.ok(&["read", "orders/1", "--from", "-2"]), one[3..].concat());
    assert_eq!(up.ok(&["read", "orders/1", "--from", "1", "--max", "2"]), one[1..3].concat());
    assert_eq!(up.ok(&["read", "orders", "--from", "end"]), "");
    assert_eq!(up.ok(&["read", "orders/0", "--follow", "--max", "3"]), zero.concat());
    assert_eq!(up.ok(&["read", "orders/0", "--from", "2", "--format", "text"]), "0\t2\tTIME\tcustomer-7\tk\n");
    for node in ["1", "2", "3"] {
        let stale = ["read", "orders/1", "--node", node, "--consistency", "stale"];
        wait_until("the replica to have all records", || {
            let read = up.ok(&stale);
            if read == one.concat() { Ok(()) } else { Err(read) }
        });
    }
    assert_eq!(
        up.refused(1, &["read", "orders/1", "--from", "99"]),
        "error: offset 99 is past the end of orders/1, which is 5\n"
    );
    assert_eq!(up.refused(1, &["read", "orders/7"]), "error: topic \"orders\" has no partition 7: the last one is 1\n");

    printed_records_can_be_appended_again(&up);
    append_finishes_without_its_output(&up);
    records_do_not_control_the_terminal(&up);

    let before = (up.ok(&["read", "orders/0"]), up.ok(&["read", "orders/1"]));
    assert_eq!(up.stop().code(), Some(0));
    for node in 1..=3 {
        let data = up.data().join(format!("node-{node}")).display().to_string();
        let dump = |partition| up.ok(&["dump", "--data", &data, "--uncommitted", partition]);
        assert_eq!((dump("orders/0"), dump("orders/1")), before, "node {node}");
        assert_eq!(up.refused(1, &["dump", "--data", &data, "nope/0"]), "error: no topic named \"nope\"\n");
        assert!(up.refused(2, &["dump", "--data", &data, "orders"]).contains("such as orders/0"));
    }
}

/// Copies the records of `orders`, and one with a header, to another topic.
fn printed_records_can_be_appended_again(up: &Up) {
    up.ok(&["topics", "create", "copies", "--partitions", "4", "--key-index"]);
    let more = r#"{"key":"customer-7","value":"more","headers":[{"name":"kind","value":"test"}]}"#;
    let input = up.raw(&["read", "orders"]) + more + "\n";
    up.pipe(&["append", "copies", "--input", "json"], input.as_bytes());
    // Key, value and headers of all records, sorted.
    let contents = |lines: &str| {
        let content = |line: &str| {
            let mut record: Value = serde_json::from_str(line).expect("JSON");
            let fields = record.as_object_mut().expect("an object");
            fields.retain(|name, _| !["partition", "offset", "time"].contains(&name.as_str()));
            record.to_string()
        };
        let mut records: Vec<String> = lines.lines().map(content).collect();
        records.sort();
        records
    };
    assert_eq!(contents(&up.raw(&["read", "copies"])), contents(&input));
    // The key chooses the partition, where `--key` finds the records.
    let of_key = up.raw(&["read", "copies", "--key", "customer-7"]);
    assert_eq!(of_key.lines().count(), 2, "{of_key}");

    up.ok(&["topics", "create", "mirror", "--partitions", "2"]);
    up.pipe(
        &["append", "mirror", "--input", "json", "--keep-partitions"],
        (up.raw(&["read", "orders"]) + "\n").as_bytes(),
    );
    assert_eq!(up.ok(&["read", "mirror"]), up.ok(&["read", "orders"]));

    let file = up.dir().join("long");
    fs::write(&file, format!("a\n{}\nb\nc\n", "x".repeat(5_000_000))).expect("written");
    let error = up.refused(1, &["append", "mirror", "--partition", "0", "--file", file.to_str().expect("plain")]);
    assert!(error.ends_with("No line after line 1 was appended\n"), "{error}");
    assert!(up.ok(&["read", "mirror/0", "--from", "-1"]).contains(r#""value":"a""#));

    // With their key, these lines are larger than `limits.batch`.
    let key = "k".repeat(100_000);
    let acks = up.pipe(&["append", "mirror", "--partition", "1", "--key", &key, "--format", "text"], &[b'\n'; 50]);
    assert_eq!(acks, String::from_iter((5..55).map(|offset| format!("1\t{offset}\n"))));

    let file = up.dir().join("invalid.json");
    fs::write(&file, "{\"value\":\"fine\"}\n{\"key\":\"customer-7\"}\n{\"value\":\"late\"}\n").expect("written");
    assert_eq!(
        up.refused(1, &["append", "copies", "--input", "json", "--file", file.to_str().expect("plain")]),
        "error: line 2 is not a record in JSON: missing field `value`; a null value is \"nullValue\":true. It and the lines after it were not appended\n"
    );
    let copies = up.ok(&["read", "copies"]);
    assert!(copies.contains(r#""fine""#) && !copies.contains(r#""late""#), "{copies}");
}

/// Also if the output is closed, as by `| head`, or its disk is full.
fn append_finishes_without_its_output(up: &Up) {
    up.ok(&["topics", "create", "unread"]);
    let append = ["append", "unread"];
    let mut child = up
        .command(&append)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it runs");
    drop(child.stdout.take());
    let mut input = child.stdin.take().expect("piped");
    input.write_all(b"first\n").expect("it reads its input");
    wait_until("the first record", || match up.ok(&["read", "unread"]) {
        read if read.contains("first") => Ok(()),
        read => Err(read),
    });
    input.write_all(b"second\n").expect("it still reads its input");
    drop(input);
    expect(child.wait_with_output().expect("it ends"), 0, &append);

    let full = Path::new("/dev/full");
    let mut records = 2;
    if full.exists() {
        let file = up.dir().join("many-lines");
        fs::write(&file, "line\n".repeat(20_000)).expect("written");
        let append = ["append", "unread", "--file", file.to_str().expect("plain")];
        let output = up.command(&append).stdout(fs::File::create(full).expect("it opens")).output().expect("it runs");
        let error = String::from_utf8(expect(output, 1, &append).stderr).expect("UTF-8");
        assert!(error.contains("all lines were appended, but not all offsets printed: "), "{error}");
        records += 20_000;
    }
    assert_eq!(up.raw(&["read", "unread"]).lines().count(), records);
}

/// Control characters are escaped on a terminal, and unchanged elsewhere.
fn records_do_not_control_the_terminal(up: &Up) {
    up.ok(&["topics", "create", "colors"]);
    up.pipe(&["append", "colors"], b"paid\x08\x1b[2Kunpaid\n");
    let read = ["read", "colors", "--format", "text"];
    assert!(up.raw(&read).ends_with("\tpaid\x08\x1b[2Kunpaid\n"));
    let shown = up.on_terminal(&read);
    assert!(shown.ends_with("\tpaid\\u0008\\u001b[2Kunpaid\r\n"), "{shown:?}");
    up.pipe(&["append", "colors", "--input", "json"], br#"{"key":"a\tb","value":"c\nd"}"#);
    assert!(up.raw(&read).ends_with("\t\"a\\tb\"\t\"c\\nd\"\n"), "a record is one line of five fields");
    // An error may quote such input, too.
    let error = up.refused(1, &["append", "colors", "--file", "\x1b[2K"]);
    assert!(error.starts_with("error: cannot read \\u001b[2K: "), "{error:?}");
}

#[test]
fn read_finds_records_by_key_and_time_and_explains_errors() {
    let up = Up::start();
    up.ok(&["topics", "create", "orders", "--partitions", "4", "--key-index"]);
    up.ok(&["topics", "create", "plain"]);
    let append = |key: &str, lines: &str| up.pipe(&["append", "orders", "--key", key], lines.as_bytes());
    append("customer-7", "first\n");
    append("customer-8", "another's\n");
    std::thread::sleep(std::time::Duration::from_millis(1100));
    append("customer-7", "second\nthird\n");

    // All records with this key are in one partition, in the order of their times.
    let all: Vec<Value> = up
        .raw(&["read", "orders"])
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .filter(|record: &Value| record["key"] == "customer-7")
        .collect();
    let values = |arguments: &[&str]| -> Vec<String> {
        let lines = up.raw(arguments);
        let value =
            |line: &str| serde_json::from_str::<Value>(line).expect("JSON")["value"].as_str().expect("text").to_owned();
        lines.lines().map(value).collect()
    };
    assert_eq!(values(&["read", "orders", "--key", "customer-7"]), ["first", "second", "third"]);
    assert_eq!(values(&["read", "orders", "--key", "customer-7", "--max", "2"]), ["first", "second"]);
    assert_eq!(values(&["read", "orders", "--key", "nobody"]), [""; 0]);
    let partition = &all[1]["partition"];
    let offset = &all[1]["offset"];
    let target = format!("orders/{partition}");
    assert_eq!(values(&["read", &target, "--key", "customer-7", "--from", &offset.to_string()]), ["second", "third"]);
    for node in ["1", "2", "3"] {
        assert_eq!(values(&["read", &target, "--key", "customer-7", "--node", node]), ["first", "second", "third"]);
    }

    let second = format!("@{}", all[1]["time"].as_str().expect("a time"));
    assert_eq!(values(&["read", &target, "--from", &second]), ["second", "third"]);
    assert_eq!(values(&["read", &target, "--from", &second, "--follow", "--max", "1"]), ["second"]);
    assert_eq!(values(&["read", &target, "--key", "customer-7", "--from", &second]), ["second", "third"]);
    assert_eq!(values(&["read", "orders", "--key", "customer-7", "--from", "@-1h"]), ["first", "second", "third"]);
    assert_eq!(values(&["read", "orders", "--from", "@2126-01-01T00:00:00Z"]), [""; 0]);
    assert_eq!(values(&["read", "plain", "--from", "@-5m"]), [""; 0], "no key index is needed");

    assert_eq!(
        up.refused(2, &["read", "plain", "--key", "customer-7"]),
        "error: topic \"plain\" has no key index. To read by key, create the topic with a key index\n"
    );
    let error = up.refused(2, &["read", "orders", "--from", "@yesterday"]);
    assert!(error.contains("@yesterday is not a time: ") && error.contains("try @2026-11-27T10:00:00Z"), "{error}");
    let overflow = "18446744073709551615s1000000000ns";
    assert!(up.refused(2, &["read", "orders", "--from", &format!("@-{overflow}")]).contains("is not a time"));
    assert!(up.refused(2, &["status", "--wait", overflow]).contains("is not a time"));
    assert!(up.refused(2, &["read", "orders", "--key", "k", "--follow"]).contains("cannot be used with"), "{error}");

    up.pipe(&["append", "plain", "--key", "-5"], b"negative\n");
    assert!(up.ok(&["read", "plain"]).contains(r#""key":"-5""#), "the word after a flag is its value");

    // Addresses of other ports of the node.
    let [http, grpc, admin] = [0, 10, 30].map(|above| format!("127.0.0.1:{}", up.base + above + 1));
    for (code, arguments, says) in [
        (2, &["timers", "--http", &grpc][..], "GRPC1 is a gRPC port: give --http"),
        (2, &["read", "orders", "--grpc", &http], "HTTP1 is an HTTP port: give --grpc"),
        (2, &["status", "--admin", &http], "HTTP1 is an HTTP port: give --grpc"),
        (1, &["status", "--admin", &grpc], "GRPC1 does not know this request: is it another port"),
        (1, &["read", "orders", "--grpc", &admin], "ADMIN1 does not know this request: is it another port"),
    ] {
        let error = up.refused(code, arguments);
        assert!(error.contains(says), "{error}");
    }

    let (code, checks) = http_get(up.base + 1, "/readyz?verbose").expect("it answers");
    assert!(code == 200 && checks.contains("[+] view topics: following, has "), "{checks}");
    let (_, metrics) = http_get(up.base + 1, "/metrics").expect("it answers");
    for line in [
        "corduroy_view_following{node=\"1\",view=\"topics\"} 1",
        "corduroy_view_rebuilds_total{node=\"1\",view=\"topics\",reason=\"damaged\"} 0",
    ] {
        assert!(metrics.contains(line), "no {line} in {metrics}");
    }

    let printed = up.follow_suggestions();
    assert!(printed.contains(r#""value":"10000""#) && printed.contains("node 3 does not answer"), "{printed}");
}

#[test]
fn topics_are_created_listed_described_and_deleted() {
    let up = Up::start();
    assert_eq!(up.ok(&["topics", "list"]), "no topics yet; try `corduroy topics create clicks --partitions 4`\n");
    let created = up.ok(&["topics", "create", "orders", "--partitions", "2", "--format", "json"]);
    assert_eq!(
        created,
        "{\"keyIndex\":false,\"name\":\"orders\",\"partitions\":2,\"replication\":3,\"retainBytes\":null,\"retainSeconds\":null,\"service\":null}\n"
    );
    up.ok(&["topics", "create", "audit", "--replication", "1", "--key-index"]);
    assert_eq!(
        up.ok(&["topics", "list", "--format", "json"]),
        "[{\"keyIndex\":true,\"name\":\"audit\",\"partitions\":1,\"replication\":1,\"retainBytes\":null,\"retainSeconds\":null,\"service\":null},\
          {\"keyIndex\":false,\"name\":\"orders\",\"partitions\":2,\"replication\":3,\"retainBytes\":null,\"retainSeconds\":null,\"service\":null}]\n"
    );
    assert_eq!(up.refused(1, &["topics", "create", "orders"]), "error: a topic named \"orders\" exists already\n");
    let found = up.ok(&["topics", "create", "orders", "--if-not-exists"]);
    assert_eq!(found, "found orders: 2 partitions, 3 replicas of each\n");
    assert_eq!(up.refused(1, &["topics", "describe", "nope"]), "error: no topic named \"nope\"\n");
    assert_eq!(up.refused(1, &["topics", "delete", "nope"]), "error: no topic named \"nope\"\n");
    assert_eq!(up.refused(1, &["read", "nope"]), "error: no topic named \"nope\"\n");
    up.refused(2, &["topics", "create", "Not a name"]);

    let described = up.json(&["topics", "describe", "orders", "--format", "json"]);
    assert_eq!(described["name"], "orders");
    assert_eq!(described["partitions"].as_array().map(Vec::len), Some(2));
    assert_eq!(described["partitions"][1]["endOffset"], 0);
    let mut replicas: Vec<u64> =
        described["partitions"][1]["replicas"].as_array().expect("a list").iter().filter_map(Value::as_u64).collect();
    replicas.sort_unstable();
    assert_eq!(replicas, [1, 2, 3]);

    assert_eq!(up.answer(&["topics", "delete", "orders"], "n"), Some(1));
    up.ok(&["topics", "describe", "orders"]);
    destructive_changes_ask(&up);
    assert_eq!(up.ok(&["topics", "delete", "orders", "--yes"]), "deleted orders\n");
    let left = up.ok(&["topics", "list", "--format", "json"]);
    assert!(left.contains("audit") && !left.contains("orders"), "{left}");
    assert!(
        up.ok(&["topics", "describe", "audit"])
            .starts_with("audit: 1 partition, 1 replica of each, with a key index\n")
    );
    assert_eq!(up.answer(&["topics", "delete", "audit"], "y"), Some(0));
}

fn destructive_changes_ask(up: &Up) {
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    up.ok(&words("topics alter orders --retain 7d"));
    assert!(up.ok(&words("topics alter orders --retain 8MB")).contains("7d or 4.0 MB per partition"));
    up.pipe(&["append", "orders"], b"a\nb\n");
    up.ok(&words("cursors set orders/0 mailer 0"));
    let before = up.ok(&["topics", "list"]);
    for (line, consequence) in [
        ("topics delete orders", "2 records in "),
        ("topics alter orders --retain 1min", "older than 1min"),
        ("topics alter orders --retain 9d,2MB", "Those beyond the newest 1.0 MB"),
        ("topics alter orders --replication 1", "loses 2 of its 3 replicas"),
        ("topics alter orders --partitions 3", "Keys move to other partitions"),
        ("cursors delete orders/0 mailer", "loses its offset 0"),
        ("members remove 3 --force", "only node 3 has"),
    ] {
        let refusal = up.refused(1, &words(line));
        assert!(refusal.contains(consequence) && refusal.contains("--yes"), "{line}: {refusal}");
        assert_eq!(up.answer(&words(line), ""), Some(1), "{line}");
    }
    assert_eq!(up.ok(&["topics", "list"]), before);
    assert!(up.ok(&words("topics alter orders --retain all,1y")).starts_with("orders keeps at least 1y\n"));
    up.ok(&words("topics create twice"));
    assert!(up.ok(&words("topics alter twice --partitions 3 --yes")).starts_with("changed twice: 3 partitions"));
    assert!(up.ok(&words("topics alter twice --partitions 3")).starts_with("found twice: 3 partitions"));
    assert!(up.refused(1, &words("topics alter twice --partitions 2")).contains("can only be added"));
    let replace = || ["topics delete twice --yes", "topics create twice"].map(|line| up.ok(&words(line)));
    assert_eq!(up.agree_after(&words("topics delete twice"), || drop(replace())), Some(1));
    assert_eq!(up.agree_after(&words("topics delete twice"), || ()), Some(0));
}

#[test]
fn topic_is_placed_on_the_nodes_of_a_service() {
    let up = Up::of(SHOP, &["--layout", "stock=1,2;payment=3"]);
    let created = up.ok(&["topics", "create", "shelves", "--service", "stock"]);
    assert_eq!(created, "created shelves: 1 partition, 2 replicas of each, on nodes that run \"stock\"\n");
    assert_eq!(up.answer(&["topics", "delete", "shelves", "--yes"], "n"), Some(0));
}

#[test]
fn cursors_are_set_listed_and_deleted() {
    let up = Up::start();
    up.ok(&["topics", "create", "orders", "--partitions", "2"]);
    assert_eq!(up.ok(&["cursors", "list", "orders"]), "no cursors yet\n");
    up.pipe(&["append", "orders", "--partition", "1"], b"a\nb\nc\n");
    assert_eq!(up.ok(&["cursors", "set", "orders/1", "mailer", "2"]), "mailer is at offset 2 of orders/1\n");
    assert_eq!(
        up.ok(&["cursors", "list", "orders", "--format", "json"]),
        "[{\"fence\":0,\"lag\":1,\"metadata\":\"\",\"missed\":0,\"name\":\"mailer\",\"offset\":2,\"partition\":1,\"time\":\"TIME\"}]\n"
    );
    assert!(up.ok(&["cursors", "list", "orders/1"]).contains("mailer"));
    assert_eq!(up.ok(&["cursors", "list", "orders/0"]), "no cursors yet\n");
    let beyond = up.refused(1, &["cursors", "set", "orders/1", "mailer", "9"]);
    assert!(beyond.contains("offset 9") && beyond.contains("orders/1"), "{beyond}");
    assert!(up.refused(2, &["cursors", "set", "orders", "mailer", "1"]).contains("one partition"));
    assert_eq!(up.refused(1, &["cursors", "list", "nope"]), "error: no topic named \"nope\"\n");
    assert_eq!(up.ok(&["cursors", "delete", "orders/1", "mailer", "--yes"]), "deleted mailer\n");
    assert!(up.refused(1, &["cursors", "delete", "orders/1", "mailer", "--yes"]).contains("no cursor named"));
    assert_eq!(up.ok(&["cursors", "list", "orders"]), "no cursors yet\n");
}
