//! Writes the result tables between two markers of a page.
use super::SavedResult;
use anyhow::Context as _;
use serde_json::Value;
use std::{collections::BTreeMap, fs, path::Path};

/// The markers around a table. The text between them is generated.
const BEGIN: &str = "<!-- figures: made by `cargo run --profile dist -p benches -- figures` -->";
const END: &str = "<!-- end of figures -->";

/// Writes the tables: all results into `benches/README.md`, and a selection into `README.md`.
///
/// # Errors
/// If a page has no markers.
pub fn write_tables(repository: &Path, results: &[SavedResult<'_>]) -> anyhow::Result<()> {
    let on_front_page: Vec<&SavedResult<'_>> = results.iter().filter(|result| result.figure.on_front_page).collect();
    write(&repository.join("README.md"), &table(&on_front_page))?;
    write(&repository.join("benches/README.md"), &table(&results.iter().collect::<Vec<_>>()))
}

fn write(page: &Path, table: &str) -> anyhow::Result<()> {
    let text = fs::read_to_string(page).with_context(|| format!("cannot read {}", page.display()))?;
    let text =
        replace_table(&text, table).with_context(|| format!("{} has no markers for the table", page.display()))?;
    fs::write(page, text).with_context(|| format!("cannot write {}", page.display()))
}

/// Replaces the text between the markers. Returns `None` if there are none.
fn replace_table(text: &str, table: &str) -> Option<String> {
    let begin = text.find(BEGIN)? + BEGIN.len();
    let end = begin + text[begin..].find(END)?;
    Some(format!("{}\n\n{table}\n{}", &text[..begin], &text[end..]))
}

fn table(results: &[&SavedResult<'_>]) -> String {
    let mut text = String::from("| benchmark | command | result |\n|---|---|---|\n");
    for result in results {
        let mut summary = (result.figure.summarize)(&result.saved["result"]).unwrap_or_else(|| "-".to_owned());
        if result.saved["failed"] == true {
            summary += " (**the benchmark failed**)";
        }
        let command = result.saved["command"].as_str().unwrap_or(result.figure.arguments);
        text += &format!("| {} | `{command}` | {summary} |\n", result.figure.description);
    }
    text + "\n" + &machine_lines(results)
}

/// Returns one line per date, commit and machine of the results. All but the oldest name their benchmarks.
fn machine_lines(results: &[&SavedResult<'_>]) -> String {
    let mut commands = BTreeMap::<String, Vec<String>>::new();
    for result in results {
        if let Some(machine) = machine(&result.saved) {
            commands.entry(machine).or_default().push(format!("`{}`", result.figure.arguments));
        }
    }

    let lines = commands.into_iter().enumerate().map(|(number, (machine, commands))| match number {
        0 => format!("Measured {machine}.\n"),
        _ => format!("Measured again {machine}: {}.\n", commands.join(", ")),
    });
    Vec::from_iter(lines).join("\n")
}

fn machine(saved: &Value) -> Option<String> {
    let machine = &saved["result"]["machine"];
    Some(format!(
        "on {} with commit `{}`, on {} cores ({}) and {}",
        saved["day"].as_str()?,
        saved["commit"].as_str()?,
        machine["cores"].as_u64()?,
        machine["cpu"].as_str().unwrap_or("unknown"),
        machine["fileSystem"].as_str().unwrap_or("unknown"),
    ))
}

#[cfg(test)]
mod tests {
    use super::{super::Figure, *};
    use serde_json::json;

    #[test]
    fn only_text_between_the_markers_changes() {
        let page = format!("before\n{BEGIN}\nold\n{END}\nafter\n");
        let once = replace_table(&page, "new\n").expect("the page has markers");
        assert_eq!(once, format!("before\n{BEGIN}\n\nnew\n\n{END}\nafter\n"));
        assert_eq!(replace_table(&once, "new\n"), Some(once.clone()), "the second write changes the page");
        assert_eq!(replace_table("no markers", "new"), None);
    }

    #[test]
    fn row_has_command_and_result() {
        let figure = Figure {
            name: "idle",
            description: "idling",
            arguments: "bench idle",
            on_front_page: true,
            summarize: |result| Some(format!("{} %", result["percent"])),
        };
        let machine = json!({ "cores": 2, "cpu": "a processor", "fileSystem": "ext4" });
        let saved = json!({ "command": "corduroy-bench idle", "day": "2026-01-02", "commit": "1a2b", "result": { "percent": 5, "machine": machine } });
        let mut later = saved.clone();
        later["day"] = "2026-03-04".into();

        let results = [saved.clone(), later, saved].map(|saved| SavedResult { figure: &figure, saved });
        let table = table(&results.each_ref());
        assert!(table.contains("| idling | `corduroy-bench idle` | 5 % |\n"), "{table}");
        let machine = "with commit `1a2b`, on 2 cores (a processor) and ext4";
        let lines =
            format!("Measured on 2026-01-02 {machine}.\n\nMeasured again on 2026-03-04 {machine}: `bench idle`.\n");
        assert!(table.ends_with(&format!("|\n\n{lines}")), "{table}");
    }
}
