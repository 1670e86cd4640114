//! `corduroy-bench figures`: measures all benchmarks of the documentation, and updates its tables and charts.
use crate::{figures, plot};
use anyhow::{Context as _, ensure};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Update the benchmark results in README.md and benches/README.md.
///
/// Runs the benchmarks with this build, which should have the profile `dist`, and writes charts and tables. Takes about half an hour and 12 GB of disk. The machine
/// should be otherwise idle, and `scale` needs root for its cap. Results are saved in benches/results.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run only these benchmarks, named like the files in benches/results. The others keep their saved results.
    names: Vec<String>,
    /// Run no benchmarks; only write charts and tables from saved results.
    #[arg(long)]
    only_write: bool,
    /// Directory for the data of the nodes. It must be on a disk, not on a tmpfs.
    #[arg(long, value_name = "DIR", default_value = ".")]
    data: PathBuf,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("the package is in the repository")?;
    let results = repository.join("benches/results");
    fs::create_dir_all(&results)?;
    let unknown = args.names.iter().find(|name| !figures::FIGURES.iter().any(|figure| figure.name == **name));
    ensure!(unknown.is_none(), "unknown benchmark {unknown:?}: see the file names in benches/results");
    let mut failed = Vec::new();
    if !args.only_write {
        let program = env::current_exe()?;
        let is_dist = program.parent().is_some_and(|dir| dir.ends_with("dist"));
        ensure!(is_dist, "published figures need the profile `dist`: cargo run --profile dist -p benches -- figures");
        let commit = describe_commit(repository).unwrap_or_else(|| "unknown".to_owned());
        let wanted = |name: &str| args.names.is_empty() || args.names.iter().any(|wanted| wanted == name);
        for figure in figures::FIGURES.iter().filter(|figure| wanted(figure.name)) {
            eprintln!("== {}: corduroy-bench {}", figure.name, figure.arguments);
            if let Err(error) = figure.measure(&program, &commit, &args.data, &results) {
                eprintln!("{error:#}");
                failed.push(figure.name);
            }
        }
    }
    let mut saved = Vec::new();
    for figure in figures::FIGURES {
        saved.extend(figure.load(&results)?);
    }
    for result in saved.iter().filter(|result| plot::Chart::NAMES.contains(&result.figure.name)) {
        let chart: plot::Chart = serde_json::from_value(result.saved["result"].clone())?;
        plot::write(&chart, &results, result.figure.name)?;
    }
    figures::write_tables(repository, &saved)?;
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// The id of the checked-out commit, with `-dirty` if the code differs from it.
fn describe_commit(repository: &Path) -> Option<String> {
    let git = |arguments: &[&str]| Command::new("git").args(arguments).current_dir(repository).output().ok();
    let id = git(&["rev-parse", "--short", "HEAD"]).filter(|output| output.status.success())?.stdout;
    let is_clean = git(&["diff", "--quiet", "HEAD", "--", ":!*.md", ":!benches/results"])?.status.success();
    Some(format!("{}{}", String::from_utf8_lossy(&id).trim(), if is_clean { "" } else { "-dirty" }))
}
