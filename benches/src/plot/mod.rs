//! The chart of `corduroy-bench partition`: the effect of each fault on throughput and latency.
//!
//! ```text
//!   JSON ─▶ Run ─▶ a panel per scenario: throughput, and below it latency on a logarithmic axis ─▶ SVG
//! ```
//!
//! **Invariant**: values are not smoothed, and values above the range of a panel are clamped and marked.

mod run;

mod axis;
mod theme;

mod panel;
mod sheet;

pub(crate) mod command;

pub use run::Run;
pub use sheet::svg;
pub use theme::{DARK, LIGHT, Theme};

use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Draws a run for light pages (`NAME.svg`) and for dark pages (`NAME-dark.svg`). Returns the paths.
///
/// # Errors
/// As [`svg()`], and if a file cannot be written.
pub fn write(run: &Run, to: &Path, name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for (theme, suffix) in [(LIGHT, ""), (DARK, "-dark")] {
        let path = to.join(format!("{name}{suffix}.svg"));
        fs::write(&path, svg(run, &theme)?).with_context(|| format!("cannot write {}", path.display()))?;
        files.push(path);
    }
    Ok(files)
}
