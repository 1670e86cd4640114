//! `corduroy up` resumes its own clusters, and changes no other directory.
use super::*;
use corduroy_log::{
    ClusterId, Env,
    wal::{Identity, lock_offline},
};
use corduroy_runtime::config::{ConfigSources, Flags, NodeConfig};
use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt as _,
    sync::atomic::{AtomicU16, Ordering},
};

/// Arguments with ports that no other call gets: tests run in parallel, and check that their ports are free.
fn args(dir: &Path, nodes: u64) -> Args {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let base = 30_000 + NEXT.fetch_add(40, Ordering::Relaxed);
    let data = dir.to_owned();
    let [http_port, grpc_port, peer_port, admin_port] = [base, base + 10, base + 20, base + 30].map(Some);
    Args {
        nodes: Some(nodes),
        layout: None,
        services: None,
        data,
        http_port,
        grpc_port,
        peer_port,
        admin_port,
        kafka: false,
        kafka_port: 0,
        secure: false,
        fresh: false,
        yes: true,
    }
}

fn refusal(args: &Args) -> String {
    Layout::prepare(args).expect_err("refused").to_string()
}

/// Otherwise `cluster.toml` would keep the name, and `--fresh` would have deleted the cluster for nothing.
#[test]
fn unknown_service_is_refused_before_anything_changes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let cluster = Layout::prepare(&args(&data, 3)).expect("a new directory").cluster;
    let services = Some(vec!["seats".into()]);
    let layout = Some("seats=1,2,3".into());
    for wrong in [Args { services, ..args(&data, 3) }, Args { layout, ..args(&data, 3) }] {
        let text = crate::commands::up::prepare(&Args { fresh: true, ..wrong }, &crate::App::new("corduroy"))
            .expect_err("refused")
            .to_string();
        assert!(text.starts_with(r#"unknown service "seats". This program has no services"#), "{text}");
    }
    assert_eq!(Layout::prepare(&args(&data, 3)).expect("the same directory").cluster, cluster);
}

#[test]
fn next_run_resumes_the_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let first = Layout::prepare(&args(&data, 3)).expect("a new directory").cluster;
    let second = Layout::prepare(&args(&data, 3)).expect("the same directory").cluster;
    assert_eq!(first, second);
    let fresh = Layout::prepare(&Args { fresh: true, ..args(&data, 3) }).expect("a fresh directory").cluster;
    assert_ne!(first, fresh);
}

#[test]
fn settings_added_to_cluster_toml_are_kept() {
    use std::io::Write as _;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let file = Layout::prepare(&args(&data, 3)).expect("a new directory").file();
    let settings = "\n[webhook]\nsecrets = \"main=whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n";
    let mut added = fs::OpenOptions::new().append(true).open(&file).expect("it exists");
    added.write_all(settings.as_bytes()).expect("written");
    for fresh in [false, true] {
        Layout::prepare(&Args { fresh, ..args(&data, 3) }).expect("the same directory");
        let text = fs::read_to_string(&file).expect("readable");
        assert!(text.ends_with(settings) && text.matches(settings).count() == 1, "{text}");
    }
}

#[test]
fn more_nodes_join_the_cluster_and_fewer_are_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let numbers = |layout: &Layout| layout.members.iter().map(|member| member.id).collect::<Vec<_>>();
    let services = Some(vec!["none".into()]);
    Layout::prepare(&Args { services, ..args(&data, 3) }).expect("a new directory");

    let args_of_five = args(&data, 5);
    let layout = Layout::prepare(&args_of_five).expect("the same directory");
    assert_eq!(numbers(&layout), [1, 2, 3, 4, 5]);
    let (old, new) = (layout.member(3), layout.member(4));
    assert_eq!((layout.id_of(old), layout.id_of(new)), (Some(3), None), "the cluster gives it an id");
    assert!(layout.arguments(old).contains(&"--id".into()) && !layout.arguments(new).contains(&"--id".into()));
    let flags = Flags { data: Some("d".into()), insecure_dev: Some(true), ..Flags::default() };
    let config =
        NodeConfig::load(&ConfigSources { file: Some(layout.file_of(new)), flags, ..ConfigSources::default() });
    let config = config.expect("valid");
    let contacts = [1, 2, 3].map(|id| layout.member(id).peer());
    assert_eq!(config.join.expect("it joins").contacts, contacts);
    assert_eq!(
        (config.listen.http.port(), config.log.services),
        (args_of_five.http_port.expect("set") + 4, vec!["none".to_owned()])
    );

    layout.mark_left(new).expect("written");
    drop(layout);
    let next = Layout::prepare(&Args { nodes: None, ..args(&data, 0) }).expect("the same directory");
    assert_eq!(numbers(&next), [1, 2, 3, 5]);
    drop(next);
    let text = refusal(&args(&data, 3));
    assert!(text.contains("holds a cluster of 4 nodes") && text.contains("`corduroy members remove ID`"), "{text}");
    let next = Layout::prepare(&args(&data, 5)).expect("the same directory");
    assert_eq!(numbers(&next), [1, 2, 3, 5, 6]);
    drop(next);
    let fresh = Layout::prepare(&Args { fresh: true, ..args(&data, 2) }).expect("a fresh directory");
    assert_eq!(numbers(&fresh), [1, 2]);
}

#[test]
fn node_without_its_data_joins_again_unless_the_cluster_is_new() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let start = |number: u64, id: u64| {
        let disk = Env::real().disk;
        let node = data.join(format!("node-{number}"));
        let opened = Identity::open(&*disk, &node, ClusterId([7; 16]), id, [7; 16]);
        let (mut identity, _lock) = opened.expect("a new directory");
        identity.set_joined(&*disk, &node).expect("written");
    };
    Layout::prepare(&args(&data, 3)).expect("a new directory");
    let ids = |args: &Args| {
        let layout = Layout::prepare(args).expect("the same directory");
        layout.members.iter().map(|member| layout.id_of(member)).collect::<Vec<_>>()
    };
    assert_eq!(ids(&args(&data, 3)), [Some(1), Some(2), Some(3)], "no node has started");
    start(1, 1);
    start(2, 2);
    let last = args(&data, 3);
    assert_eq!(ids(&last), [Some(1), Some(2), None]);
    start(3, 4);
    assert_eq!(ids(&last), [Some(1), Some(2), Some(4)]);
    // It would not find the others at their new ports.
    let text = refusal(&args(&data, 3));
    assert!(text.contains("node-3 has joined") && text.contains("use the same --peer-port"), "{text}");
}

#[test]
fn layout_assigns_services_to_nodes_and_is_kept() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let with_layout = |layout: &str| Args { layout: Some(layout.into()), ..args(&data, 3) };
    let layout = Layout::prepare(&with_layout("seats=1,2,3;billing=3,5; mail = 1")).expect("a new directory");
    let services_of = |layout: &Layout, id: u64| {
        let flags = Flags { node_id: Some(id), data: Some("d".into()), insecure_dev: Some(true), ..Flags::default() };
        let sources = ConfigSources { file: Some(layout.file()), flags, ..ConfigSources::default() };
        NodeConfig::load(&sources).expect("valid").log.services
    };
    let expected: [&[&str]; 5] = [&["mail", "seats"], &["seats"], &["billing", "seats"], &["none"], &["billing"]];
    for (id, expected) in (1..).zip(expected) {
        assert_eq!(services_of(&layout, id), expected, "node {id}");
    }
    drop(layout);
    // The next run only needs the number of nodes.
    let next = Layout::prepare(&args(&data, 5)).expect("the same directory");
    assert_eq!(services_of(&next, 3), ["billing", "seats"]);
    drop(next);
    let text = refusal(&with_layout("seats=1,2,3;billing=4,5"));
    assert!(text.contains("has another layout, which cannot change"), "{text}");
    for (layout, says) in [
        ("seats", "names no nodes"),
        ("seats=1,x", "\"x\" is not a node id"),
        ("seats=10", "not from 1 to 9"),
        (";", "names no service"),
    ] {
        let text = refusal(&with_layout(layout));
        assert!(text.contains(says), "{layout}: {text}");
    }
}

#[test]
fn cluster_keeps_its_security() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let prepare = |data: &str, secure, fresh| {
        Layout::prepare(&Args { secure, fresh, ..args(&dir.path().join(data), 1) }).map_err(|error| error.to_string())
    };
    let open = prepare("data", false, false).expect("a new directory");
    assert!(open.credentials().is_none() && open.arguments(open.member(1)).contains(&"--insecure-dev".into()));
    drop(open);
    assert!(prepare("data", true, false).is_err_and(|text| text.contains("omit --secure")));

    let secure = prepare("data", true, true).expect("a fresh directory");
    let cluster = secure.cluster.clone();
    let key = secure.key_file().expect("it has a key").into_os_string();
    assert!(secure.arguments(secure.member(1)).ends_with(&["--cluster-key".into(), key]));
    drop(secure);
    assert!(prepare("data", false, false).expect("it is resumed").key_file().is_some());
    assert_eq!(prepare("data", true, false).expect("the same cluster").cluster, cluster);
    assert!(prepare("data", false, true).expect("a fresh directory").key_file().is_none());
    prepare("data", false, false).expect("`--fresh` has deleted the key");
}

/// A crash during `--fresh` can leave a new key with the old `cluster.toml`.
#[test]
fn cluster_has_the_id_of_its_key() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let prepare =
        || Layout::prepare(&Args { secure: true, ..args(dir.path(), 1) }).expect("a directory of `up`").cluster;
    let old = prepare();
    delete_cluster(dir.path()).expect("deleted");
    let key = open_key(dir.path()).expect("a new key");
    assert_ne!(prepare(), old);
    assert_eq!(prepare(), Uuid::from_bytes(key.cluster()).to_string());
}

/// Printed commands must not reach another cluster, whose credentials are used by default.
#[test]
fn printed_variables_lead_to_this_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let other = Some(Path::new("other.cred"));
    let layout = |secure| Layout::single(dir.path().to_owned(), secure);
    let (open, secure) = (layout(false), layout(true));
    let addresses = open.variables(None);
    assert!(addresses.contains(&format!("CORDUROY_GRPC={}", open.members[0].grpc())), "{addresses:?}");
    assert_eq!(open.variables(other), [vec!["CORDUROY_CREDENTIALS=none".to_owned()], addresses].concat());
    let own = secure.credentials_file();
    assert_eq!(secure.variables(Some(&own)), [""; 0]);
    assert_eq!(secure.variables(other), [format!("CORDUROY_CREDENTIALS={}", own.display())]);
}

#[test]
fn foreign_directory_is_not_changed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let thesis = dir.path().join("thesis.txt");
    fs::write(&thesis, "years of work").expect("written");
    for fresh in [false, true] {
        let text = refusal(&Args { fresh, ..args(dir.path(), 3) });
        assert!(text.contains("not a directory of `corduroy up`"), "{text}");
        assert!(thesis.exists());
    }
}

/// Nodes that run from a configuration written by hand may keep their data beside it, under any name.
#[test]
fn cluster_configured_by_hand_is_not_changed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let config = dir.path().join(FILE);
    let record = dir.path().join("berlin/record");
    fs::create_dir(dir.path().join("berlin")).and_then(|()| fs::write(&record, "acknowledged")).expect("written");
    let text = "cluster_id = \"018f2d3e-0000-7000-8000-000000000000\"\n[[nodes]]\nid = 1\npeer = \"127.0.0.1:7301\"\n";
    fs::write(&config, text).expect("written");
    for fresh in [false, true] {
        let error = refusal(&Args { fresh, ..args(dir.path(), 1) });
        assert!(error.contains("was not written by `corduroy up`"), "{error}");
        assert!(record.exists() && fs::read_to_string(&config).expect("readable") == text);
    }
}

#[test]
fn fresh_deletes_only_the_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    drop(Layout::prepare(&args(&data, 3)).expect("a new directory"));
    let names = ["node-1", "node-1.log", "node-1.log.1", "node-4.toml", "node-1.txt", "node-x", "notes"];
    for name in names {
        fs::write(data.join(name), name).expect("written");
    }
    Layout::prepare(&Args { fresh: true, ..args(&data, 3) }).expect("a fresh directory");
    let left: Vec<_> = names.into_iter().filter(|name| data.join(name).exists()).collect();
    assert_eq!(left, ["node-1.txt", "node-x", "notes"]);
}

#[test]
fn interrupted_fresh_can_be_repeated() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    drop(Layout::prepare(&args(&data, 3)).expect("a new directory"));
    fs::write(data.join("notes"), "").expect("written");
    delete_cluster(&data).expect("deleted");
    Layout::prepare(&Args { fresh: true, ..args(&data, 3) }).expect("still a directory of `corduroy up`");
}

#[test]
fn directory_in_use_is_not_changed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let layout = Layout::prepare(&args(&data, 3)).expect("a new directory");
    let file = layout.file();
    let node = layout.data_of(layout.member(2));
    let record = node.join("record");
    let described = fs::read(&file).expect("readable");
    fs::create_dir(&node).and_then(|()| fs::write(&record, "acknowledged")).expect("written");
    let assert_refused = |used: &Path| {
        for fresh in [false, true] {
            // Each call has other ports, all of which are free.
            let text = refusal(&Args { fresh, ..args(&data, 3) });
            assert!(text.contains(&format!("{} is in use by another process", used.display())), "{text}");
            assert!(record.exists() && fs::read(&file).expect("readable") == described);
        }
    };
    assert_refused(&data);
    drop(layout);
    // One of the cluster, and one that joined it by hand.
    for node in [node, data.join("node-7")] {
        fs::create_dir_all(&node).expect("created");
        let running = lock_offline(&*Env::real().disk, &node).expect("not locked").expect("the directory exists");
        assert_refused(&node);
        drop(running);
    }
    Layout::prepare(&Args { fresh: true, ..args(&data, 3) }).expect("no process uses the directory");
    assert!(!record.exists());
}

#[test]
fn other_users_cannot_read_or_change_the_directory() {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let file = Layout::prepare(&args(&data, 1)).expect("a new directory").file();
    let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!((mode(&data), mode(&file)), (0o700, 0o600));

    // A link to a file that `corduroy up` would overwrite.
    let thesis = dir.path().join("thesis.txt");
    fs::write(&thesis, "years of work").and_then(|()| symlink(&thesis, data.join(folder::NEW_FILE))).expect("written");
    assert!(refusal(&args(&data, 1)).contains("cannot write"));
    assert_eq!(fs::read_to_string(&thesis).expect("readable"), "years of work");

    fs::set_permissions(&data, fs::Permissions::from_mode(0o770)).expect("this user owns it");
    assert!(refusal(&args(&data, 1)).contains("other users can change"));
}

#[test]
fn cluster_toml_is_a_valid_node_configuration() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let args = args(&dir.path().join("data"), 3);
    let layout = Layout::prepare(&args).expect("a new directory");
    let flags = Flags { node_id: Some(2), data: Some("d".into()), insecure_dev: Some(true), ..Flags::default() };
    let config = NodeConfig::load(&ConfigSources { file: Some(layout.file()), flags, ..ConfigSources::default() })
        .expect("valid");
    assert_eq!(config.log.nodes.len(), 3);
    assert_eq!(config.listen.http.port(), args.http_port.expect("set") + 2);
    assert_eq!(config.listen.admin.port(), args.admin_port.expect("set") + 2);
}

#[test]
fn directory_may_have_any_bytes_in_its_name() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join(OsStr::from_bytes(b"caf\xe9"));
    let layout = Layout::prepare(&args(&data, 1)).expect("a new directory");
    assert!(layout.arguments(layout.member(1)).contains(&data.join("node-1").into_os_string()));
}

#[test]
fn colliding_ports_are_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let args_of = |dir: &tempfile::TempDir| args(&dir.path().join("data"), 3);
    let overlapping = args_of(&dir);
    let grpc_port = overlapping.http_port.expect("set") + 1;
    let text = refusal(&Args { grpc_port: Some(grpc_port), ..overlapping });
    assert!(text.starts_with(&format!("port {} is assigned twice", grpc_port + 1)), "{text}");
    let text = refusal(&Args { http_port: Some(65_534), ..args_of(&dir) });
    assert!(text.contains("--http-port 65534 is too high"), "{text}");
}

#[test]
fn busy_ports_are_reported_with_node_and_flag() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("bound").port();
    let text = refusal(&Args { http_port: Some(port - 1), ..args(&dir.path().join("data"), 1) });
    assert!(text.starts_with(&format!("port {port} (node 1, HTTP, --http-port) is in use")), "{text}");
}

#[test]
fn resumed_cluster_keeps_its_ports_and_commands_find_them() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let first = Layout::prepare(&args(&data, 3)).expect("a new directory").addresses();
    let unset = Args { http_port: None, grpc_port: None, peer_port: None, admin_port: None, ..args(&data, 4) };
    let resumed = Layout::prepare(&unset).expect("resumed").addresses();
    assert_eq!((&resumed.http[..3], &resumed.admin[..3]), (&first.http[..], &first.admin[..]));
    assert_eq!(folder::addresses_in(&data), Some(resumed), "with the node that joins");
}

#[test]
fn cluster_of_another_program_is_not_resumed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let file = Layout::prepare(&args(&data, 3)).expect("a new directory").file();
    fs::write(&file, fs::read_to_string(&file).expect("written").replace("`corduroy up`", "`tickets up`"))
        .expect("written");
    assert!(refusal(&args(&data, 3)).contains("holds a cluster of the program tickets"));
    Layout::prepare(&Args { fresh: true, ..args(&data, 3) }).expect("it may be deleted");
}
