//! Plants known bugs, and checks that each is caught.
use clap::Parser;
use corduroy_tests::{
    driver::Bug,
    mutations::{Catch, Catcher, Patch, Row, Simulator, Tree, table, write_between_markers},
};
use std::{
    fs, io,
    path::PathBuf,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// Seeds that each simulator must pass while no bug is on.
const CLEAN_SEEDS: u64 = 5;

/// Plant known bugs, and check that each is caught
///
/// Applies all patches of tests/mutations to a scratch copy under target/mutations, and builds it once. Then runs the
/// simulator or the test that must notice a bug, with only that bug turned on. Bugs of the simulated disks are switches
/// and need no patch. Prints a Markdown table. Fails if a bug is not caught from every start, or if a patch no longer
/// applies.
#[derive(Parser)]
struct Options {
    /// Bugs to turn on (M06 M11 ...); default: all
    bugs: Vec<String>,
    /// Only check that all patches apply; build and run nothing
    #[arg(long)]
    check: bool,
    /// Searches for each bug, each from another first seed. The table shows the median
    #[arg(long, default_value_t = 5)]
    starts: u64,
    /// Seeds to run from each start before a bug counts as not caught; `sim wal` runs a hundred times as many
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Page whose table of planted bugs is updated
    #[arg(long, value_name = "PAGE")]
    write: Option<PathBuf>,
    /// Root of the repository
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/.."))]
    root: PathBuf,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether every bug was caught.
fn run(options: &Options) -> io::Result<bool> {
    let root = fs::canonicalize(&options.root)?;
    let patches = Patch::all(&root.join("tests/mutations"))?;
    let mut bugs = all_bugs(&patches);
    let planted: Vec<String> = bugs.iter().map(|bug| bug.id.clone()).collect();
    if let Some(unknown) = options.bugs.iter().find(|bug| !planted.contains(bug)) {
        return Err(io::Error::other(format!("unknown planted bug {unknown}: use one of {}", planted.join(" "))));
    }
    let tree = Tree::planted(&root, &patches)?;
    if options.check {
        println!("all {} patches apply", patches.len());
        return Ok(true);
    }
    bugs.retain(|bug| options.bugs.is_empty() || options.bugs.contains(&bug.id));
    prepare(&tree, &bugs)?;
    let mut rows = search(&tree, options, &bugs)?;
    rows.sort_by(|a, b| a.id.cmp(&b.id));
    println!("\n{}", table(&rows));
    if let Some(page) = &options.write {
        let new = write_between_markers(&fs::read_to_string(page)?, &rows, &planted).map_err(io::Error::other)?;
        fs::write(page, new)?;
    }
    Ok(rows.iter().all(Row::is_caught))
}

/// All planted bugs, without results.
fn all_bugs(patches: &[Patch]) -> Vec<Row> {
    let switched = Bug::ALL.into_iter().map(|bug| Row {
        id: format!("{bug:?}"),
        title: bug.title(),
        planted_as: "switch",
        catcher: Catcher::Simulator(Simulator::Wal),
        catches: Vec::new(),
    });
    let patched = patches.iter().map(|patch| Row {
        id: patch.id.clone(),
        title: patch.title.clone(),
        planted_as: "patch",
        catcher: patch.catcher.clone(),
        catches: Vec::new(),
    });
    switched.chain(patched).collect()
}

/// Builds the catchers of these bugs, and checks that they notice nothing while all bugs are off.
fn prepare(tree: &Tree, bugs: &[Row]) -> io::Result<()> {
    let mut catchers: Vec<Catcher> = Vec::new();
    for bug in bugs {
        if !catchers.contains(&bug.catcher) {
            catchers.push(bug.catcher.clone());
        }
    }
    eprintln!("building a copy with all planted bugs");
    tree.build(&catchers)?;
    for catcher in &catchers {
        if let Some(Catch { violation, .. }) = tree.run(catcher, None, 1, CLEAN_SEEDS)? {
            return Err(io::Error::other(format!("{catcher} fails although all planted bugs are off: {violation}")));
        }
    }
    Ok(())
}

/// Runs the catcher of each bug from every start. As many bugs at a time as there are cores.
fn search(tree: &Tree, options: &Options, bugs: &[Row]) -> io::Result<Vec<Row>> {
    let next = AtomicUsize::new(0);
    let rows = Mutex::new(Vec::new());
    let work = || -> io::Result<()> {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let catch = |start: u64| tree.run(&bug.catcher, Some(&bug.id), 1 + start * 1_000_000, options.seeds);
            let starts = if let Catcher::Test(_) = bug.catcher { 1 } else { options.starts };
            let catches = (0..starts).map(catch).collect::<io::Result<Vec<_>>>()?;
            let row = Row { catches, ..bug.clone() };
            let verdict = row.median_seeds().map_or("NOT CAUGHT".into(), |seeds| format!("caught after {seeds} seeds"));
            eprintln!("{}: {verdict}: {}", row.id, row.title);
            rows.lock().expect("no thread panics while it holds the lock").push(row);
        }
        Ok(())
    };
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get());
    thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a search does not panic"))
    })?;
    Ok(rows.into_inner().expect("no thread panics while it holds the lock"))
}
