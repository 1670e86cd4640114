// Updates of the pages, and their charts. Without scripts the pages work too, but do not update.
"use strict";

// A <details> element that the user opened stays open when the part of the page around it is updated.
Idiomorph.defaults.callbacks.beforeAttributeUpdated = (name, element) => !(name === "open" && element.localName === "details");

// No updates while the tab is hidden.
document.addEventListener("htmx:beforeRequest", (event) => {
  if (document.hidden) event.preventDefault();
});

// On narrow screens the links are in one line that scrolls: show the link of the current page.
document.querySelector("nav [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });

// Says that the connection is lost after two failed updates. A single one also fails when the user leaves the page.
const lost = document.getElementById("lost");
let missing = 0;
document.addEventListener("htmx:afterRequest", (event) => {
  missing = event.detail.successful ? 0 : missing + 1;
  lost.hidden = missing < 2;
});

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
  const probe = (name) => { chart.style.color = `var(${name})`; const color = getComputedStyle(chart).color; chart.style.color = ""; return color; };
  const lines = ["--accent", "--good", "--bad", "--warn"].map(probe);
  const axis = { stroke: probe("--quiet"), grid: { stroke: probe("--line"), width: 1 }, ticks: { show: false } };
  plot = new uPlot({
    width: chart.clientWidth,
    height: 220,
    tzDate: (at) => uPlot.tzDate(new Date(at * 1000), "Etc/UTC"),
    series: [{ label: "Day", value: "{YYYY}-{MM}-{DD}" }, ...names.map((label, line) => ({ label, stroke: lines[line % lines.length], width: 2 }))],
    axes: [{ ...axis, values: "{MM}-{DD}" }, { ...axis, size: 60 }],
    scales: { y: { range: (_, low, high) => [0, Math.max(high, 1) * 1.05] } },
  }, data, chart);
}

if (chart) {
  const redraw = () => { plot?.destroy(); plot = undefined; draw(); };
  draw();
  document.addEventListener("htmx:afterSettle", draw);
  addEventListener("resize", () => plot?.setSize({ width: chart.clientWidth, height: 220 }));
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
}
