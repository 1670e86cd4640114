//! Plants known bugs, and checks that each is caught.
use clap::Parser;
use corduroy_tests::{
    driver::Bug,
    mutations::{Catch, Patch, Row, Simulator, Tree, table},
};
use std::{fs, io, iter, num::NonZeroUsize, path::PathBuf, process::ExitCode, sync::Mutex, thread};

/// Seeds that each simulator must pass while no bug is on.
const CLEAN_SEEDS: u64 = 5;

/// Plant known bugs, and check that each is caught
///
/// Applies all patches of tests/mutations to a scratch copy under target/mutations, and builds it once. Then runs the
/// simulator that must notice a bug, with only that bug turned on. Bugs of the simulated disks are switches
/// and need no patch. Prints a Markdown table. Fails if a bug is not caught from every start, or if a patch no longer
/// applies.
#[derive(Parser)]
struct Options {
    /// Bugs to turn on (M06 M11 ...); default: all
    bugs: Vec<String>,
    /// Only check that all patches apply; build and run nothing
    #[arg(long)]
    check: bool,
    /// Simulators to run at a time; default: the number of cores
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Searches for each bug, each from another first seed. The table shows the median
    #[arg(long, default_value_t = 5)]
    starts: u64,
    /// Seeds to run from each start before a bug counts as not caught; `sim wal` runs a hundred times as many
    #[arg(long, default_value_t = 200)]
    seeds: u64,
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
    if let Some(unknown) = options.bugs.iter().find(|id| bugs.iter().all(|bug| bug.id != **id)) {
        return Err(io::Error::other(format!("unknown planted bug {unknown}: see tests/mutations")));
    }
    let tree = Tree::planted(&root, &patches)?;
    if options.check {
        println!("all {} patches apply", patches.len());
        return Ok(true);
    }

    bugs.retain(|bug| options.bugs.is_empty() || options.bugs.contains(&bug.id));
    eprintln!("building a copy with all planted bugs");
    tree.build()?;

    // A simulator that fails without a bug proves nothing, so its bugs get no result.
    let mut simulators = Simulator::ALL.to_vec();
    simulators.retain(|simulator| bugs.iter().any(|bug| bug.simulator == *simulator));
    let broken = in_parallel(options, &simulators, |&simulator| (!passes(&tree, simulator)).then_some(simulator));
    bugs.retain(|bug| !broken.contains(&bug.simulator));
    let rows = in_parallel(options, &bugs, |bug| Some(search(&tree, options, bug)));

    println!("\n{}", table(&rows));
    Ok(broken.is_empty() && rows.iter().all(Row::is_caught))
}

/// A row without results for each planted bug.
fn all_bugs(patches: &[Patch]) -> Vec<Row> {
    let switched = Bug::ALL.into_iter().map(|bug| Row {
        id: format!("{bug:?}"),
        title: bug.title(),
        planted_as: "switch",
        simulator: Simulator::Wal,
        catches: Vec::new(),
    });
    let patched = patches.iter().map(|patch| Row {
        id: patch.id.clone(),
        title: patch.title.clone(),
        planted_as: "patch",
        simulator: patch.simulator,
        catches: Vec::new(),
    });

    let mut rows = Vec::from_iter(switched.chain(patched));
    rows.sort_by_key(Row::number);
    rows
}

/// Whether a simulator notices nothing while all bugs are off.
fn passes(tree: &Tree, simulator: Simulator) -> bool {
    let failure = match tree.run(simulator, None, 1, CLEAN_SEEDS) {
        Ok(None) => return true,
        Ok(Some(catch)) => catch.violation,
        Err(error) => error.to_string(),
    };
    eprintln!("error: {simulator} fails although all planted bugs are off: {failure}");
    false
}

/// Runs the simulator of a bug from every start. A run that does not end properly has caught nothing.
fn search(tree: &Tree, options: &Options, bug: &Row) -> Row {
    let Row { id, title, simulator, .. } = bug;
    let catch = |start: u64| {
        let result = tree.run(*simulator, Some(id), 1 + start * 1_000_000, options.seeds);
        let result = result.and_then(|catch| catch.map(|catch| confirm(tree, *simulator, catch)).transpose());
        result.inspect_err(|error| eprintln!("error: {id}: {simulator}: {error}")).unwrap_or_default()
    };
    let row = Row { catches: (0..options.starts).map(catch).collect(), ..bug.clone() };

    eprintln!("{id}: {} by {simulator}: {title}", if row.is_caught() { "caught" } else { "NOT CAUGHT" });
    row
}

/// Checks that the bug is what has failed the seed of a catch: without it, that seed must pass.
fn confirm(tree: &Tree, simulator: Simulator, catch: Catch) -> io::Result<Catch> {
    if let Some(Catch { seed, violation, .. }) = tree.run(simulator, None, catch.seed, 1)? {
        return Err(io::Error::other(format!("seed {seed} also fails without the bug: {violation}")));
    }
    Ok(catch)
}

/// Like `filter_map`, on as many threads as there are jobs. The results have the order of the items.
fn in_parallel<T: Sync, R: Send>(options: &Options, items: &[T], work: impl Fn(&T) -> Option<R> + Sync) -> Vec<R> {
    let mut results = Vec::from_iter(items.iter().map(|_| None));
    let queue = Mutex::new(items.iter().zip(&mut results));
    let next = || queue.lock().expect("no thread panics while it holds the lock").next();

    let jobs = options.jobs.or(thread::available_parallelism().ok()).map_or(1, NonZeroUsize::get);
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| iter::from_fn(next).for_each(|(item, result)| *result = work(item)));
        }
    });
    results.into_iter().flatten().collect()
}
