//! The chart of `corduroy-bench scale`: for each workload a bar per cluster, and a line where it would end in proportion to its nodes.
use super::{
    axis::{Axis, grouped, steps},
    run::Machine,
    sheet::{Area, write, write_at},
    theme::Theme,
};
use anyhow::{Context as _, ensure};
use plotters::{prelude::*, style::text_anchor::HPos};
use serde::Deserialize;

/// Width of the chart. This and the following sizes are in pixels.
const WIDTH: i32 = 2000;
const HEIGHT: i32 = 960;
const MARGIN: i32 = 60;
/// Room for the labels left of a plot, and the space right of it.
const LEFT: i32 = 150;
const RIGHT: i32 = 50;
/// Vertical positions of the title of a plot, and of its upper and lower edges.
const TITLE: i32 = 190;
const TOP: i32 = 270;
const BOTTOM: i32 = 780;
const SMALL: i32 = 26;
/// Upper end of the axis, as a multiple of the highest value.
const HIGHEST: f64 = 1.1;

/// The JSON output of the benchmark, as far as the chart uses it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScaleRun {
    machine: Machine,
    replication: u32,
    cores_per_node: Option<f64>,
    workloads: Vec<Series>,
}

#[derive(Clone, Debug, Deserialize)]
struct Series {
    workload: String,
    /// The smallest cluster is first.
    rows: Vec<Row>,
}

#[derive(Clone, Debug, Deserialize)]
struct Row {
    nodes: u32,
    capacity: f64,
    ratio: f64,
}

/// Draws a run as SVG. Fails if it has no results.
pub(super) fn svg(run: &ScaleRun, theme: &Theme) -> anyhow::Result<String> {
    ensure!(!run.workloads.is_empty(), "the run has no workloads");
    let width = (WIDTH - 2 * MARGIN) / run.workloads.len() as i32;
    let per = if run.cores_per_node.is_some() { "second" } else { "CPU second of the busiest node" };

    let mut text = String::new();
    {
        let area = SVGBackend::with_string(&mut text, (WIDTH as u32, HEIGHT as u32)).into_drawing_area();
        area.fill(&theme.ground)?;
        write(&area, "Throughput with more nodes", (MARGIN, 40), 54, FontStyle::Bold, theme.ink)?;
        write(&area, &method(run), (MARGIN, 112), 28, FontStyle::Normal, theme.faint)?;

        for (number, series) in run.workloads.iter().enumerate() {
            let left = MARGIN + number as i32 * width;
            let work = if series.workload == "appends" { "Appended records" } else { "Checkouts" };
            write(&area, &format!("{work} per {per}"), (left, TITLE), 34, FontStyle::Bold, theme.ink)?;
            bars(&area, &series.rows, left + LEFT, left + width - RIGHT, theme)?;
        }

        let note = "A bar would end at its line if it grew in proportion to the nodes. The factors are relative to the smallest cluster.";
        write(&area, note, (MARGIN, HEIGHT - 80), 28, FontStyle::Normal, theme.faint)?;
        area.present()?;
    }
    Ok(text)
}

fn method(run: &ScaleRun) -> String {
    let nodes = match run.cores_per_node {
        Some(cores) => format!("Each node is capped at {:.1} % of a core", cores * 100.0),
        None => "The nodes have no cap".to_owned(),
    };
    let cpu = run.machine.cpu.as_deref().unwrap_or("unknown");
    format!(
        "{nodes}. Replication {}. Nodes and client share {} cores ({cpu}) and one disk.",
        run.replication, run.machine.cores
    )
}

/// Draws one plot between two horizontal positions.
fn bars(area: &Area<'_>, rows: &[Row], left: i32, right: i32, theme: &Theme) -> anyhow::Result<()> {
    let smallest = rows.first().context("a workload has no results")?;
    let proportional = |row: &Row| smallest.capacity * f64::from(row.nodes) / f64::from(smallest.nodes);
    let highest = HIGHEST * rows.iter().map(|row| row.capacity.max(proportional(row))).fold(1.0, f64::max);
    let y = Axis::linear(0.0, highest, (BOTTOM, TOP));

    for value in steps(highest, 5.0) {
        let level = y.position(value);
        area.draw(&PathElement::new(vec![(left, level), (right, level)], theme.grid.stroke_width(2)))?;
        let at = (left - 12, level - SMALL / 2 + 2);
        write_at(area, &grouped(value), at, SMALL, FontStyle::Normal, theme.faint, HPos::Right)?;
    }

    let slot = (right - left) / rows.len() as i32;
    let half = slot * 3 / 10;
    for (number, row) in rows.iter().enumerate() {
        let middle = left + number as i32 * slot + slot / 2;
        let top = y.position(row.capacity);
        let line = y.position(proportional(row));
        area.draw(&Rectangle::new([(middle - half, top), (middle + half, BOTTOM)], theme.throughput.filled()))?;
        area.draw(&PathElement::new(vec![(middle - half, line), (middle + half, line)], theme.p99.stroke_width(4)))?;

        let nodes = format!("{} nodes", row.nodes);
        let result = format!("{} ({:.2}x)", grouped(row.capacity), row.ratio);
        write_at(area, &nodes, (middle, BOTTOM + 12), SMALL, FontStyle::Normal, theme.faint, HPos::Center)?;
        write_at(area, &result, (middle, BOTTOM + 46), SMALL, FontStyle::Bold, theme.ink, HPos::Center)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Chart, LIGHT};
    use serde_json::{Value, json};

    fn picture(cores_per_node: Value) -> String {
        let rows =
            json!([{ "nodes": 3, "capacity": 1000, "ratio": 1 }, { "nodes": 9, "capacity": 2500, "ratio": 2.5 }]);
        let output = json!({
            "bench": "scale",
            "machine": { "cores": 2 },
            "replication": 3,
            "coresPerNode": cores_per_node,
            "workloads": [{ "workload": "appends", "rows": rows }, { "workload": "checkouts", "rows": rows }],
        });
        let chart: Chart = serde_json::from_value(output).expect("valid output of the benchmark");
        chart.svg(&LIGHT).expect("drawn")
    }

    #[test]
    fn every_workload_has_a_bar_for_each_size() {
        let picture = picture(json!(0.15));
        for words in ["capped at 15.0 % of a core", "Appended records per second", "Checkouts per second"] {
            assert!(picture.contains(words), "{words:?} is not in the chart");
        }
        assert_eq!(picture.matches("1 000 (1.00x)").count(), 2);
        assert_eq!(picture.matches("2 500 (2.50x)").count(), 2);
    }

    #[test]
    fn chart_without_a_cap_does_not_claim_a_throughput() {
        let picture = picture(Value::Null);
        assert!(picture.contains("Checkouts per CPU second of the busiest node") && !picture.contains("per second"));
    }
}
