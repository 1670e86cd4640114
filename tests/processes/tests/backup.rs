//! Backups and restores of real nodes, with their commands and texts.
use crate::{
    checkout_failover::{concurrent_checkouts::ConcurrentCheckouts, shop_data::ShopData},
    harness::{AssertNode as _, CORDUROY, Cluster, HttpClient, SHOP, TEST_TIMEOUT, restore, run, start_restored},
    members::command,
};
use corduroy_client::{Error, NewRecord, ReadOptions, StartAt};
use http_body_util::BodyExt as _;
use std::{
    assert_matches, fs,
    os::unix::fs::{MetadataExt as _, symlink},
    path::Path,
    process::Command,
    time::Instant,
};
use tokio::time::timeout;
use tokio_tungstenite::{connect_async, tungstenite};

/// Runs a command that needs no cluster, and asserts its exit code. Returns its messages.
#[track_caller]
fn offline(code: i32, arguments: &[&str]) -> String {
    let output = run(arguments);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Asserts that `status` reports the hold, and that an order can be read, but not changed.
async fn assert_held(cluster: &Cluster, http: &HttpClient, order: &str) {
    let status = command(cluster, 0, &["status"]);
    assert!(status.contains("the cluster is held since its restore at 20"), "{status}");

    assert_eq!(http.get_when_available(1, &format!("/orders/find/{order}"), &[]).await.status, 200);
    let refused = http.post(1, &format!("/orders/checkout/{order}")).await;
    assert_eq!((refused.status, refused.problem()), (503, "cluster-held"), "{refused:?}");
}

/// A52, F46.
#[tokio::test(flavor = "multi_thread")]
async fn backup_under_checkouts_restores_to_balanced_books() {
    let mut cluster = Cluster::shop("[saga]\ntimeout = \"25s\"\n");
    let callers = HttpClient::of(&cluster);
    let shop = ShopData::seed(&callers, 9, 300, 9, 100, 5, 300).await;
    let backup = cluster.dir().join("backup").to_str().unwrap().to_owned();
    let first = command(&cluster, 0, &["backup", &backup]);
    assert!(first.contains(" partitions, ") && first.contains("Every log hash is verified"), "{first}");

    let mut checkouts = ConcurrentCheckouts::of(&callers, &shop.orders, 10);
    let since = Instant::now();
    checkouts.release(shop.orders.len());
    checkouts.wait_for_paid_since(since, 20, &cluster).await;
    let before = checkouts.results();
    tokio::task::block_in_place(|| command(&cluster, 0, &["backup", &backup]));
    println!("{} checkouts before the backup, {} after it", before.len(), checkouts.results().len());
    checkouts.finish(&cluster).await;
    cluster.kill_all();

    // A restore that fails leaves its directory ready for the next one.
    let full = Path::new(&backup).join(cluster.id.to_string()).join("full");
    let files = fs::read_dir(full).unwrap().map(|entry| entry.unwrap().path());
    let largest = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let intact = fs::read(&largest).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() - 20] ^= 1;
    fs::write(&largest, damaged).unwrap();
    assert!(restore(1, &[&backup], &cluster.dir().join("new-1")).contains("--truncate-damaged"));
    fs::write(&largest, intact).unwrap();

    tokio::task::block_in_place(|| start_restored(&mut cluster, &[&backup], 3));
    tokio::task::block_in_place(|| command(&cluster, 0, &["status", "--wait", "3m"]));
    assert_held(&cluster, &callers, &shop.orders[0]).await;
    assert!(command(&cluster, 0, &["cluster", "resume"]).starts_with("resumed the cluster"));
    assert!(command(&cluster, 0, &["cluster", "resume"]).starts_with("the cluster is not held"));
    command(&cluster, 0, &["backup", &backup]);
    let listed = command(&cluster, 0, &["backups", &backup]);
    assert!(listed.starts_with(&format!("cluster {}", cluster.id)) && listed.contains(", restored at 20"), "{listed}");
    cluster.node(1).kill();
    let state = shop.read_settled(&cluster, &callers).await;
    shop.check(&callers, &state).await;
    for (id, result) in before {
        assert_eq!(state.orders[&id].paid, result.status == 200, "order {id} was checked out before the backup");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_one_of_three_nodes_restores_the_shop() {
    let mut cluster = Cluster::of_program(SHOP, &[None; 3], "");
    cluster.start_all();
    let callers = HttpClient::of(&cluster);
    let shop = ShopData::seed(&callers, 9, 300, 9, 100, 5, 40).await;
    let old = cluster.node(2).data.to_str().unwrap().to_owned();
    let new = cluster.dir().join("new-1");
    assert!(restore(1, &["--folder", &old, "--yes"], &new).contains("is in use by another process"));
    assert!(command(&cluster, 1, &["backup", &old]).contains("is the data directory of a node"));
    let mut checkouts = ConcurrentCheckouts::of(&callers, &shop.orders[..20], 10);
    checkouts.release(20);
    checkouts.wait_for_results(20, &cluster).await;
    let before = checkouts.results();
    cluster.settle().await;
    cluster.kill_all();
    assert!(restore(1, &["--folder", &old], &new).contains("confirm with --yes"));
    assert!(restore(1, &[&old], &new).contains("has no backup"));
    let text = restore(0, &["--folder", &old, "--yes"], &cluster.dir().join("other"));
    assert!(text.contains("is node 4 of the new cluster") && text.contains(" node --join 127.0.0.1:7101 "), "{text}");

    tokio::task::block_in_place(|| start_restored(&mut cluster, &["--folder", &old, "--yes"], 1));
    command(&cluster, 0, &["cluster", "resume"]);
    let callers = HttpClient::at(cluster.nodes[0].ports.http);
    let results = ConcurrentCheckouts::of(&callers, &shop.orders[20..], 10).finish(&cluster).await;
    assert!(results.values().any(|result| result.status == 200), "{results:?}");
    let state = shop.read_settled(&cluster, &callers).await;
    shop.check(&callers, &state).await;
    // The books would also balance without any of these checkouts.
    for (id, result) in before {
        assert_eq!(state.orders[&id].paid, result.status == 200, "order {id} was checked out before the loss");
    }
}

#[test]
fn backup_touches_only_its_own_files_and_needs_its_key() {
    let mut cluster = Cluster::of_program(CORDUROY, &[None], "[limits]\nsegment = \"8MiB\"\n");
    cluster.start_all();
    command(&cluster, 0, &["topics", "create", "clicks", "--partitions", "2"]);
    let [dir, key, other_key] = ["backup", "backup.key", "other.key"].map(|name| cluster.dir().join(name));
    let [backup, key, other_key] = [&dir, &key, &other_key].map(|path| path.to_str().unwrap());
    offline(0, &["backup-key", "new", key]);
    offline(0, &["backup-key", "new", other_key]);
    assert!(offline(1, &["backup-key", "new", key]).contains("cannot create"));

    command(&cluster, 0, &["backup", backup, "--backup-key", key]);
    let own = dir.join(cluster.id.to_string());
    let mine = ["2026-12.log", "full/notes.txt", "increments/1"].map(|name| own.join(name));
    mine.iter().for_each(|file| fs::write(file, "mine").unwrap());
    let leftover = own.join("full/000000000002-0123456789abcdef.1.tmp");
    fs::write(&leftover, "").unwrap();
    offline(0, &["backup-key", "rotate", key]);
    command(&cluster, 0, &["backup", backup, "--backup-key", key]);
    assert!(mine.iter().all(|file| file.exists()) && !leftover.exists());

    let new = cluster.dir().join("new");
    assert!(command(&cluster, 1, &["backup", backup]).contains("and no key is given"));
    assert!(restore(1, &[backup, "--backup-key", other_key], &new).contains("and the given one is"));
    // This URL has no bucket, so that a build with the feature sends no request either.
    let no_bucket = restore(2, &["s3://", "--backup-key", key], &new);
    assert!(no_bucket.contains("feature `object-store`") || no_bucket.contains("expected a URL"), "{no_bucket}");

    let refusal = || restore(1, &[backup, "--backup-key", key], &new);
    let elsewhere = cluster.dir().join("elsewhere");
    let file = own.join("increments/000000000004");
    fs::rename(&file, &elsewhere).unwrap();
    symlink(&elsewhere, &file).unwrap();
    assert!(refusal().contains("not a regular file"));
    fs::remove_file(&file).unwrap();
    assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
    assert!(refusal().contains("not a regular file"));
    fs::rename(&elsewhere, &file).unwrap();

    restore(0, &[backup, "--backup-key", key], &new);
    for entry in [&new, &cluster.nodes[0].data].into_iter().flat_map(|dir| fs::read_dir(dir).unwrap()) {
        let path = entry.unwrap().path();
        assert!(path.metadata().ok().is_none_or(|found| found.mode() & 0o077 == 0), "{path:?}");
    }
}

/// Opens the event stream of `clicks`, and returns its first id.
async fn first_event_id(http: &HttpClient, headers: &[(&str, &str)]) -> String {
    let mut events = http.open(0, "GET", "/_corduroy/streams/clicks", headers, None).await.unwrap().into_body();
    let frame = timeout(TEST_TIMEOUT, events.frame()).await.unwrap().unwrap().unwrap();
    let text = std::str::from_utf8(frame.data_ref().unwrap()).unwrap();
    text.lines().find_map(|line| line.strip_prefix("id: ")).expect(text).to_owned()
}

/// Connects to the notifications. Returns the first position, or the refusal.
async fn notification_position(cluster: &Cluster, query: &str) -> Result<String, String> {
    match connect_async(format!("ws://127.0.0.1:{}/notifications?{query}", cluster.nodes[0].ports.http)).await {
        Ok((_, response)) => Ok(response.headers()["corduroy-position"].to_str().unwrap().to_owned()),
        Err(tungstenite::Error::Http(response)) => Err(response.status().to_string()),
        Err(error) => panic!("{error}"),
    }
}

/// The restored partitions grow beyond the old offsets. So only the restore id shows that they have other records.
#[tokio::test(flavor = "multi_thread")]
async fn reader_of_records_lost_in_a_restore_gets_an_error() {
    let mut cluster = Cluster::of_program(SHOP, &[None], "[order]\npartitions = 4\n");
    cluster.start_all();
    let client = cluster.client().await;
    let http = HttpClient::of(&cluster);
    command(&cluster, 0, &["topics", "create", "clicks", "--partitions", "2"]);
    client.append("clicks", Some(1), vec![NewRecord::new("kept"); 2]).await.unwrap();
    let user = http.user(100).await;
    let kept = (first_event_id(&http, &[]).await, notification_position(&cluster, "").await.unwrap());
    let backup = cluster.dir().join("backup").to_str().unwrap().to_owned();
    command(&cluster, 0, &["backup", &backup]);
    client.append("clicks", Some(1), vec![NewRecord::new("lost")]).await.unwrap();
    http.order(&user, &[]).await;
    cluster.settle().await;
    let lost = (first_event_id(&http, &[]).await, notification_position(&cluster, "").await.unwrap());
    let mut running = client.subscribe("clicks", 1, 2);
    assert_eq!((running.next().await.unwrap().len(), running.restore_id()), (1, Some(0)));
    let mut mailer = client.consumer("clicks").partition(1).cursor("mailer").commit_every(None).open().await.unwrap();
    while mailer.next().await.unwrap().unwrap().next_offset < 3 {}
    cluster.node(1).kill();

    tokio::task::block_in_place(|| start_restored(&mut cluster, &[&backup], 1));
    command(&cluster, 0, &["cluster", "resume"]);
    client.append("clicks", Some(1), vec![NewRecord::new("new"); 3]).await.unwrap();
    let assert_restored = |error: Error| assert_matches!(error, Error::Restored { partition: 1, end: 2, .. });
    assert_restored(running.next().await.unwrap_err());
    let since = |id| ReadOptions { restore_id: Some(id), ..ReadOptions::default() };
    assert_restored(client.read("clicks", 1, 3, &since(0)).await.unwrap_err());
    let consumer =
        |offset| client.consumer("clicks").partition(1).start_at(StartAt::Offset(offset)).restore_id(0).open();
    let mut refused = consumer(3).await.unwrap();
    assert_restored(refused.next().await.unwrap().unwrap_err());
    assert!(refused.next().await.is_none());
    assert_restored(mailer.commit().await.unwrap_err());
    // It reports that it could not connect meanwhile.
    while let Some(item) = mailer.next().await {
        assert!(item.is_err(), "{item:?}");
    }
    mailer.close().await.unwrap();
    assert_eq!(client.cursor("clicks", 1, "mailer", &ReadOptions::default()).await.unwrap(), None);

    let records = consumer(2).await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(&records.records[0].value[..], b"new");
    let page = client.read("clicks", 1, 3, &since(records.restore_id)).await.unwrap();
    assert_eq!((page.records.len(), page.restore_id), (2, records.restore_id));

    let refused = http.ask(0, "GET", "/_corduroy/streams/clicks", &[("last-event-id", &lost.0)], None).await.unwrap();
    assert_eq!((refused.status, &refused.body["end"]), (422, &2.into()), "{refused:?}");
    let suffix = format!("_{}", records.restore_id);
    assert_eq!(first_event_id(&http, &[("last-event-id", &kept.0)]).await, format!("{}{suffix}", kept.0));
    let new = first_event_id(&http, &[]).await;
    assert_eq!(first_event_id(&http, &[("last-event-id", &new)]).await, new);

    // Orders are spread over the partitions by their random ids.
    let after = async |position: &str| notification_position(&cluster, &format!("after={position}")).await;
    let has_grown = async || {
        http.order(&user, &[]).await;
        after(&format!("{}{suffix}", lost.1)).await
    };
    cluster.wait_until("new orders have the offsets of the lost one", has_grown).await;
    assert_eq!(after(&lost.1).await, Err("422 Unprocessable Entity".into()));
    assert_eq!(after(&kept.1).await, Ok(format!("{}{suffix}", kept.1)));
}
