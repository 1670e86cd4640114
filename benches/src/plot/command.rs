//! `corduroy-bench plot`: draws charts of `corduroy-bench partition` and `scale`.
use crate::plot;
use anyhow::Context as _;
use serde_json::Value;
use std::{fs, path::PathBuf};

/// Draw charts from the output of `corduroy-bench partition` or `scale`, with `--format json`.
///
/// Writes two SVG files for each FILE.json: FILE.svg for light pages, and FILE-dark.svg for dark pages.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output files of the benchmark.
    #[arg(value_name = "FILE.json", required = true)]
    files: Vec<PathBuf>,
    /// Output directory. Default: the directory of each file.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    for file in &args.files {
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut value: Value =
            serde_json::from_str(&text).with_context(|| format!("{} is not valid JSON", file.display()))?;
        // The command `figures` wraps the output in `result`.
        let run = value.get_mut("result").map(Value::take).unwrap_or(value);
        let chart: plot::Chart = serde_json::from_value(run)
            .with_context(|| format!("{} is not output of `corduroy-bench partition` or `scale`", file.display()))?;
        let beside = args.to.clone().unwrap_or_else(|| file.parent().map(PathBuf::from).unwrap_or_default());
        let name = file.file_stem().context("the file has no name")?.to_string_lossy().into_owned();
        for path in plot::write(&chart, &beside, &name)? {
            println!("{}", path.display());
        }
    }
    Ok(())
}
