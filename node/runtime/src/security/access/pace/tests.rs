//! Clients of three nodes write to a model of one replicated disk. It syncs all that waits together, in a millisecond and 5 ms for each MiB.
use super::*;

const MIB: usize = 1 << 20;
const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Clone, Copy)]
struct Client {
    bytes: usize,
    /// Writes that it sends at once.
    writes: usize,
    /// Its own pause after their answers.
    interval: Duration,
    /// The time that each write takes besides that for its bytes, as a command does.
    work: Duration,
    name_hash: u64,
    node: usize,
}

const SEQUENTIAL: Client =
    Client { bytes: 100, writes: 1, interval: Duration::ZERO, work: Duration::ZERO, name_hash: 1, node: 0 };
const BULK: Client = Client { bytes: 4 * MIB, name_hash: 2, ..SEQUENTIAL };

/// Each node reports to the others, and takes their answers.
fn exchange_reports(nodes: &mut [Writers; 3], now: Instant) {
    for from in 0..3 {
        let report = nodes[from].report(from as NodeId, now);
        for to in (0..3).filter(|to| *to != from) {
            let pauses = nodes[to].answer(&report, now);
            nodes[from].note_pauses(&pauses, now);
        }
    }
}

/// The writes of each client in ten seconds.
fn run(clients: &[Client]) -> Vec<f64> {
    let began = Instant::now();
    let mut now = began;
    let mut next_report = began + REPORT_INTERVAL;
    let mut nodes: [Writers; 3] = Default::default();
    let mut written = vec![0.0; clients.len()];
    let mut next = vec![now; clients.len()];

    while now < began + Duration::from_secs(10) {
        let is_paused = |client: &Client| !nodes[client.node].pause(client.name_hash, now).is_zero();
        let writing = Vec::from_iter((0..clients.len()).filter(|&i| next[i] <= now && !is_paused(&clients[i])));

        let mut flights = Vec::new();
        let mut total = 0;
        let mut total_work = Duration::ZERO;
        for Client { bytes, writes, work, name_hash, node, .. } in writing.iter().map(|&i| clients[i]) {
            flights.extend((0..writes).map(|_| (node, nodes[node].begin(name_hash, Lane::Append, bytes, now))));
            total += writes * bytes;
            total_work += work * writes as u32;
        }

        now += MILLISECOND + total_work + MILLISECOND.mul_f64(5.0 * total as f64 / MIB as f64);
        while next_report < now {
            exchange_reports(&mut nodes, next_report);
            next_report += REPORT_INTERVAL;
        }

        flights.into_iter().for_each(|(node, flight)| nodes[node].finish(flight, now));
        for i in writing {
            written[i] += clients[i].writes as f64;
            next[i] = now + clients[i].interval;
        }
    }
    written
}

/// What each of two clients keeps of the throughput that it has alone.
fn kept(clients: [Client; 2]) -> [f64; 2] {
    let together = run(&clients);
    [0, 1].map(|i| together[i] / run(&clients[i..=i])[0])
}

#[test]
fn light_writer_keeps_half_and_heavy_one_a_third() {
    let concurrent = Client { writes: 32, ..SEQUENTIAL };
    let many_batches = Client { writes: 8, ..BULK };
    let many_records = Client { bytes: 2000, writes: 2048, ..BULK };

    for light in [SEQUENTIAL, concurrent] {
        for heavy in [BULK, many_batches, many_records] {
            for node in [0, 1] {
                let [of_light, of_heavy] = kept([light, Client { node, ..heavy }]);
                assert!(of_light > 0.5 && of_heavy > 0.33, "{of_light}, {of_heavy} with {} writes", heavy.writes);
            }
        }
    }
}

#[test]
fn name_that_writes_to_all_nodes_pauses_at_all_of_them() {
    let [first, second, third] = [0, 1, 2].map(|node| Client { node, ..BULK });
    let kept = run(&[SEQUENTIAL, first, second, third])[0] / run(&[SEQUENTIAL])[0];
    assert!(kept > 0.5, "{kept}");
}

#[test]
fn small_loads_at_several_nodes_add_up_to_a_backlog() {
    let light = Client { bytes: ROUND_LOAD, ..SEQUENTIAL };
    let spread = [0, 1, 2].map(|node| Client { node, work: MILLISECOND, name_hash: 2, ..light });

    let together = run(&[&[light], &spread[..]].concat());
    let of_light = together[0] / run(&[light])[0];
    let of_spread = together[1] / run(&spread)[0];
    assert!(of_light > 0.5 && of_spread > 0.3, "{of_light}, {of_spread}");
}

#[test]
fn sequential_writers_at_two_nodes_are_a_backlog_despite_their_gaps() {
    let mut now = Instant::now();
    let mut nodes: [Writers; 3] = Default::default();

    let flight = nodes[0].begin(1, Lane::Append, ROUND_LOAD, now);
    nodes[0].finish(flight, now + REPORT_INTERVAL.mul_f64(0.8));
    now += REPORT_INTERVAL;
    exchange_reports(&mut nodes, now);

    nodes[1].begin(1, Lane::Append, ROUND_LOAD, now);
    assert!(nodes[1].backlogs.contains_key(&1));
}

#[test]
fn sequential_writes_to_all_nodes_in_turn_are_no_backlog() {
    let mut now = Instant::now();
    let mut nodes: [Writers; 3] = Default::default();

    for write in 0..1000 {
        let node = &mut nodes[write % 3];
        let flight = node.begin(1, Lane::Append, ROUND_LOAD, now);
        now += MILLISECOND;
        node.finish(flight, now);

        if write % 50 == 49 {
            exchange_reports(&mut nodes, now);
        }
        assert!(nodes.iter().all(|node| node.backlogs.is_empty()));
    }
}

#[test]
fn light_writers_at_several_nodes_share_one_pause() {
    let [first, second] = [1, 2].map(|node| Client { node, ..SEQUENTIAL });
    let kept = run(&[BULK, first, second])[0] / run(&[BULK])[0];
    assert!(kept > 0.33, "{kept}");
}

#[test]
fn backlog_of_a_node_that_falls_silent_is_forgotten() {
    let now = Instant::now();
    let mut nodes: [Writers; 3] = Default::default();
    nodes[0].begin(2, Lane::Append, MIB, now);
    exchange_reports(&mut nodes, now + REPORT_INTERVAL);

    let flight = nodes[1].begin(1, Lane::Append, 100, now + REPORT_INTERVAL);
    let later = now + 3 * MAX_PAUSE;
    nodes[1].finish(flight, later);
    assert!(nodes[1].backlogs.is_empty());
}

#[test]
fn occasional_write_costs_a_heavy_writer_little() {
    let occasional = Client { interval: Duration::from_secs(1), ..SEQUENTIAL };
    let [heavy, _] = kept([BULK, occasional]);
    assert!(heavy > 0.95, "{heavy}");
}

#[test]
fn equal_writers_never_pause() {
    for client in [BULK, Client { bytes: 2000, writes: 2048, ..BULK }] {
        for node in [0, 1] {
            let [one, other] = kept([client, Client { name_hash: 3, node, ..client }]);
            assert!(one > 0.5 && other > 0.5, "{one}, {other}");
        }
    }
}

#[test]
fn write_that_hangs_is_charged_only_for_the_time_of_the_backlog() {
    let began = Instant::now();
    let at = |millis| began + MILLISECOND * millis;
    let mut writers = Writers::default();

    let hanging = Vec::from_iter((0..10).map(|_| writers.begin(1, Lane::Append, 100, at(0))));
    let heavy = writers.begin(2, Lane::Append, MIB, at(280));
    writers.finish(heavy, at(400));
    hanging.into_iter().for_each(|flight| writers.finish(flight, at(400)));

    assert_eq!(writers.pause(2, at(400)), (120 * MILLISECOND).mul_f64(PAUSE_FACTOR));
}

#[test]
fn pause_is_counted_at_the_node_of_the_name() {
    let began = Instant::now();
    let mut nodes: [Writers; 3] = Default::default();
    let heavy = nodes[0].begin(2, Lane::Append, MIB, began);
    let light = nodes[0].begin(1, Lane::Append, 100, began);

    let now = began + 250 * MILLISECOND;
    nodes[0].finish(heavy, now);
    nodes[0].finish(light, now);
    let pause = nodes[0].pause(2, now);
    (0..20).for_each(|report| exchange_reports(&mut nodes, now + REPORT_INTERVAL * report));

    assert!(pause >= MIN_PAUSE && nodes[0].totals().paused.abs_diff(pause) <= REPORT_INTERVAL, "{pause:?}");
    assert_eq!(nodes[1].totals().paused, Duration::ZERO);
}

#[test]
fn name_earns_no_credit_while_it_delays_nobody() {
    let began = Instant::now();
    let at = |millis| began + MILLISECOND * millis;
    let mut writers = Writers::default();
    writers.begin(2, Lane::Append, MIB, at(0));

    for millis in (5000..=5600).step_by(60) {
        let light = writers.begin(1, Lane::Append, 100, at(millis));
        writers.finish(light, at(millis + 10));
    }
    assert!(!writers.pause(2, at(5610)).is_zero());
}

#[test]
fn name_that_computes_at_another_node_pauses_if_a_write_is_late() {
    for is_late in [true, false] {
        let mut now = Instant::now();
        let mut nodes: [Writers; 3] = Default::default();

        for write in 0..400 {
            let flight = nodes[0].begin(1, Lane::Read, 0, now);
            now += if is_late && write >= 200 { MILLISECOND * 5 } else { MILLISECOND };
            nodes[0].finish(flight, now);

            if write >= 200 && write % 10 == 0 {
                nodes[1].note_busy(2, Busy { lasted: REPORT_INTERVAL, spent: REPORT_INTERVAL }, now);
                exchange_reports(&mut nodes, now);
            }
        }
        assert_eq!(!nodes[1].pause(2, now).is_zero(), is_late);
    }
}

#[test]
fn cheap_reads_are_a_backlog_only_on_several_threads_or_nodes() {
    let half = REPORT_INTERVAL / 2;
    let cases = [
        // Nodes, pages and processor time of each interval.
        (1, 100, half, false),
        (1, 10, half, true),
        (1, 400, 3 * half, true),
        (3, 100, half, true),
    ];

    for (readers, pages, spent, is_backlog) in cases {
        let mut now = Instant::now();
        let mut nodes: [Writers; 3] = Default::default();
        for _ in 0..3 {
            now += REPORT_INTERVAL;
            for node in &mut nodes[..readers] {
                for _ in 0..pages {
                    let flight = node.begin(2, Lane::Page, ROUND_LOAD, now);
                    node.finish(flight, now);
                }
                node.note_busy(2, Busy { lasted: REPORT_INTERVAL, spent }, now);
            }
            exchange_reports(&mut nodes, now);
        }
        assert_eq!(nodes[0].backlogs.contains_key(&2), is_backlog, "{readers} nodes, {pages} pages, {spent:?}");
    }
}

#[test]
fn cancelled_write_is_never_late() {
    for is_cancelled in [true, false] {
        let began = Instant::now();
        let mut writers = Writers::default();
        writers.begin(2, Lane::Append, MIB, began);
        let light = writers.begin(1, Lane::Append, 100, began);

        let now = began + Duration::from_secs(1);
        writers.finish(Flight { is_cancelled, ..light }, now);
        assert_eq!(writers.pause(2, now).is_zero(), is_cancelled);
    }
}
