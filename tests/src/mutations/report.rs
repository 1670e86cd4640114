//! Formats the results of planted bugs as a table.
use super::{Catch, Simulator};

/// A planted bug and its results, one for each first seed.
#[derive(Clone, Debug)]
pub struct Row {
    /// Number of the bug.
    pub id: String,
    /// The defect.
    pub title: String,
    /// How it is planted: `patch` or `switch`.
    pub planted_as: &'static str,
    /// The simulator that had to notice the bug.
    pub simulator: Simulator,
    /// The result from each start; `None` if no seed caught the bug.
    pub catches: Vec<Option<Catch>>,
}

impl Row {
    /// The number in the id, by which rows are sorted.
    pub fn number(&self) -> u32 {
        self.id.trim_matches(char::is_alphabetic).parse().unwrap_or(u32::MAX)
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
    let seeds = row.median_seeds().map_or("**not caught**".into(), |seeds| seeds.to_string());
    let saw = one_line(row.violation());
    let Row { id, title, planted_as, simulator, .. } = row;
    format!("| {id} | {title} | {planted_as} | `{simulator}` | {seeds} | {saw} |\n")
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

#[cfg(test)]
mod tests {
    use super::*;

    fn row(seeds: &[Option<u64>]) -> Row {
        let catch = |&seeds: &Option<u64>| seeds.map(|seeds| Catch { seed: 1, seeds, violation: "a | b".into() });
        Row {
            id: "M06".into(),
            title: "cut anywhere".into(),
            planted_as: "patch",
            simulator: Simulator::Wal,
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
    fn table_escapes_the_violation() {
        let table = table(&[row(&[Some(3)])]);
        assert!(table.ends_with("| M06 | cut anywhere | patch | `sim wal` | 3 | a \\| b |\n"), "{table}");
    }
}
