//! Planted bugs of the simulated disk, which the simulator must notice: the switches in `docs/internals/wal-simulation.md`.
use corduroy_log::testing::PlantedBug;

/// Number, defect and switch of each bug.
pub const SWITCHES: [(&str, &str, PlantedBug); 3] = [
    ("M01", "a vote is answered before its frame is synced", PlantedBug::VOTE_SYNC_LIES),
    ("M02", "a write is acknowledged before it is synced", PlantedBug::SyncDataLies(|_| true)),
    ("M04", "the directory is not synced when a segment is made", PlantedBug::SyncDirLies),
];

/// Returns the switch with this number.
pub fn switch(id: &str) -> Option<PlantedBug> {
    SWITCHES.into_iter().find(|(known, ..)| *known == id).map(|(.., bug)| bug)
}
