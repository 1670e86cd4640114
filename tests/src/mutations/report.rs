//! Writes the table of planted bugs in `docs/internals/simulation.md`.
use super::{Catch, Catcher};

/// A planted bug, one of its catchers, and the results, one for each first seed.
#[derive(Clone, Debug)]
pub struct Row {
    /// Number of the bug.
    pub id: String,
    /// The defect.
    pub title: String,
    /// How it is planted: `patch` or `switch`.
    pub planted_as: &'static str,
    /// The simulator or test that had to notice.
    pub catcher: Catcher,
    /// The result from each start; `None` if no seed caught the bug.
    pub catches: Vec<Option<Catch>>,
}

impl Row {
    /// The number in the id, by which rows are sorted.
    pub fn number(&self) -> u32 {
        self.id.trim_matches(char::is_alphabetic).parse().unwrap_or(u32::MAX)
    }

    /// Whether a line of the table is about this bug and this catcher.
    fn has_line(&self, line: &str) -> bool {
        line.starts_with(&format!("| {} | ", self.id)) && line.contains(&format!(" | `{}` | ", self.catcher))
    }

    /// Whether the bug was caught from every start.
    pub fn is_caught(&self) -> bool {
        !self.catches.is_empty() && self.catches.iter().all(Option::is_some)
    }

    /// Median number of seeds. A start that caught nothing counts as infinite.
    pub fn median_seeds(&self) -> Option<u64> {
        let mut seeds: Vec<u64> =
            self.catches.iter().map(|found| found.as_ref().map_or(u64::MAX, |found| found.seeds)).collect();
        seeds.sort_unstable();
        seeds.get(seeds.len() / 2).copied().filter(|&seeds| seeds != u64::MAX)
    }

    /// Violation reported by the first start that caught the bug.
    fn violation(&self) -> &str {
        self.catches.iter().flatten().next().map_or("nothing", |found| &found.violation)
    }
}

const HEAD: &str = "| bug | what is wrong | planted as | caught by | seeds needed (median) | what it saw |\n|---|---|---|---|---|---|\n";

/// Formats the rows as Markdown.
pub fn table(rows: &[Row]) -> String {
    HEAD.to_owned() + &rows.iter().map(line).collect::<String>()
}

fn line(row: &Row) -> String {
    let seeds = match (row.median_seeds(), &row.catcher) {
        (None, _) => "**not caught**".into(),
        (Some(_), Catcher::Test(_)) => "a test".into(),
        (Some(seeds), Catcher::Simulator(_)) => seeds.to_string(),
    };
    let saw = one_line(row.violation());
    let Row { id, title, planted_as, catcher, .. } = row;
    format!("| {id} | {title} | {planted_as} | `{catcher}` | {seeds} | {saw} |\n")
}

/// Formats a violation for a table cell.
fn one_line(report: &str) -> String {
    const LONGEST: usize = 160;
    let line = report.replace('|', "\\|").replace('`', "'").replace('\n', " ");
    match line.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{} ...", line[..end].trim_end()),
        None => line,
    }
}

const BEGIN: &str = "<!-- planted bugs: begin -->";
const END: &str = "<!-- planted bugs: end -->";

/// Replaces the given rows in the table between the markers of `page`. Other rows stay if they are still
/// `planted`. The table gets the order of `planted`.
///
/// # Errors
/// If the page has no markers.
pub fn write_between_markers(page: &str, rows: &[Row], planted: &[Row]) -> Result<String, String> {
    let missing = |marker: &str| format!("the page has no line `{marker}`");
    let (before, rest) = page.split_once(BEGIN).ok_or_else(|| missing(BEGIN))?;
    let (old, after) = rest.split_once(END).ok_or_else(|| missing(END))?;

    let new: String = rows.iter().map(line).collect();
    let newest = |row: &Row| new.split_inclusive('\n').chain(old.split_inclusive('\n')).find(|line| row.has_line(line));
    let lines: String = planted.iter().filter_map(newest).collect();
    Ok(format!("{before}{BEGIN}\n{HEAD}{lines}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::{super::Simulator, *};

    fn row(seeds: &[Option<u64>]) -> Row {
        let catch = |&seeds: &Option<u64>| seeds.map(|seeds| Catch { seed: 1, seeds, violation: "a | b".into() });
        Row {
            id: "M06".into(),
            title: "cut anywhere".into(),
            planted_as: "patch",
            catcher: Catcher::Simulator(Simulator::Wal),
            catches: seeds.iter().map(catch).collect(),
        }
    }

    #[test]
    fn start_without_a_catch_counts_as_infinite_in_the_median() {
        assert_eq!(row(&[Some(9), Some(2), Some(4)]).median_seeds(), Some(4));
        assert_eq!(row(&[None, Some(2), None]).median_seeds(), None);
        assert!(row(&[Some(1), Some(2)]).is_caught());
        assert!(!row(&[Some(1), None]).is_caught());
        assert!(!row(&[]).is_caught(), "no start");
    }

    #[test]
    fn updated_table_keeps_other_rows_that_are_still_planted() {
        let table = table(&[row(&[Some(3)])]);
        assert!(table.ends_with("| M06 | cut anywhere | patch | `sim wal` | 3 | a \\| b |\n"));
        let page = |rows: &str| format!("before\n{BEGIN}\n{HEAD}{rows}{END}\nafter\n");
        let gone = Row { id: "M05".into(), ..row(&[Some(1)]) };
        let other_catcher = Row { catcher: Catcher::Test("stays".into()), ..row(&[Some(1)]) };
        let old = page(&[&gone, &other_catcher, &row(&[None])].map(line).concat());

        let planted = [row(&[Some(3)]), other_catcher];
        let new = write_between_markers(&old, &planted[..1], &planted);
        assert_eq!(new, Ok(page(&planted.each_ref().map(line).concat())));
        assert!(write_between_markers("no markers", &[], &[]).is_err());
    }
}
