//! Puts each condition into the raw reports of three nodes, and looks for it in the text, the JSON, the exit code, the metric and
//! the alert rules. The tests of the console use the same reports.
use super::*;
use corduroy_client::DiskView;
use corduroy_proto::v1::{self, BackupState};

const SECOND: u64 = 1_000_000;
const HOUR: u64 = 3600 * SECOND;
const NOW: u64 = 1000 * HOUR;

/// The answers of the nodes 1 to 3. Node 1 leads the only partition, that of the service `notes`.
pub(crate) struct Reports(Answers);

fn healthy_status(node: u64) -> NodeStatusResponse {
    let member = |id| v1::Node { id, state: "active".into(), services: vec!["notes".into()], ..Default::default() };
    let topic = v1::Topic {
        name: "notes".into(),
        service: "notes".into(),
        partitions: 1,
        replication: 2,
        ..Default::default()
    };
    let partition = v1::PartitionStatus {
        topic: "notes".into(),
        leader: Some(1),
        replicas: vec![1, 2],
        role: if node == 1 { "leader" } else { "follower" }.into(),
        ..Default::default()
    };

    NodeStatusResponse {
        node,
        ready: true,
        nodes: [1, 2, 3].map(member).into(),
        topics: vec![topic],
        partitions: Vec::from_iter((node < 3).then_some(partition)),
        disk: Some(v1::Disk { space: "plenty".into(), ..Default::default() }),
        ..Default::default()
    }
}

fn healthy_diagnostics(node: u64) -> NodeDiagnostics {
    NodeDiagnostics {
        node,
        state: Some(v1::NodeState {
            uptime: HOUR,
            open_files: Some(v1::ResourceUsage { used: 819, limit: 1024 }),
            memory: Some(v1::ResourceUsage { used: 799, limit: 1000 }),
            ..Default::default()
        }),
        latencies: vec![stage("sync", 2, 2)],
        disk: Some(v1::DiskGrowth { free_bytes: 900, low_bytes: 50, observed: HOUR, ..Default::default() }),
        backups: vec![backup(1, BackupState::Complete)],
        ..Default::default()
    }
}

/// A stage with a median and a tail, in milliseconds.
fn stage(name: &str, median: u64, tail: u64) -> v1::StageLatency {
    let [p50, tail] = [median * 1000, tail * 1000];
    v1::StageLatency { stage: name.into(), subject: String::new(), count: 500, p50, p99: tail, tail, current: p50 }
}

fn backup(age_hours: u64, state: BackupState) -> v1::BackupRun {
    v1::BackupRun { id: age_hours, began: NOW - age_hours * HOUR, state: state.into(), ..Default::default() }
}

fn stalled_replicas(peer: u64) -> v1::StalledReplicas {
    v1::StalledReplicas { peer, replicas: 3, partition: "notes/0".into(), stalled_millis: 12_000 }
}

fn cursor(lag_time: Option<u64>, missed: u64) -> v1::ConsumerPosition {
    let [kind, name, topic] = ["cursor", "mailer", "notes"].map(String::from);
    v1::ConsumerPosition { kind, name, topic, lag: Some(9), lag_time, missed, ..Default::default() }
}

impl Reports {
    pub(crate) fn healthy() -> Self {
        let statuses = [1, 2, 3].map(healthy_status).into();
        let diagnostics = [1, 2, 3].map(healthy_diagnostics).into();
        Reports(Answers { statuses, diagnostics, failures: BTreeMap::new() })
    }

    /// Reports with this condition and no other. Node 1 can see it alone.
    pub(crate) fn with(condition: Condition) -> Self {
        let Reports(mut all) = Reports::healthy();
        let status = &mut all.statuses[0];
        let seen = &mut all.diagnostics[0];
        let state = seen.state.as_mut().expect("it is set");
        let disk = seen.disk.as_mut().expect("it is set");
        let service = "notes".to_owned();
        let backlog = v1::ServiceBacklog { service: service.clone(), ..Default::default() };

        match condition {
            Condition::NodeDown => {
                all.statuses.pop();
                all.diagnostics.pop();
                all.diagnostics
                    .iter_mut()
                    .flat_map(|seen| &mut seen.state)
                    .for_each(|state| state.disconnected = vec![3]);
            }
            Condition::ServiceStopped => seen.stopped_services.push(v1::ServiceStop { service, ..Default::default() }),
            Condition::ServiceLacksNodes => {
                status.waiting_services.push(v1::WaitingService { name: "billing".into(), replication: 3 });
            }
            Condition::DiskFull => status.disk = Some(v1::Disk { space: "low".into(), ..Default::default() }),
            Condition::DamagedDisk => state.damage = Some("segment 7".into()),
            Condition::DataDirectory => state.directory_problem = Some("/data is replaced by another one".into()),
            Condition::NodeNotReady => status.ready = false,
            Condition::NoLeader => {
                for partition in all.statuses.iter_mut().flat_map(|status| &mut status.partitions) {
                    partition.leader = None;
                    partition.role = "candidate".into();
                }
            }
            Condition::NoDiagnostics => {
                all.diagnostics.remove(0);
                all.failures.insert(1, "not allowed".into());
            }

            Condition::Held => seen.hold = Some(v1::Hold::default()),
            Condition::BrokenLink => seen.detours.push(v1::Detour { peer: 2, through: 3 }),
            Condition::ReplicaStalled => state.stalled_replicas.push(stalled_replicas(2)),
            Condition::PartitionsMove => all.statuses.iter_mut().for_each(|status| status.pending_moves = 2),
            Condition::MissingReplicas => state.unplaced_replicas = 1,
            Condition::UnfinishedUpdate => seen.waiting_builds.push(service),
            Condition::UpgradeNotFinalized => {
                for status in &mut all.statuses {
                    status.protocol = 1;
                    status.nodes[0].protocol = 2;
                }
            }
            Condition::ServicePaused => seen.paused_services.push(service),
            Condition::StuckRule => seen.stuck_threads = 1,
            Condition::DeadLetters => seen.backlogs.push(v1::ServiceBacklog { dead_letters: 3, ..backlog }),
            Condition::BlockedInputs => seen.backlogs.push(v1::ServiceBacklog { blocked_inputs: 1, ..backlog }),
            Condition::EffectFails => {
                seen.backlogs.push(v1::ServiceBacklog { failing_effects: vec!["mail".into()], ..backlog });
            }
            Condition::TimersLate => seen.backlogs.push(v1::ServiceBacklog { overdue: HOUR, ..backlog }),
            Condition::LoopFails => state.failed_loops.push("projection totals".into()),
            Condition::RecentErrors => state.recent_errors.push("a request was answered with 500".into()),
            Condition::ViewUnavailable => {
                status.views.push(ViewStatus { state: "failing".into(), ..Default::default() })
            }
            Condition::MissingSource => state.missing_sources.push(v1::MissingSource::default()),
            Condition::ConsumerPaused => state.paused_consumers.push(v1::PausedConsumer::default()),
            Condition::ConsumerFails => state.failing_consumers.push("webhook 7 has failed, and is retried".into()),
            Condition::ConsumerMissedRecords => seen.consumers.push(cursor(Some(0), 4)),
            Condition::ConsumerBehind => seen.consumers.push(cursor(Some(HOUR), 0)),
            Condition::SlowDisk => seen.latencies = vec![stage("sync", 2, 180)],
            Condition::SlowLink => seen.latencies.push(stage("round-trip", 70, 70)),
            Condition::SlowCommits => seen.latencies.push(stage("apply", 1, 2000)),
            Condition::FewInodes => state.inodes = Some(v1::ResourceUsage { used: 2400, limit: 3000 }),
            Condition::LittleDiskSpace => disk.free_bytes = 99,
            Condition::DiskFillsUp => {
                disk.seconds_left = Some(16);
                disk.other_files = Some(v1::OtherFiles { bytes: 800, observed: 75 * SECOND });
            }
            Condition::RepairedDisk => state.repaired_entries = 2,
            Condition::RetentionDelayed => status.partitions[0].retention_delay = "a backup reads them".into(),
            Condition::NearLimit => seen.near_limits.push(v1::NearLimit::default()),
            Condition::LargeAggregate => seen.large_aggregates.push(v1::LargeAggregate::default()),
            Condition::ClientsRefused => state.refusals.push("port 8001 is full of connections".into()),
            Condition::FileLimit => state.open_files = Some(v1::ResourceUsage { used: 820, limit: 1024 }),
            Condition::MemoryLimit => state.memory = Some(v1::ResourceUsage { used: 800, limit: 1000 }),
            Condition::PartitionMismatch => seen.partition_mismatches.push(v1::PartitionMismatch::default()),
            Condition::MissingKafkaPort => state.lacks_kafka_port = true,
            Condition::SettingMismatch => state.setting_mismatches.push("the setting `limits.record` differs".into()),
            Condition::TimingMismatch => {
                state.timing_mismatches.push(v1::TimingMismatch {
                    peer: 2,
                    heartbeat_millis: 1000,
                    election_min_millis: 250,
                });
            }
            Condition::WrongClock => status.clock = Some(ClockStatus { ahead: Some(-2_500_000), wrong: true }),
            Condition::LogTimeAhead => {
                state.time_ahead = Some(v1::TimeAhead { partition: "notes/0".into(), ahead: HOUR })
            }
            Condition::ClusterKey => state.key_problem = Some("the cluster key expires in 3 days".into()),
            Condition::TlsCertificate => state.certificate_problem = Some("tls.certificate has expired".into()),
            Condition::CredentialsExpire => state.expiring_credentials.push("credentials of ada expire".into()),
            Condition::NoRecentBackup => {
                all.diagnostics.iter_mut().for_each(|seen| seen.backups = vec![backup(30, BackupState::Complete)]);
            }
            Condition::BackupFailed => seen.backups.push(backup(0, BackupState::Failed)),
            Condition::LeaderFailed => {
                seen.elections.push(v1::Election { previous: Some(2), reason: "timeout".into(), ..Default::default() });
            }
        }
        Reports(all)
    }

    /// What `status` gets.
    pub(crate) fn of_cluster(&self) -> ClusterReport {
        ClusterReport::new(ClusterStatus::from_answers(&self.0.statuses), self.0.clone(), NOW)
    }

    /// What a scrape of node 1 gets.
    fn of_first_node(&self) -> ClusterReport {
        let diagnostics = self.0.diagnostics.iter().find(|seen| seen.node == 1).cloned();
        ClusterReport::of_node(self.0.statuses[0].clone(), diagnostics, NOW)
    }

    /// Changes the diagnostics of all nodes.
    fn edit(mut self, change: impl FnMut(&mut NodeDiagnostics)) -> Self {
        self.0.diagnostics.iter_mut().for_each(change);
        self
    }

    fn text(&self) -> String {
        self.of_cluster().health().to_string()
    }
}

fn conditions(report: &ClusterReport) -> Vec<Condition> {
    report.health().conditions.iter().map(|finding| finding.condition).collect()
}

#[test]
fn cluster_without_conditions_and_gaps_is_plainly_healthy() {
    let reports = Reports::healthy();
    assert_eq!(reports.text(), "healthy: 3 nodes ready, and every partition has a leader\n");
    assert!(reports.of_cluster().health().passes(true));
    assert_eq!(conditions(&reports.of_first_node()), []);
}

#[test]
fn each_condition_is_in_the_text_the_json_and_the_exit_code() {
    for &condition in Condition::ALL {
        let report = Reports::with(condition).of_cluster();
        let health = report.health();
        assert_eq!(conditions(&report), [condition]);

        let is_problem = condition.severity() == Severity::Problem;
        let [line, verdict] = match is_problem {
            true => ["not healthy: 1 problem", "not-healthy"],
            false => ["needs attention: 1 warning", "needs-attention"],
        };
        assert!(health.to_string().starts_with(&format!("{line}\n- {}\n", health.conditions[0].text)), "{health}");
        assert_eq!([health.passes(false), health.passes(true)], [!is_problem, false], "{health}");

        let json = serde_json::to_value(report.status()).expect("serializable");
        assert_eq!(json["verdict"], verdict);
        assert_eq!(json["conditions"][0]["condition"], condition.id());
        assert_eq!(json["conditions"][0]["severity"], condition.severity().as_str());
    }
}

#[test]
fn each_condition_is_seen_by_a_scrape_and_has_an_alert_rule() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/monitoring/alerts.yaml");
    let file = std::fs::read_to_string(path).expect("the repository has it");
    let rules: Vec<&str> = file.split("- alert: ").skip(1).collect();
    assert_eq!(rules.len(), Condition::ALL.len());

    for (rule, &condition) in rules.into_iter().zip(Condition::ALL) {
        assert_eq!(conditions(&Reports::with(condition).of_first_node()), [condition]);

        let severity = if condition.severity() == Severity::Problem { "critical" } else { "warning" };
        assert_eq!(rule.lines().next(), Some(condition.alert()));
        assert!(rule.contains(&format!(r#"(corduroy_condition{{condition="{}"}}) > 0"#, condition.id())), "{rule}");
        assert!(rule.contains(&format!("severity: {severity} ")), "{rule}");
    }
}

#[test]
fn disk_that_refuses_files_with_free_bytes_names_the_cause() {
    let text = |used, free_bytes| {
        let mut reports = Reports::healthy().edit(|seen| {
            seen.state.get_or_insert_default().inodes = Some(v1::ResourceUsage { used, limit: 3000 });
            seen.disk.get_or_insert_default().free_bytes = free_bytes;
        });
        reports.0.statuses[0].disk = Some(v1::Disk { space: "full".into(), free_bytes, ..Default::default() });
        reports.text()
    };

    assert!(text(2999, 2_000_000_000).contains("its disk has run out of inodes, although 2.0 GB are free"));
    assert!(text(100, 2_000_000_000).contains("check its quotas"));
    assert!(text(2999, 0).contains("enlarge the disk"));
}

#[test]
fn node_without_diagnostics_is_a_gap_on_every_page() {
    let report = Reports::with(Condition::NoDiagnostics).of_cluster();
    for page in Condition::ALL.iter().map(|condition| condition.page()) {
        let text = show_gaps(&report.health().gaps_on(page));
        assert!(text.starts_with("incomplete: the diagnostics of node 1 have failed: not allowed\n"), "{text}");
    }
}

#[test]
fn unknown_lag_and_short_measurements_are_not_plainly_healthy() {
    let reports = Reports::healthy().edit(|seen| {
        seen.consumers = vec![cursor(None, 0)];
        seen.disk = Some(v1::DiskGrowth { observed: 4 * SECOND, ..Default::default() });
        seen.latencies.clear();
    });
    let expected = "healthy, as far as known: 3 nodes ready, and every partition has a leader

incomplete: the lag of cursor \"mailer\" is unknown
incomplete: too little was written in the last minute to judge the disk of nodes 1, 2, 3
incomplete: the growth of the disk is unknown until a minute after the start, on nodes 1, 2, 3
";
    assert_eq!(reports.text(), expected);

    let of_latency = show_gaps(&reports.of_cluster().health().gaps_on(Page::Latency));
    assert!(of_latency.contains("to judge the disk of nodes 1, 2, 3"), "{of_latency}");
}

#[test]
fn idle_disk_alone_qualifies_the_verdict_but_fails_nothing() {
    let report = Reports::healthy().edit(|seen| seen.latencies.clear()).of_cluster();
    let health = report.health();
    assert!(health.summary.starts_with("healthy, as far as known: "), "{health}");
    assert!(health.passes(true) && health.unsettled().is_empty());
}

#[test]
fn detour_right_after_a_start_is_no_warning_but_is_waited_for() {
    let mut reports = Reports::with(Condition::BrokenLink);
    reports.0.diagnostics[1].state = Some(v1::NodeState { uptime: 2 * SECOND, ..Default::default() });
    let report = reports.of_cluster();
    assert_eq!(conditions(&report), []);
    assert_eq!(report.health().unsettled().len(), 1);
}

#[test]
fn reports_of_peers_give_the_same_health_as_the_admin_ports() {
    for &condition in Condition::ALL {
        let reports = Reports::with(condition);
        let report_of = |status: &NodeStatusResponse| NodeReport {
            status: Some(status.clone()),
            diagnostics: reports.0.diagnostics.iter().find(|seen| seen.node == status.node).cloned(),
            ..NodeReport::default()
        };

        let collected = ClusterReport::from_reports(reports.0.statuses.iter().map(report_of).collect(), NOW);
        assert_eq!(conditions(&collected), conditions(&reports.of_cluster()), "{condition:?}");
    }
}

#[test]
fn node_with_a_wrong_clock_measures_ages_by_the_other_clocks() {
    let time = |ahead: i64, wrong: bool| {
        let own = UNIX_EPOCH + Duration::from_micros(NOW);
        unix_micros(cluster_time(own, Some(ClockStatus { ahead: Some(ahead), wrong })))
    };

    assert_eq!(time(48 * HOUR as i64, true), NOW - 48 * HOUR);
    assert_eq!(time(-48 * HOUR as i64, true), NOW + 48 * HOUR);
    assert_eq!(time(1000, false), NOW);
}

#[test]
fn silent_node_with_connections_is_not_called_stopped() {
    assert!(Reports::with(Condition::NodeDown).text().contains("\n  start it; "));

    let text = Reports::with(Condition::NodeDown).edit(|seen| seen.state = None).text();
    assert!(text.contains("but node 1 still has a connection to it") && !text.contains("start it"), "{text}");
}

/// Node 1 leads, and is heard. Its report gets lost on the way to the console of node 2, but not on that to `status`.
#[test]
fn node_whose_report_is_lost_is_not_called_down() {
    let blocked_port = v1::NodeState { disconnected: vec![1], ..Default::default() };
    let small_mtu = v1::NodeState { stalled_replicas: vec![stalled_replicas(1)], ..Default::default() };

    for (fault, cause) in [(blocked_port, Condition::BrokenLink), (small_mtu, Condition::ReplicaStalled)] {
        let mut reports = Reports::healthy();
        reports.0.diagnostics[1].state = Some(v1::NodeState { uptime: HOUR, heard: vec![1, 3], ..fault });
        assert_eq!(conditions(&reports.of_cluster()), [cause]);

        reports.0.statuses.remove(0);
        reports.0.diagnostics.remove(0);
        assert_eq!(conditions(&reports.of_cluster()), [Condition::NoDiagnostics, cause]);

        let scrape = ClusterReport::of_node(reports.0.statuses.remove(0), Some(reports.0.diagnostics.remove(0)), NOW);
        assert_eq!(conditions(&scrape), [cause]);
    }
}

#[test]
fn node_that_is_cut_off_and_refuses_a_token_is_not_called_down() {
    let Reports(answers) = Reports::with(Condition::NodeDown);
    let mut cluster = ClusterStatus::from_answers(&answers.statuses);
    cluster.nodes[2].refusal = Some("this node cannot check credentials now".into());

    let report = ClusterReport::new(cluster, answers, NOW);
    assert_eq!(conditions(&report), [Condition::NoDiagnostics, Condition::BrokenLink, Condition::BrokenLink]);
    assert!(report.health().conditions[0].text.ends_with("cannot check credentials now"));
}

#[test]
fn leader_is_unknown_if_only_a_replica_without_one_accepts_the_token() {
    let Reports(mut answers) = Reports::with(Condition::NoLeader);
    answers.statuses.remove(1);
    answers.diagnostics.remove(1);
    let mut cluster = ClusterStatus::from_answers(&answers.statuses);
    cluster.nodes[1].refusal = Some("this node cannot check credentials now".into());

    let report = ClusterReport::new(cluster, answers, NOW);
    assert_eq!(conditions(&report), [Condition::NoDiagnostics]);
    assert!(report.health().to_string().contains("incomplete: no leader has reported the consumers of notes/0"));
}

#[test]
fn failed_handshake_is_named_whether_or_not_the_node_answers() {
    let refuse = |seen: &mut NodeDiagnostics| {
        for state in seen.state.iter_mut().filter(|_| seen.node != 3) {
            state.disconnected = vec![3];
            state.failed_handshakes = vec![v1::FailedHandshake { peer: 3, error: "another key".into() }];
        }
    };
    for reports in [Reports::with(Condition::NodeDown), Reports::healthy()] {
        let text = reports.edit(refuse).text();
        assert!(text.contains("the handshake of node 1 with node 3 fails: another key\n"), "{text}");
        assert!(!text.contains("start it"), "{text}");
    }
}

#[test]
fn cluster_keys_need_attention_only_if_they_differ() {
    let text = |keys: [&str; 3]| {
        let mut reports = Reports::healthy();
        for (state, key) in reports.0.diagnostics.iter_mut().flat_map(|seen| &mut seen.state).zip(keys) {
            state.key_fingerprint = Some(key.into());
        }
        reports.text()
    };
    assert!(text(["aa", "aa", "aa"]).starts_with("healthy: "));
    assert!(text(["aa", "aa", "bb"]).contains("different cluster keys: aa on node 1, node 2; bb on node 3\n"));
}

#[test]
fn stalled_replica_is_waited_for() {
    let text = "node 2 lacks entries of notes/0 and of 2 other partitions, and has taken none from node 1 for 12 s";
    assert_eq!(Reports::with(Condition::ReplicaStalled).of_cluster().health().unsettled(), [text]);
}

#[test]
fn replicas_of_a_node_that_is_down_are_not_called_stalled() {
    let reports = Reports::with(Condition::NodeDown).edit(|seen| {
        seen.state.iter_mut().for_each(|state| state.stalled_replicas.push(stalled_replicas(3)));
    });
    assert_eq!(conditions(&reports.of_cluster()), [Condition::NodeDown]);
    assert_eq!(conditions(&reports.of_first_node()), [Condition::NodeDown]);
}

#[test]
fn lost_majority_is_the_first_problem() {
    let text = |answering: usize, disconnected: &[u64]| {
        let mut reports = Reports::healthy().edit(|seen| {
            seen.state = Some(v1::NodeState { disconnected: disconnected.to_vec(), ..Default::default() });
        });
        reports.0.statuses.truncate(answering);
        reports.0.diagnostics.truncate(answering);
        reports.0.statuses.iter_mut().flat_map(|status| &mut status.nodes).for_each(|node| node.is_voter = true);
        reports.text()
    };

    let lost = text(1, &[2, 3]);
    assert_eq!(lost.lines().nth(1), Some("- the majority is lost: no answer from 2 of the 3 voting nodes"), "{lost}");
    assert!(!text(2, &[3]).contains("majority is lost"));
    assert!(!text(1, &[3]).contains("majority is lost"), "only the admin port of node 2 is out of reach");
}

#[test]
fn node_with_many_failed_checks_is_one_problem() {
    let mut cluster = ClusterStatus::from_answers(&Reports::healthy().0.statuses);
    cluster.nodes[0].ready = false;
    cluster.nodes[0].waiting_for = ["a", "b", "c", "d", "e"].map(String::from).into();

    let text = ClusterReport::new(cluster, Reports::healthy().0, NOW).health().to_string();
    assert!(text.starts_with("not healthy: 1 problem\n- node 1: a; b; c (5 checks fail in all)\n"), "{text}");
}

#[test]
fn unreachable_client_ports_are_a_gap_that_is_not_waited_for() {
    let mut reports = Reports::healthy();
    for status in &mut reports.0.statuses {
        status.nodes[1].http = "b:8000".into();
        status.nodes[1].kafka = "b:9092".into();
    }
    let mut report = reports.of_cluster();
    let ports = report.client_ports();
    report.set_unreachable_ports(&ports);

    let text = report.health().to_string();
    let gap =
        "incomplete: clients may not reach node 2: this machine cannot connect to HTTP at b:8000, Kafka at b:9092.";
    assert!(text.starts_with("healthy, as far as known: ") && text.contains(gap), "{text}");
    assert!(report.health().passes(true) && report.health().unsettled().is_empty());
}

#[test]
fn disk_that_is_full_soon_after_the_start_has_no_unknown_growth() {
    let reports = Reports::with(Condition::DiskFillsUp);
    let text = reports.edit(|seen| seen.disk.iter_mut().for_each(|disk| disk.observed = 7 * SECOND)).text();
    assert!(text.contains("node 1 will be full in 16 s") && text.ends_with("the start, on nodes 2, 3\n"), "{text}");
}

#[test]
fn leader_that_is_out_of_reach_is_named() {
    let mut reports = Reports::healthy();
    reports.0.statuses.remove(0);
    reports.0.diagnostics.remove(0);
    let text = reports.text();
    assert!(text.contains("- notes/0 has no leader that answers: a replica follows node 1\n"), "{text}");
}

#[test]
fn leader_without_a_majority_is_reported() {
    let mut reports = Reports::healthy();
    reports.0.statuses.remove(1);
    reports.0.diagnostics.remove(1);
    assert!(!reports.text().contains("has no majority"), "node 2 is still connected");

    let reports = reports.edit(|seen| seen.state.iter_mut().for_each(|state| state.disconnected = vec![2]));
    let text = reports.text();
    assert!(text.contains("- notes/0 has no majority: no answer from 1 of its 2 replicas\n"), "{text}");
    assert!(conditions(&reports.of_first_node()).contains(&Condition::NoLeader));
}

#[test]
fn running_nodes_without_any_route_have_a_broken_link() {
    let mut reports = Reports::healthy();
    reports.0.diagnostics[0].state = Some(v1::NodeState { uptime: HOUR, disconnected: vec![3], ..Default::default() });
    assert!(reports.text().contains("between nodes 1 and 3 is broken: they do not reach each other"));
}

#[test]
fn disk_is_slow_by_its_median_or_tail_but_not_by_one_outlier() {
    let is_slow = |sync: v1::StageLatency| {
        conditions(&Reports::healthy().edit(|seen| seen.latencies = vec![sync.clone()]).of_first_node())
            == [Condition::SlowDisk]
    };
    assert!(is_slow(stage("sync", 80, 90)));
    assert!(is_slow(stage("sync", 2, 180)));
    assert!(!is_slow(v1::StageLatency { p99: SECOND, ..stage("sync", 20, 60) }));
}

#[test]
fn backups_need_attention_unless_the_cluster_is_for_development() {
    let found = |is_development, runs: &[v1::BackupRun]| {
        let reports = Reports::healthy().edit(|seen| {
            seen.state = Some(v1::NodeState { is_development, ..Default::default() });
            seen.backups = runs.to_vec();
        });
        conditions(&reports.of_cluster())
    };
    assert_eq!(found(true, &[]), []);
    assert_eq!(found(false, &[]), [Condition::NoRecentBackup]);
    assert_eq!(found(false, &[backup(25, BackupState::Complete), backup(0, BackupState::Unfinished)]), []);
    assert_eq!(found(true, &[backup(1, BackupState::Partial)]), [Condition::NoRecentBackup, Condition::BackupFailed]);
}

#[test]
fn findings_beyond_the_tenth_of_a_condition_are_counted() {
    let text = Reports::healthy().edit(|seen| seen.near_limits = vec![v1::NearLimit::default(); 4]).text();
    assert!(
        text.starts_with("needs attention: 12 warnings\n") && text.contains("- and 2 more of this kind\n"),
        "{text}"
    );
    assert_eq!(text.lines().count(), 1 + 11 + 1, "{text}");
}

#[test]
fn cluster_is_unsettled_while_members_change() {
    let mut reports = Reports::healthy();
    for status in &mut reports.0.statuses {
        status.nodes[1].state = "leaving".into();
        status.nodes[2].replaced_by = Some(5);
        status.moves =
            vec![v1::Move { topic: "notes".into(), waits_for: Some("a disk is full".into()), ..Default::default() }];
    }
    let expected = [
        "node 5 takes the place of node 3",
        "node 2 is being emptied",
        "1 partition moves",
        "notes/0 waits: a disk is full",
    ];
    assert_eq!(reports.of_cluster().health().unsettled(), expected);
}

#[test]
fn services_with_the_same_shortage_share_a_finding() {
    let service = |(name, nodes, has_started): (&str, u64, bool)| ServiceView {
        name: name.into(),
        replication: 3,
        running: (1..=nodes).collect(),
        has_started,
    };
    let services = [("a", 0, true), ("b", 0, false), ("c", 1, false), ("d", 2, true), ("e", 3, true)];
    let cluster = ClusterStatus { services: services.map(service).into(), ..ClusterStatus::default() };
    let expected = [
        "services a, b: no running node",
        "service c: not started, with 1 of 3 nodes: start more, or lower the setting `replication`",
        "service d: only 2 of 3 nodes running",
    ];
    assert_eq!(ClusterReport::new(cluster, Answers::default(), NOW).health().unsettled(), expected);
}

#[test]
fn hold_lists_the_work_of_services_and_retentions() {
    let mut reports = Reports::healthy();
    let work = vec![v1::HeldWork { service: "billing".into(), effects: 1, timers: 3 }];
    let trims = vec![v1::HeldTrim { topic: "clicks".into(), records: 10 }];
    reports.0.diagnostics[0].hold = Some(v1::Hold { since: 0, work, trims });

    let text = reports.text();
    assert!(text.contains("- once it is resumed, service billing executes 1 pending effect, 3 due timers\n"), "{text}");
    assert!(text.contains("- once it is resumed, topic clicks loses 10 expired records\n"), "{text}");
}

#[test]
fn durations_have_two_or_three_digits() {
    let shown = [0.0, 0.00004, 0.0004, 0.3, 1.25, 90.0, 600.0, 9000.0, 300_000.0].map(show_seconds);
    assert_eq!(shown, ["0 s", "0.04 ms", "0.4 ms", "300 ms", "1.2 s", "90 s", "10 min", "2.5 h", "3.5 days"]);
}

#[test]
fn json_has_exactly_the_documented_shape() {
    let cluster = ClusterStatus {
        nodes: vec![NodeView {
            id: 1,
            state: "replaced".into(),
            replaced_by: Some(4),
            partitions: 1,
            peer: "127.0.0.1:7101".into(),
            http: "127.0.0.1:8001".into(),
            grpc: "127.0.0.1:7001".into(),
            disk: Some(DiskView { space: "low".into(), free_bytes: 5, total_bytes: 100, low_bytes: 10 }),
            ..NodeView::default()
        }],
        partitions: vec![PartitionView {
            topic: "_cluster".into(),
            partition: 0,
            leader: Some(2),
            term: 3,
            replicas: vec![1, 2],
            end_offset: 5,
            ..PartitionView::default()
        }],
        topics: Vec::new(),
        services: vec![ServiceView { name: "receipt".into(), replication: 3, running: vec![2], has_started: true }],
        moves: vec![MoveView {
            topic: "order".into(),
            partition: 2,
            from: vec![1, 2],
            to: vec![4, 2],
            copied: 70,
            entries: 100,
            since: Duration::from_millis(1_500),
            waits_for: Some("the disk of node 4 is full".into()),
        }],
        pending_moves: 3,
        protocol: 1,
    };
    let view = ViewStatus {
        name: "topics".into(),
        state: "rebuilding".into(),
        behind: 7,
        rebuilds: 1,
        ..ViewStatus::default()
    };
    let read = corduroy_proto::v1::ConsumerPosition {
        kind: "service".into(),
        name: "receipt".into(),
        partition: Some(1),
        topic: "order".into(),
        source: 2,
        offset: 5,
        lag: Some(2),
        ..Default::default()
    };
    let clock = ClockStatus { ahead: Some(-2_500_000), wrong: true };
    let report = ClusterReport {
        cluster,
        views: [(1, vec![view])].into(),
        clocks: [(1, clock)].into(),
        diagnostics: Diagnostics { consumers: vec![read.into()], ..Diagnostics::default() },
    };
    assert_eq!(
        serde_json::to_string(&report.status()).expect("serializable"),
        concat!(
            r#"{"nodes":[{"id":1,"state":"replaced","replacedBy":4,"partitions":1,"peer":"127.0.0.1:7101","#,
            r#""http":"127.0.0.1:8001","grpc":"127.0.0.1:7001","pid":null,"ready":false,"#,
            r#""disk":{"space":"low","freeBytes":5,"totalBytes":100},"#,
            r#""version":"","zone":"","voter":false,"clock":{"aheadMillis":-2500,"wrong":true},"#,
            r#""views":[{"view":"topics","state":"rebuilding","behind":7,"rebuilds":1}]}],"#,
            r#""partitions":[{"topic":"_cluster","partition":0,"leader":2,"term":3,"replicas":[1,2],"#,
            r#""startOffset":0,"endOffset":5}],"#,
            r#""subscriptions":[{"service":"receipt","partition":1,"topic":"order","source":2,"#,
            r#""offset":5,"lag":2}],"#,
            r#""pendingMoves":3,"moves":[{"topic":"order","partition":2,"from":[1,2],"to":[4,2],"copied":70,"#,
            r#""entries":100,"sinceMillis":1500,"waitsFor":"the disk of node 4 is full"}],"#,
            r#""services":[{"name":"receipt","replication":3,"running":[2],"started":true}],"hold":null,"#,
            r#""brokenLinks":[],"stoppedServices":[],"verdict":"not-healthy","summary":"","conditions":[],"unknown":[]}"#
        )
    );
}
