use super::*;
use crate::{
    halt::Halt,
    world::{self, Halter, TaskError, Tasks},
};
use openraft_rt::testing::Suite;
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

/// Counts how often it is dropped.
struct DropCounter(Arc<AtomicU32>);

impl Drop for DropCounter {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Ticks every millisecond of virtual time, forever.
async fn tick(ticks: Arc<AtomicU32>) {
    loop {
        world::sleep(ms(1)).await;
        ticks.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn tasks_and_timers_pass_openraft_suite() {
    // The rest of the suite is about channels, which are the same outside of a simulation.
    Sim::seed(0).run(async {
        Suite::<Tasks>::test_spawn_join_handle().await;
        Suite::<Tasks>::test_thread_rng().await;
        Suite::<Tasks>::test_sleep().await;
        Suite::<Tasks>::test_sleep_until().await;
        Suite::<Tasks>::test_timeout().await;
        Suite::<Tasks>::test_timeout_at().await;
        Suite::<Tasks>::test_instant().await;
        Suite::<Tasks>::test_instant_arithmetic().await;
        Suite::<Tasks>::test_instant_checked_arithmetic().await;
        Suite::<Tasks>::test_instant_sub_instant().await;
        Suite::<Tasks>::test_instant_saturating_duration_since().await;
        Suite::<Tasks>::test_instant_ord().await;
    });
}

#[test]
fn kill_drops_only_tasks_of_killed_node() {
    let sim = Sim::seed(1);
    let dropped = Arc::new(AtomicU32::new(0));
    let others = Arc::new(AtomicU32::new(0));
    sim.run(async {
        let first = DropCounter(dropped.clone());
        let second = DropCounter(dropped.clone());
        let killed = sim.spawn_on(1, async move {
            let _first = first;
            // This task inherits the node.
            world::spawn_dedicated("wal", async move {
                let _second = second;
                std::future::pending::<()>().await;
            });
            std::future::pending::<()>().await;
        });
        sim.spawn_on(2, tick(others.clone()));
        sim.sleep(ms(10)).await;
        sim.kill(1);
        assert_eq!(dropped.load(Ordering::Relaxed), 2, "tasks are dropped at once");
        assert_eq!(killed.await, Err(TaskError::Cancelled));
        assert!(!sim.is_alive(1) && sim.is_alive(2));
        let before = others.load(Ordering::Relaxed);
        sim.sleep(ms(10)).await;
        assert!(others.load(Ordering::Relaxed) >= before + 9);
    });
}

#[test]
fn task_spawned_by_dead_node_never_runs() {
    struct SpawnOnDrop(Arc<AtomicU32>);
    impl Drop for SpawnOnDrop {
        fn drop(&mut self) {
            let ran = self.0.clone();
            drop(world::spawn(async move { ran.fetch_add(1, Ordering::Relaxed) }));
        }
    }
    let sim = Sim::seed(1);
    let ran = Arc::new(AtomicU32::new(0));
    sim.run(async {
        let spawns = SpawnOnDrop(ran.clone());
        sim.spawn_on(1, async move {
            let _spawns = spawns;
            std::future::pending::<()>().await;
        });
        sim.sleep(ms(1)).await;
        sim.kill(1);
        sim.sleep(ms(1)).await;
    });
    assert_eq!(ran.load(Ordering::Relaxed), 0);
}

#[test]
fn halted_node_stops_at_its_next_await() {
    let sim = Sim::seed(1);
    let ticks = Arc::new(AtomicU32::new(0));
    sim.run(async {
        sim.spawn_on(1, tick(ticks.clone()));
        let env = sim.env(1);
        let halting = sim.spawn_on(1, async move {
            world::sleep(ms(5)).await;
            Halter::default().halt(Halt::DiskFailed("EIO".to_owned()));
            let refused = env.disk.create_new(Path::new("/late")).map(drop);
            assert!(refused.is_err(), "a dead node writes nothing");
            world::sleep(ms(1)).await;
            unreachable!("the node has halted");
        });
        assert_eq!(halting.await, Err(TaskError::Cancelled));
        assert_eq!(sim.halted(1), Some(Halt::DiskFailed("EIO".to_owned())));
        sim.sleep(ms(10)).await;
        assert!(ticks.load(Ordering::Relaxed) <= 5);
        sim.restart(1);
        assert_eq!(sim.halted(1), None);
        assert!(sim.is_alive(1));
    });
}

#[test]
fn paused_node_is_idle_until_resumed() {
    let sim = Sim::seed(1);
    let ticks = Arc::new(AtomicU32::new(0));
    sim.run(async {
        sim.spawn_on(1, tick(ticks.clone()));
        sim.sleep(ms(10)).await;
        sim.pause(1);
        let before = ticks.load(Ordering::Relaxed);
        sim.sleep(ms(100)).await;
        assert_eq!(ticks.load(Ordering::Relaxed), before);
        sim.resume(1);
        sim.sleep(ms(10)).await;
        assert!(ticks.load(Ordering::Relaxed) > before);
    });
}

#[test]
fn task_panic_fails_run_and_names_seed() {
    let sim = Sim::seed(77);
    let failed = catch_unwind(AssertUnwindSafe(|| {
        sim.run(async {
            sim.spawn_on(3, async { panic!("a broken invariant") });
            sim.sleep(Duration::from_secs(60)).await;
        })
    }));
    let message = *failed.unwrap_err().downcast::<String>().unwrap();
    assert!(
        message.contains("seed 77") && message.contains("node 3") && message.contains("a broken invariant"),
        "{message}"
    );
}

#[test]
fn wall_clock_follows_virtual_time_plus_offset() {
    let sim = Sim::seed(1);
    sim.run(async {
        let env = sim.env(1);
        let start = env.clock.now().0;
        sim.sleep(Duration::from_secs(3600)).await;
        assert_eq!(env.clock.now().0 - start, 3_600_000_000);
        sim.set_clock_offset(1, -5_000_000);
        assert_eq!(env.clock.now().0 - start, 3_595_000_000);
        assert_eq!(sim.env(2).clock.now().0 - start, 3_600_000_000);
    });
}

#[test]
fn randomness_depends_on_seed_node_and_restart() {
    let draws = |seed| {
        let sim = Sim::seed(seed);
        sim.run(async {
            let first = sim.env(1).rng.next_u64();
            let other = sim.env(2).rng.next_u64();
            (first, other, sim.restart(1).rng.next_u64())
        })
    };
    let (first, other, later) = draws(1);
    assert!(first != other && first != later && other != later);
    assert_eq!(draws(1), (first, other, later));
    assert_ne!(draws(2).0, first);
}
