//! Draws a plan from a seed by swarm testing: each seed leaves out a random part of the kinds of calls and faults.
use super::{
    copies::{CopyDamageKind, MetadataFile},
    fault::{Crash, DamageKind, DamageLocation},
    plan::{Config, Plan, Step},
};
use crate::driver::SeededRng;
use corduroy_log::testing::{DiskCall, DiskError};

/// Maximum number of steps of a plan.
const MAX_STEPS: u64 = 80;

/// The kinds of steps. A seed may leave out any of them but `Append`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Append,
    LargeAppend,
    /// Commits all logs, and makes garbage of some segments, so that entries are relocated.
    Garbage,
    Truncate,
    Purge,
    Install,
    Reset,
    Vote,
    Committed,
    Peer,
    Read,
    Wait,
    Pause,
    Reopen,
    ReadStale,
    ReadFailing,
    Crash,
    CrashAt,
    Fail,
    Full,
    ReadOnly,
    Damage,
    DamageCopies,
    Fork,
}

/// Each kind with its weight, and whether it is a fault.
const KINDS: [(Kind, u64, bool); 24] = [
    (Kind::Append, 60, false),
    (Kind::LargeAppend, 3, false),
    (Kind::Garbage, 4, false),
    (Kind::Truncate, 12, false),
    (Kind::Purge, 6, false),
    (Kind::Install, 2, false),
    (Kind::Reset, 2, false),
    (Kind::Vote, 12, false),
    (Kind::Committed, 10, false),
    (Kind::Peer, 4, false),
    (Kind::Read, 12, false),
    (Kind::Wait, 20, false),
    (Kind::Pause, 15, false),
    (Kind::Reopen, 5, false),
    (Kind::ReadStale, 2, true),
    (Kind::ReadFailing, 2, true),
    (Kind::Crash, 6, true),
    (Kind::CrashAt, 8, true),
    (Kind::Fail, 5, true),
    (Kind::Full, 3, true),
    (Kind::ReadOnly, 1, true),
    (Kind::Damage, 4, true),
    (Kind::DamageCopies, 3, true),
    (Kind::Fork, 2, true),
];

impl Config {
    fn draw(draw: &mut SeededRng) -> Self {
        let segment_bytes = 4096 << draw.below(9);
        Config {
            segment_bytes,
            commit_bytes: 512 << draw.below(10),
            hot_tail_bytes: draw.pick(&[0, 0, 1 << 10, 8 << 10, 1 << 20]),
            partitions: 1 + draw.small(16) as u8,
            sector: draw.pick(&[512, 512, 4096]),
            sync_micros: draw.pick(&[50, 500, 20_000]),
            supply: draw.one_in(2).then(|| draw.below(5)),
            spread: draw.one_in(2),
        }
    }
}

impl Plan {
    /// Draws the plan of a seed.
    pub fn draw(seed: u64) -> Self {
        let mut draw = SeededRng::named(seed, "plan");
        let config = Config::draw(&mut draw);
        let on: Vec<(Kind, u64)> = KINDS
            .into_iter()
            .filter(|&(kind, _, fault)| kind == Kind::Append || !draw.one_in(if fault { 2 } else { 4 }))
            .map(|(kind, weight, _)| (kind, weight))
            .collect();
        let total: u64 = on.iter().map(|(_, weight)| weight).sum();
        let mut steps = Vec::new();
        for _ in 0..8 + draw.below(MAX_STEPS - 8) {
            let mut at = draw.below(total);
            let kind = on.iter().find(|(_, weight)| at.checked_sub(*weight).map(|rest| at = rest).is_none());
            let &(kind, _) = kind.expect("the weights add up to their sum");
            draw_step(kind, &config, &mut draw, &mut steps);
        }
        Plan { seed, config, steps }
    }
}

fn draw_step(kind: Kind, config: &Config, draw: &mut SeededRng, steps: &mut Vec<Step>) {
    let partition = draw.below(config.partitions.into()) as u8;
    let step = match kind {
        Kind::Append => {
            let count = draw.small(9);
            Step::Append { partition, sizes: (0..count).map(|_| draw.small(3000) as u32).collect() }
        }
        Kind::LargeAppend => {
            let sizes = vec![(config.segment_bytes / 2 + draw.below(config.segment_bytes)).min(300 << 10) as u32];
            Step::Append { partition, sizes }
        }
        Kind::Garbage => {
            steps.extend((0..config.partitions).map(|partition| Step::Committed { partition }));
            steps.push(Step::Append { partition, sizes: vec![(config.segment_bytes / 2).min(16 << 10) as u32; 2] });
            Step::Install { partition, ahead: 0 }
        }
        Kind::Truncate => Step::Truncate { partition, remove: draw.small(12) as u8 },
        Kind::Purge => Step::Purge { partition, forget: draw.small(12) as u8 },
        Kind::Install => Step::Install { partition, ahead: draw.small(20) as u8 },
        Kind::Reset => Step::Reset { partition },
        Kind::Vote => Step::Vote { partition },
        Kind::Committed => Step::Committed { partition },
        Kind::Peer => Step::Peer { node: 2 + draw.below(4) as u8 },
        Kind::Read => Step::Read { partition, back: draw.small(64) as u8, count: draw.small(64) as u8 },
        Kind::ReadStale => Step::ReadStale { partition },
        Kind::ReadFailing => Step::ReadFailing { partition },
        Kind::Wait => Step::Wait,
        Kind::Pause => Step::Pause { micros: draw.below(2 * config.sync_micros) },
        Kind::Reopen => Step::Reopen,
        Kind::Crash => Step::Crash(draw_crash(draw)),
        Kind::CrashAt => Step::CrashAt { operations: 1 + draw.small(60), crash: draw_crash(draw) },
        Kind::Fail => Step::Fail {
            call: draw.pick(&[
                DiskCall::SyncData,
                DiskCall::SyncData,
                DiskCall::Write,
                DiskCall::Write,
                DiskCall::Create,
                DiskCall::Allocate,
                DiskCall::Rename,
                DiskCall::SyncAll,
                DiskCall::SyncDir,
            ]),
            nth: 1 + draw.small(4),
            error: draw_error(draw),
            then: draw_crash(draw),
        },
        Kind::Full => {
            steps.push(Step::Full { blocks: draw.small(8) });
            for _ in 0..draw.below(4) {
                draw_step(Kind::Append, config, draw, steps);
            }
            Step::Space
        }
        Kind::ReadOnly => Step::ReadOnly,
        Kind::Fork => Step::Fork { votes: 10 + draw.below(50) as u8, place: draw_place(draw) },
        Kind::Damage => {
            let place = draw_place(draw);
            let down = (!draw.one_in(4)).then(|| draw_crash(draw));
            // `Flip` is twice as likely as any other kind.
            let nth = draw.below(1 + DamageKind::ALL.len() as u64).saturating_sub(1);
            Step::Damage { kind: DamageKind::ALL[nth as usize], place, down }
        }
        Kind::DamageCopies => Step::DamageCopies {
            file: draw.pick(&MetadataFile::ALL),
            kind: draw.pick(&CopyDamageKind::ALL),
            // One copy is as likely as several.
            which: if draw.one_in(2) { 1 << draw.below(3) } else { 1 + draw.below(7) as u8 },
            noise: draw.next_u64(),
            down: draw_crash(draw),
        },
    };
    steps.push(step);
}

fn draw_place(draw: &mut SeededRng) -> DamageLocation {
    DamageLocation { back: draw.small(8), thousandth: draw.below(1000), noise: draw.next_u64() }
}

fn draw_crash(draw: &mut SeededRng) -> Crash {
    let nested = (0..draw.small(4)).map(|_| (1 + draw.small(60), draw.one_in(2))).collect();
    let calls = [
        DiskCall::SyncAll,
        DiskCall::SyncDir,
        DiskCall::Write,
        DiskCall::Truncate,
        DiskCall::Create,
        DiskCall::Rename,
        DiskCall::Open,
        DiskCall::Read,
        DiskCall::List,
    ];
    let failing = draw.one_in(6).then(|| (draw.pick(&calls), 1 + draw.small(16), draw_error(draw)));
    Crash { power: draw.one_in(2), nested, failing }
}

fn draw_error(draw: &mut SeededRng) -> DiskError {
    draw.pick(&[DiskError::Io, DiskError::Io, DiskError::Full, DiskError::TooManyFiles])
}
