//! The benchmark results in the documentation: runs the commands, saves their JSON, and writes the tables.
//!
//! ```text
//!   FIGURES ─▶ corduroy-bench ... --format json ─▶ benches/results/NAME.json ─▶ tables in README.md and benches/README.md
//!                                                         └── partition.json, scale.json ─▶ charts
//! ```
//!
//! **Invariant**: tables contain only values from saved results, and each row names its command.

mod list;

mod pages;

pub(crate) mod command;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub use list::FIGURES;
pub use pages::write_tables;

/// A benchmark whose result is in the documentation.
pub struct Figure {
    /// Name of the result file, without `.json`.
    pub name: &'static str,
    /// Text for the table.
    pub description: &'static str,
    /// Arguments of `corduroy-bench`, separated by spaces.
    pub arguments: &'static str,
    /// Whether the main README includes it.
    pub on_front_page: bool,
    /// Formats the result from the JSON output of the command. `None` if a value is missing.
    pub summarize: fn(&Value) -> Option<String>,
}

/// A figure with its saved result.
pub struct SavedResult<'a> {
    /// The benchmark.
    pub figure: &'a Figure,
    /// Date, commit, command, whether it failed, and its JSON output.
    pub saved: Value,
}

impl Figure {
    /// Returns the path of the result file.
    pub fn file(&self, results: &Path) -> PathBuf {
        results.join(format!("{}.json", self.name))
    }

    /// Runs the benchmark and saves the result. A failed benchmark is saved too, and marked as failed.
    ///
    /// # Errors
    /// If the benchmark fails. It prints the reason on standard error.
    pub fn measure(&self, program: &Path, commit: &str, data: &Path, results: &Path) -> anyhow::Result<()> {
        let mut command = Command::new(program);
        command.args(self.arguments.split(' ')).args(["--format", "json", "--data"]).arg(data);
        let output = command.stderr(Stdio::inherit()).output().context("corduroy-bench cannot be started")?;
        let result: Value = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("corduroy-bench {} measured nothing ({})", self.arguments, output.status))?;
        let day = jiff::Timestamp::now().strftime("%Y-%m-%d").to_string();
        let command = format!("corduroy-bench {}", self.arguments);
        let failed = !output.status.success();
        let saved =
            serde_json::json!({ "command": command, "day": day, "commit": commit, "failed": failed, "result": result });
        let file = self.file(results);
        fs::write(&file, format!("{saved}\n")).with_context(|| format!("cannot write {}", file.display()))?;
        ensure!(!failed, "corduroy-bench {}: {}", self.arguments, output.status);
        ensure!(
            (self.summarize)(&result).is_some(),
            "corduroy-bench {}: what the table shows is not in it",
            self.arguments
        );
        Ok(())
    }

    /// Loads the saved result. Returns `None` if there is none.
    ///
    /// # Errors
    /// If the file cannot be read or is not valid JSON.
    pub fn load(&self, results: &Path) -> anyhow::Result<Option<SavedResult<'_>>> {
        let file = self.file(results);
        if !file.exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let saved = serde_json::from_str(&text).with_context(|| format!("{} is not valid JSON", file.display()))?;
        Ok(Some(SavedResult { figure: self, saved }))
    }
}
