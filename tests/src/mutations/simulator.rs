//! The simulator that must notice a planted bug, and its result.
use std::fmt;

/// The simulators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Simulator {
    /// Storage and recovery of one node: `sim wal`.
    Wal,
    /// The log of a whole cluster: `sim log`.
    Cluster,
    /// A cluster with services: `sim shop`.
    Shop,
    /// `sim shop` with tills only. A seed takes a seventh of the time.
    Tills,
    /// What works while links are broken: `sim links`.
    Links,
    /// The disk space of a cluster: `sim space`.
    Space,
    /// The promises of a cluster over weeks: `sim weeks`.
    Weeks,
}

impl Simulator {
    /// All simulators.
    pub const ALL: [Simulator; 7] = [
        Simulator::Wal,
        Simulator::Cluster,
        Simulator::Shop,
        Simulator::Tills,
        Simulator::Links,
        Simulator::Space,
        Simulator::Weeks,
    ];

    /// The simulator with this [name](Simulator::name).
    pub(super) fn named(name: &str) -> Option<Simulator> {
        Simulator::ALL.into_iter().find(|simulator| simulator.name() == name)
    }

    /// Program and its arguments besides the seeds.
    pub fn name(self) -> &'static str {
        match self {
            Simulator::Wal => "sim wal",
            Simulator::Cluster => "sim log",
            Simulator::Shop => "sim shop",
            Simulator::Tills => "sim shop --only tills",
            Simulator::Links => "sim links",
            Simulator::Space => "sim space",
            Simulator::Weeks => "sim weeks",
        }
    }

    /// Arguments besides the seeds.
    pub fn arguments(self) -> impl Iterator<Item = &'static str> {
        self.name().split(' ').skip(1)
    }
}

impl fmt::Display for Simulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How a planted bug was noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catch {
    /// The seed that failed.
    pub seed: u64,
    /// Number of seeds run, including the failed one.
    pub seeds: u64,
    /// The violation.
    pub violation: String,
}

impl Catch {
    /// Parses the last line of a simulator. `caught: seed 17 after 4 seeds: an acknowledged entry is gone` is a catch;
    /// `clean: 1000 seeds, ...` is none.
    ///
    /// # Errors
    /// If it is neither. Then the simulator did not run to its end, and the output proves nothing.
    pub fn parse(output: &str) -> Result<Option<Catch>, String> {
        let last = output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
        if last.starts_with("clean: ") {
            return Ok(None);
        }
        let parse = || {
            let rest = last.strip_prefix("caught: seed ")?;
            let (seed, rest) = rest.split_once(" after ")?;
            let (seeds, violation) = rest.split_once(" seeds: ")?;
            Some(Catch { seed: seed.parse().ok()?, seeds: seeds.parse().ok()?, violation: violation.into() })
        };
        parse()
            .map(Some)
            .ok_or_else(|| format!("the simulator did not end with `caught: ` or `clean: `, but with {last:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_of_a_simulator_is_parsed() {
        let caught = Catch::parse("seed 16: fine\ncaught: seed 17 after 4 seeds: entry 3: gone\n\n").expect("a catch");
        assert_eq!(caught, Some(Catch { seed: 17, seeds: 4, violation: "entry 3: gone".into() }));
        assert_eq!(Catch::parse("clean: 1000 seeds, 900 per minute\n").expect("clean"), None);
        assert!(Catch::parse("").is_err(), "silence is not success");
        assert!(Catch::parse("error: unexpected argument\n").is_err());
    }
}
