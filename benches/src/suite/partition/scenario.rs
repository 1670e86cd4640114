//! The scenarios: which fault happens to which node.
use std::fmt;

/// A fault and the node that it affects, the victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Scenario {
    /// No fault. Shows the variation of the machine.
    None,
    /// The link between two leaders is cut. Both still reach the third node.
    LinkCut,
    /// A round trip on the link between two leaders takes 250 ms.
    LinkSlow,
    /// A round trip on every link takes 250 ms.
    AllSlow,
    /// A node that leads no partition is cut off from the other nodes.
    Follower,
    /// The node with the most leaders is cut off from the other nodes. Clients still reach it.
    Leader,
    /// The node with the most leaders is cut off from the other nodes and from clients, as with a pulled cable.
    LeaderDark,
    /// The node with the most leaders receives nothing from the other nodes, but can send to them.
    LeaderDeaf,
    /// The node with the most leaders cannot send to the other nodes, but receives from them.
    LeaderMute,
    /// The connections between the node with the most leaders and the other nodes are reset every 200 ms.
    LeaderReset,
    /// The node with the most leaders is killed (kill -9), and restarted at the end of the fault.
    LeaderKilled,
    /// The nodes are shut down (SIGTERM) and restarted, one after the other.
    Rolling,
}

impl Scenario {
    pub(super) const ALL: [Scenario; 12] = [
        Scenario::None,
        Scenario::LinkCut,
        Scenario::LinkSlow,
        Scenario::AllSlow,
        Scenario::Follower,
        Scenario::Leader,
        Scenario::LeaderDark,
        Scenario::LeaderDeaf,
        Scenario::LeaderMute,
        Scenario::LeaderReset,
        Scenario::LeaderKilled,
        Scenario::Rolling,
    ];
    /// Those that also run with checkouts, by default.
    pub(super) const WITH_CHECKOUTS: [Scenario; 6] = [
        Scenario::LinkCut,
        Scenario::LinkSlow,
        Scenario::AllSlow,
        Scenario::Leader,
        Scenario::LeaderKilled,
        Scenario::Rolling,
    ];

    /// Returns a short description, for headings.
    pub(super) fn title(self) -> &'static str {
        match self {
            Scenario::None => "no fault",
            Scenario::LinkCut => "one link cut",
            Scenario::LinkSlow => "one link at 250 ms",
            Scenario::AllSlow => "all links at 250 ms",
            Scenario::Follower => "a follower cut off",
            Scenario::Leader => "a leader cut off from the others",
            Scenario::LeaderDark => "a leader cut off from everybody",
            Scenario::LeaderDeaf => "a leader that hears nothing",
            Scenario::LeaderMute => "a leader that is not heard",
            Scenario::LeaderReset => "a leader's connections reset",
            Scenario::LeaderKilled => "a leader killed",
            Scenario::Rolling => "a rolling restart",
        }
    }

    /// Whether clients are cut off too. Then they must also connect through proxies.
    pub(super) fn cuts_clients(self) -> bool {
        self == Scenario::LeaderDark
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = clap::ValueEnum::to_possible_value(self).expect("no scenario is hidden");
        f.write_str(value.get_name())
    }
}
