//! Clients write to a model of a disk. It syncs all that waits together, in a millisecond and 5 ms for each MiB.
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
}

const SEQUENTIAL: Client = Client { bytes: 100, writes: 1, interval: Duration::ZERO };
const BULK: Client = Client { bytes: 4 * MIB, writes: 1, interval: Duration::ZERO };

/// The writes of each client in ten seconds.
fn run(clients: &[Client]) -> Vec<f64> {
    let began = Instant::now();
    let mut now = began;
    let mut writers = Writers::default();
    let mut written = vec![0.0; clients.len()];
    let mut next = vec![now; clients.len()];

    while now < began + Duration::from_secs(10) {
        let mut flights = Vec::new();
        let mut bytes = 0;
        let may_write = |name: &usize| next[*name] <= now && writers.pause(*name as u64, now).is_zero();
        let writing = Vec::from_iter((0..clients.len()).filter(may_write));
        for &name in &writing {
            flights.extend((0..clients[name].writes).map(|_| writers.begin(name as u64, 0, clients[name].bytes, now)));
            bytes += clients[name].writes * clients[name].bytes;
        }

        now += MILLISECOND + MILLISECOND.mul_f64(5.0 * bytes as f64 / MIB as f64);
        flights.into_iter().for_each(|flight| writers.finish(flight, now));
        for name in writing {
            written[name] += clients[name].writes as f64;
            next[name] = now + clients[name].interval;
        }
    }
    written
}

/// What each of two clients keeps of the throughput that it has alone.
fn kept(clients: [Client; 2]) -> [f64; 2] {
    let together = run(&clients);
    [0, 1].map(|name| together[name] / run(&clients[name..=name])[0])
}

#[test]
fn light_and_heavy_writer_both_keep_about_half() {
    let concurrent = Client { writes: 32, ..SEQUENTIAL };
    let many_batches = Client { writes: 8, ..BULK };
    let many_records = Client { bytes: 2000, writes: 2048, ..BULK };

    for light in [SEQUENTIAL, concurrent] {
        for heavy in [BULK, many_batches, many_records] {
            for kept in [kept([light, heavy]), kept([heavy, light])] {
                assert!(kept.iter().all(|share| *share > 0.46), "{kept:?} beside {} writes", heavy.writes);
            }
        }
    }
}

#[test]
fn occasional_write_costs_a_heavy_writer_little() {
    let occasional = Client { interval: Duration::from_secs(1), ..SEQUENTIAL };
    let [heavy, _] = kept([BULK, occasional]);
    assert!(heavy > 0.95, "{heavy}");
}

#[test]
fn equal_writers_never_pause() {
    let [one, other] = kept([BULK, BULK]);
    assert!(one > 0.5 && other > 0.5, "{one}, {other}");
}

#[test]
fn write_that_hangs_is_charged_only_for_the_time_of_the_backlog() {
    let began = Instant::now();
    let at = |millis| began + MILLISECOND * millis;
    let mut writers = Writers::default();

    let hanging = Vec::from_iter((0..10).map(|_| writers.begin(1, 0, 100, at(0))));
    let heavy = writers.begin(2, 0, MIB, at(0));
    writers.finish(heavy, at(50));
    hanging.into_iter().for_each(|flight| writers.finish(flight, at(400)));

    assert_eq!(writers.pause(2, at(400)), 50 * MILLISECOND - SLACK);
}
