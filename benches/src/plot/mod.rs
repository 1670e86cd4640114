//! The charts of `corduroy-bench partition` and `scale`: the effect of each fault, and that of more nodes.
//!
//! ```text
//!   JSON ─▶ Run ─▶ a panel per scenario: throughput, and below it latency on a logarithmic axis ─▶ SVG
//!   JSON ─▶ ScaleRun ─▶ a plot per workload, with a bar per cluster ─▶ SVG
//! ```
//!
//! **Invariant**: values are not smoothed, and values above the range of a panel are clamped and marked.

mod run;

mod axis;
mod theme;

mod panel;
mod sheet;

mod scale;

pub(crate) mod command;

pub use run::Run;
pub use scale::ScaleRun;
pub use sheet::svg;
pub use theme::{DARK, LIGHT, Theme};

use anyhow::Context as _;
use serde::Deserialize;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The JSON output of a benchmark that has a chart.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "bench", rename_all = "lowercase")]
pub enum Chart {
    /// Of `corduroy-bench partition`.
    Partition(Run),
    /// Of `corduroy-bench scale`.
    Scale(ScaleRun),
}

impl Chart {
    /// The benchmarks that have a chart.
    pub(crate) const NAMES: [&'static str; 2] = ["partition", "scale"];

    fn svg(&self, theme: &Theme) -> anyhow::Result<String> {
        match self {
            Chart::Partition(run) => svg(run, theme),
            Chart::Scale(run) => scale::svg(run, theme),
        }
    }
}

/// Draws a chart for light pages (`NAME.svg`) and for dark pages (`NAME-dark.svg`). Returns the paths.
///
/// # Errors
/// If the run has no results, or if a file cannot be written.
pub fn write(chart: &Chart, to: &Path, name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for (theme, suffix) in [(LIGHT, ""), (DARK, "-dark")] {
        let path = to.join(format!("{name}{suffix}.svg"));
        fs::write(&path, chart.svg(&theme)?).with_context(|| format!("cannot write {}", path.display()))?;
        files.push(path);
    }
    Ok(files)
}
