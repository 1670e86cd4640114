// Updates of the pages, and their charts. Without scripts the pages work too, but do not update.
"use strict";

// A <details> element that the user opened stays open when the part of the page around it is updated.
htmx.config.morphIgnore.push("open");
// The chart of the first page is drawn by this script, so an update leaves it alone.
htmx.config.morphSkip = "#rates";

// No updates while the tab is hidden.
document.addEventListener("htmx:config:request", (event) => {
  if (document.hidden) event.preventDefault();
});

// An error page does not replace the old data.
document.addEventListener("htmx:before:swap", (event) => {
  if (!event.detail.ctx.response.raw.ok) event.preventDefault();
});

// The notice that the page is not being updated.
const lost = document.getElementById("lost");
const connectionLost = lost.textContent;
function report(text) {
  // A screen reader reads out each new text.
  if (lost.textContent !== text) lost.textContent = text;
  lost.hidden = false;
}

// A node that hangs sends no error. The update is not cancelled, because a node without a quorum is slow, too.
const OVERDUE_MS = 10_000;
let overdue;
document.addEventListener("htmx:before:request", () => {
  overdue ??= setTimeout(report, OVERDUE_MS, connectionLost);
});

// It takes two failed updates to show the notice. A single one also fails when the user leaves the page.
let failures = 0;
document.addEventListener("htmx:finally:request", ({ detail: { ctx } }) => {
  clearTimeout(overdue);
  overdue = undefined;

  if (ctx.response?.raw.ok && ctx.text) {
    failures = 0;
    lost.hidden = true;
  } else if (++failures >= 2) {
    const error = new DOMParser().parseFromString(ctx.text ?? "", "text/html").querySelector(".trouble p");
    report(error ? `Showing old data, because the update failed: ${error.textContent}` : connectionLost);
  }
});

// The colors and axes of a chart in an element.
function theme(element) {
  const probe = (name) => { element.style.color = `var(${name})`; const color = getComputedStyle(element).color; element.style.color = ""; return color; };
  const axis = { stroke: probe("--quiet"), grid: { stroke: probe("--line"), width: 1 }, ticks: { show: false } };
  return { axis, lines: ["--accent", "--good", "--bad", "--warn"].map(probe) };
}
const utc = (at) => uPlot.tzDate(new Date(at * 1000), "Etc/UTC");
const fromZero = { range: (_, low, high) => [0, Math.max(high, 1) * 1.05] };

// If a page has an element #rates, draws throughput and latency there: the last five minutes, since the page was opened.
const rates = document.getElementById("rates");
if (rates) {
  const data = [[], [], []];
  // Ticks that are less than a second apart would repeat their label. The long ones are for a tab that was hidden.
  const tickSeconds = [1, 2, 5, 10, 30, 60, 120, 300, 900, 3600, 6 * 3600, 86400];
  let before, plot;
  const sample = () => {
    const { appended, commit } = document.getElementById("live").dataset;
    const now = { at: Date.now() / 1000, appended: Number(appended) };
    if (before) {
      // The sum falls when a topic is deleted, or its nodes do not answer. The next sample may then be too high.
      const isSound = now.appended >= before.appended && before.isSound !== false;
      now.isSound = now.appended >= before.appended;
      const rate = isSound ? Math.round((now.appended - before.appended) / (now.at - before.at)) : null;
      [now.at, rate, commit ? Number((commit * 1000).toFixed(1)) : null].forEach((value, line) => data[line].push(value));
      if (data[0].length > 150) data.forEach((line) => line.shift());
    }
    before = now;
    if (!plot) return draw();
    plot.setData(data);
    requestAnimationFrame(showLatest);
  };
  // The legend has the latest values, unless the pointer is on the chart.
  const showLatest = () => rates.matches(":hover") || plot?.setLegend({ idx: data[0].length - 1 });
  const draw = () => {
    // A line needs two points.
    if (data[0].length < 2) return;
    plot?.destroy();
    rates.hidden = false;
    const { axis, lines } = theme(rates);
    plot = new uPlot({
      width: rates.clientWidth,
      height: 150,
      tzDate: utc,
      series: [{ label: "Time", value: "{HH}:{mm}:{ss}" }, { label: "Records per second", stroke: lines[0], width: 2 }, { label: "Commit p99, ms", scale: "ms", stroke: lines[3], width: 2, value: (_, ms) => ms ?? "none" }],
      axes: [{ ...axis, values: "{HH}:{mm}:{ss}", incrs: tickSeconds, space: 90, size: 30 }, { ...axis, stroke: lines[0] }, { ...axis, stroke: lines[3], scale: "ms", side: 1, grid: { show: false } }],
      scales: { x: { range: () => [data[0][0], data[0].at(-1)] }, y: fromZero, ms: fromZero },
    }, data, rates);
    requestAnimationFrame(showLatest);
  };
  sample();
  rates.addEventListener("mouseleave", () => requestAnimationFrame(showLatest));
  document.addEventListener("htmx:after:settle", (event) => event.target.id === "live" && sample());
  addEventListener("resize", draw);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
}

// If a page has an element #chart, draws its table #days there as a line chart.
const chart = document.getElementById("chart");
let plot;

function days() {
  const rows = [...document.querySelectorAll("#days tbody tr")].reverse();
  const at = rows.map((row) => Date.parse(row.cells[0].textContent) / 1000);
  const names = [...document.querySelectorAll("#days thead th")].slice(1).map((cell) => cell.textContent);
  const number = (row, column) => Number(row.cells[column + 1].textContent.replace(/\D/g, ""));
  return { names, data: [at, ...names.map((_, column) => rows.map((row) => number(row, column)))] };
}

function draw() {
  const { names, data } = days();
  chart.hidden = names.length === 0;
  if (plot && plot.series.length === names.length + 1) return plot.setData(data);
  plot?.destroy();
  plot = undefined;
  if (chart.hidden) return;
  const { axis, lines } = theme(chart);
  plot = new uPlot({
    width: chart.clientWidth,
    height: 220,
    tzDate: utc,
    series: [{ label: "Day", value: "{YYYY}-{MM}-{DD}" }, ...names.map((label, line) => ({ label, stroke: lines[line % lines.length], width: 2 }))],
    axes: [{ ...axis, values: "{MM}-{DD}", incrs: [1, 2, 7].map((days) => days * 86400) }, { ...axis, size: 60 }],
    scales: { y: fromZero },
  }, data, chart);
}

if (chart) {
  const redraw = () => { plot?.destroy(); plot = undefined; draw(); };
  draw();
  document.addEventListener("htmx:after:settle", draw);
  addEventListener("resize", () => plot?.setSize({ width: chart.clientWidth, height: 220 }));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
}
