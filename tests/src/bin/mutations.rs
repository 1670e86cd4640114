//! Plants known bugs, and checks that each is caught.
use clap::Parser;
use corduroy_tests::{
    driver::Bug,
    mutations::{Catch, Catcher, Patch, Row, Simulator, Tree, table, write_between_markers},
};
use std::{fs, io, iter, num::NonZeroUsize, path::PathBuf, process::ExitCode, sync::Mutex, thread};

/// Seeds that each simulator must pass while no bug is on.
const CLEAN_SEEDS: u64 = 5;

/// Plant known bugs, and check that each is caught
///
/// Applies all patches of tests/mutations to a scratch copy under target/mutations, and builds it once. Then runs the
/// simulators and tests that must notice a bug, with only that bug turned on. Bugs of the simulated disks are switches
/// and need no patch. Prints a Markdown table. Fails if a bug is not caught from every start, or if a patch no longer
/// applies.
#[derive(Parser)]
struct Options {
    /// Bugs to turn on (M06 M11 ...); default: all
    bugs: Vec<String>,
    /// Only check that all patches apply; build and run nothing
    #[arg(long)]
    check: bool,
    /// Run only the catchers that are tests
    #[arg(long)]
    only_tests: bool,
    /// Catchers to run at a time; default: the number of cores
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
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
    let planted = all_bugs(&patches);
    if let Some(unknown) = options.bugs.iter().find(|id| planted.iter().all(|bug| bug.id != **id)) {
        return Err(io::Error::other(format!("unknown planted bug {unknown}: see tests/mutations")));
    }
    let mut tree = Tree::planted(&root, &patches)?;
    if options.check {
        println!("all {} patches apply", patches.len());
        return Ok(true);
    }

    let mut bugs = planted.clone();
    bugs.retain(|bug| options.bugs.is_empty() || options.bugs.contains(&bug.id));
    bugs.retain(|bug| !options.only_tests || matches!(bug.catcher, Catcher::Test(_)));
    let catchers = catchers_of(&bugs);
    eprintln!("building a copy with all planted bugs");
    tree.build(&catchers)?;

    // A catcher that fails without a bug proves nothing, so its bugs get no result.
    let broken = in_parallel(options, &catchers, |catcher| (!passes(&tree, catcher)).then(|| catcher.clone()));
    bugs.retain(|bug| !broken.contains(&bug.catcher));
    let rows = in_parallel(options, &bugs, |bug| Some(search(&tree, options, bug)));

    println!("\n{}", table(&rows));
    if let Some(page) = &options.write {
        let new = write_between_markers(&fs::read_to_string(page)?, &rows, &planted).map_err(io::Error::other)?;
        fs::write(page, new)?;
    }
    Ok(broken.is_empty() && rows.iter().all(Row::is_caught))
}

/// A row without results for each catcher of each planted bug.
fn all_bugs(patches: &[Patch]) -> Vec<Row> {
    let switched = Bug::ALL.into_iter().map(|bug| Row {
        id: format!("{bug:?}"),
        title: bug.title(),
        planted_as: "switch",
        catcher: Catcher::Simulator(Simulator::Wal),
        catches: Vec::new(),
    });
    let mut rows = Vec::from_iter(switched);
    for patch in patches {
        rows.extend(patch.catchers.iter().map(|catcher| Row {
            id: patch.id.clone(),
            title: patch.title.clone(),
            planted_as: "patch",
            catcher: catcher.clone(),
            catches: Vec::new(),
        }));
    }
    rows.sort_by_key(Row::number);
    rows
}

/// Each catcher of these bugs, once.
fn catchers_of(bugs: &[Row]) -> Vec<Catcher> {
    let mut catchers = Vec::new();
    for bug in bugs {
        if !catchers.contains(&bug.catcher) {
            catchers.push(bug.catcher.clone());
        }
    }
    catchers
}

/// Whether a catcher notices nothing while all bugs are off.
fn passes(tree: &Tree, catcher: &Catcher) -> bool {
    let failure = match tree.run(catcher, None, 1, CLEAN_SEEDS) {
        Ok(None) => return true,
        Ok(Some(catch)) => catch.violation,
        Err(error) => error.to_string(),
    };
    eprintln!("error: {catcher} fails although all planted bugs are off: {failure}");
    false
}

/// Runs the catcher of a bug from every start. A run that does not end properly has caught nothing.
fn search(tree: &Tree, options: &Options, bug: &Row) -> Row {
    let Row { id, title, catcher, .. } = bug;
    let catch = |start: u64| {
        let result = tree.run(catcher, Some(id), 1 + start * 1_000_000, options.seeds);
        let result = result.and_then(|catch| catch.map(|catch| confirm(tree, catcher, catch)).transpose());
        result.inspect_err(|error| eprintln!("error: {id}: {catcher}: {error}")).unwrap_or_default()
    };
    let starts = if let Catcher::Test(_) = catcher { 1 } else { options.starts };
    let row = Row { catches: (0..starts).map(catch).collect(), ..bug.clone() };

    eprintln!("{id}: {} by {catcher}: {title}", if row.is_caught() { "caught" } else { "NOT CAUGHT" });
    row
}

/// Checks that the bug is what has failed the seed of a catch: without it, that seed must pass.
fn confirm(tree: &Tree, catcher: &Catcher, catch: Catch) -> io::Result<Catch> {
    if let Catcher::Simulator(_) = catcher
        && let Some(Catch { seed, violation, .. }) = tree.run(catcher, None, catch.seed, 1)?
    {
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
