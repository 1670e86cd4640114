//! The panel of one scenario: throughput above, latency below, with the fault shaded in both.
use super::{
    axis::{Axis, grouped, steps, time},
    run::{Audit, Load, Scenario},
    sheet::{Area, write, write_at},
    theme::Theme,
};
use plotters::{prelude::*, style::text_anchor::HPos};

/// Position and size of a panel in pixels.
pub(super) struct Frame {
    pub(super) corner: (i32, i32),
    pub(super) size: (i32, i32),
}

/// The ranges of the axes, equal in all panels with the same load.
pub(super) struct Scale {
    pub(super) seconds: f64,
    /// Records or checkouts per second.
    pub(super) highest: f64,
}

/// Range of the latency axis. Milliseconds.
const TIMES: (f64, f64) = (0.3, 20_000.0);
const LABELLED: [f64; 5] = [1.0, 10.0, 100.0, 1_000.0, 10_000.0];
/// Margins left and right of the plots. This and the following sizes are in pixels.
const LEFT: i32 = 110;
const RIGHT: i32 = 30;
/// Height of the title, the upper plot, the gap, and the lower plot.
const TITLE: i32 = 96;
const UPPER: i32 = 220;
const BETWEEN: i32 = 26;
const LOWER: i32 = 190;
const SMALL: i32 = 24;

pub(super) fn draw(
    area: &Area<'_>,
    frame: &Frame,
    scenario: &Scenario,
    scale: &Scale,
    theme: &Theme,
) -> anyhow::Result<()> {
    let (left, top) = frame.corner;
    let title = match scenario.load {
        Load::Appends { .. } => capitalised(&scenario.title),
        Load::Checkouts { .. } => format!("Checkouts: {}", scenario.title),
    };
    write(area, &title, (left, top), 34, FontStyle::Bold, theme.ink)?;
    write(area, &summary(scenario), (left, top + 46), SMALL, FontStyle::Normal, theme.faint)?;
    let x = Axis::linear(0.0, scale.seconds, (left + LEFT, left + frame.size.0 - RIGHT));
    let upper = (top + TITLE, top + TITLE + UPPER);
    let lower = (upper.1 + BETWEEN, upper.1 + BETWEEN + LOWER);
    let throughput = Axis::linear(0.0, scale.highest, (upper.1, upper.0));
    let times = Axis::logarithmic(TIMES.0, TIMES.1, (lower.1, lower.0));
    for plot in [upper, lower].into_iter().filter(|_| scenario.scenario != "none") {
        shade(area, scenario, &x, plot, theme)?;
    }
    for value in steps(scale.highest, 2.0) {
        level(area, &x, scale, throughput.position(value), &grouped(value), theme)?;
    }
    for value in LABELLED {
        level(area, &x, scale, times.position(value), &time(value), theme)?;
    }
    for second in steps(scale.seconds, 6.0) {
        let label = if second == 0.0 { "0 s".to_owned() } else { second.to_string() };
        let at = (x.position(second), lower.1 + 8);
        write_at(area, &label, at, SMALL, FontStyle::Normal, theme.faint, HPos::Center)?;
    }
    let timeline = &scenario.timeline;
    let acked = timeline.throughput();
    filled(area, &acked, &x, &throughput, theme)?;
    line(area, &acked, &x, &throughput, theme.throughput, 3)?;
    for (second, _) in acked.iter().filter(|(_, value)| throughput.exceeds(*value)) {
        let at = (x.position(*second), upper.0 - 24);
        write_at(area, "^", at, SMALL, FontStyle::Bold, theme.throughput, HPos::Center)?;
    }
    line(area, &timeline.at_middles(timeline.p50_ms.iter().copied()), &x, &times, theme.median, 2)?;
    line(area, &timeline.at_middles(timeline.p99_ms.iter().copied()), &x, &times, theme.p99, 3)
}

/// Returns the summary line of a scenario.
fn summary(scenario: &Scenario) -> String {
    match &scenario.load {
        Load::Appends { fault, records, checked } => format!(
            "longest gap {} (all partitions: {}); {} of {} lost, {} unknown",
            time(fault.gap_partition_max_ms),
            time(fault.gap_ms),
            checked.lost,
            grouped(records.acknowledged as f64),
            grouped(records.unknown as f64),
        ),
        Load::Checkouts { gap_ms, audit: Audit { acknowledged, lost, doubled, money_missing }, .. } => format!(
            "longest gap {}; {lost} of {} lost, {doubled} doubled, {money_missing} cents missing",
            time(*gap_ms),
            grouped(*acknowledged as f64),
        ),
    }
}

fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
}

/// Shades the time of the fault.
fn shade(area: &Area<'_>, scenario: &Scenario, x: &Axis, plot: (i32, i32), theme: &Theme) -> anyhow::Result<()> {
    let (from, until) = (x.position(scenario.fault_from_ms / 1e3), x.position(scenario.fault_until_ms / 1e3));
    area.draw(&Rectangle::new([(from, plot.0), (until, plot.1)], theme.fault.mix(theme.shade).filled()))?;
    Ok(())
}

/// Draws a horizontal grid line with its label.
fn level(area: &Area<'_>, x: &Axis, scale: &Scale, y: i32, label: &str, theme: &Theme) -> anyhow::Result<()> {
    let ends = vec![(x.position(0.0), y), (x.position(scale.seconds), y)];
    area.draw(&PathElement::new(ends, theme.grid.stroke_width(2)))?;
    let at = (x.position(0.0) - 12, y - SMALL / 2 + 2);
    write_at(area, label, at, SMALL, FontStyle::Normal, theme.faint, HPos::Right)
}

fn line(
    area: &Area<'_>,
    values: &[(f64, f64)],
    x: &Axis,
    y: &Axis,
    colour: RGBColor,
    width: u32,
) -> anyhow::Result<()> {
    let points: Vec<(i32, i32)> =
        values.iter().map(|(second, value)| (x.position(*second), y.position(*value))).collect();
    area.draw(&PathElement::new(points, colour.stroke_width(width)))?;
    Ok(())
}

/// Fills the area below a line.
fn filled(area: &Area<'_>, values: &[(f64, f64)], x: &Axis, y: &Axis, theme: &Theme) -> anyhow::Result<()> {
    let (Some(first), Some(last)) = (values.first(), values.last()) else { return Ok(()) };
    let mut points = vec![(x.position(first.0), y.position(0.0))];
    points.extend(values.iter().map(|(second, value)| (x.position(*second), y.position(*value))));
    points.push((x.position(last.0), y.position(0.0)));
    area.draw(&Polygon::new(points, theme.throughput.mix(0.15)))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{DARK, LIGHT, Run, svg};

    #[test]
    fn scenario_without_fault_is_not_shaded() {
        let shaded = |run: &Run| svg(run, &LIGHT).expect("drawn").matches("opacity=\"0.1\"").count();
        let mut run = run();
        assert_eq!(shaded(&run), 2, "both plots of the panel with a fault");
        run.scenarios[0].scenario = "leader".to_owned();
        assert_eq!(shaded(&run), 4);
    }

    fn run() -> Run {
        serde_json::from_str(include_str!("golden.json")).expect("valid output of the benchmark")
    }

    #[test]
    fn every_scenario_has_a_panel() {
        for theme in [LIGHT, DARK] {
            let picture = svg(&run(), &theme).expect("drawn");
            for words in [
                "No fault",
                "A leader killed",
                "longest gap 679 ms (all partitions: 16 ms); 0 of 84 030 lost, 20 unknown",
                "Checkouts: no fault",
                "longest gap 31 ms; 1 of 900 lost, 2 doubled, 3 cents missing",
            ] {
                assert!(picture.contains(words), "{words:?} is not in the chart");
            }
        }
    }

    #[test]
    fn value_above_the_range_is_marked() {
        let mut run = run();
        assert_eq!(svg(&run, &LIGHT).expect("drawn").matches("\n^\n").count(), 0);
        run.scenarios[1].timeline.acked[3] = 1e6;
        assert_eq!(svg(&run, &LIGHT).expect("drawn").matches("\n^\n").count(), 1);
    }
}
