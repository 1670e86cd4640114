//! Planted bugs of the simulated disk, which the simulators must notice.
use clap::ValueEnum;
use corduroy_log::testing::PlantedBug;

/// A bug in the disk of every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Bug {
    /// vote reply before the vote frame is synced
    M01,
    /// acknowledgement after the write, before the sync
    M02,
    /// no directory sync at rotation
    M04,
}

impl Bug {
    /// All bugs.
    pub const ALL: [Bug; 3] = [Bug::M01, Bug::M02, Bug::M04];

    /// The defect, as `--help` shows it.
    pub fn title(self) -> String {
        self.to_possible_value().and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
    }

    /// The switch of the simulated disk.
    pub(crate) fn planted(self) -> PlantedBug {
        match self {
            Bug::M01 => PlantedBug::VOTE_SYNC_LIES,
            Bug::M02 => PlantedBug::SyncDataLies(|_| true),
            Bug::M04 => PlantedBug::SyncDirLies,
        }
    }
}
