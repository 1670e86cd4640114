"""Draws the report of a run as SVG: a grid of charts, with a timeline of the faults above each column."""
import collections
import itertools
import math

TEXT, MUTED, GRID, SHADE, RED = "#1F2328", "#59636E", "#E1E4E8", "#F1F4F7", "#CF222E"
NODE_COLORS = {"1": "#0969DA", "2": "#E08A00", "3": "#1A7F37"}
FAULT_KINDS = ["kill", "cut", "update", "finalize"]
# Pixels: the area of a chart within its axes, and the positions of these areas.
WIDTH, HEIGHT = 400, 140
COLUMNS, ROWS = [75, 570], [190, 400, 610, 820, 1030]

# `path`: the keys that lead to its value in a sample.
Line = collections.namedtuple("Line", "label color path dashes", defaults=["none"])
Chart = collections.namedtuple("Chart", "title lines unit", defaults=[1e6])


def nodes(name):
    return [Line(f"node {node}", color, ["nodes", node, name]) for node, color in NODE_COLORS.items()]


def kept(name, label):
    return Line(label, TEXT, ["kept", name], "2 2")


def bound(name):
    return Line("bound", RED, ["bounds", name], "6 3")


CHARTS = [
    Chart("Anonymous memory, MB", [*nodes("memory"), kept("cacheable", "cacheable kept data")]),
    Chart("Data directory, MB", [*nodes("disk"), kept("total", "kept data"), bound("disk")]),
    Chart("Heap in use, MB", [*nodes("heap"), kept("cacheable", "cacheable kept data")]),
    Chart("Write-ahead log, MB", [*nodes("wal"), kept("total", "kept data")]),
    Chart("Backup, MB", [Line("backup", "#8250DF", ["backup"]), kept("total", "kept data"), bound("backup")]),
    Chart("Checkpoints, MB", [*nodes("checkpoints"), kept("states", "states")]),
    Chart("Kept data, MB", [Line("clicks", "#8250DF", ["kept", "clicks"]), Line("other topics", MUTED, ["kept", "logs"]), kept("states", "states")]),
    Chart("Views, MB", [*nodes("views"), kept("states", "states")]),
    Chart("Open files", nodes("files"), unit=1),
]


def text(x, y, words, anchor="start", size=11, is_bold=False):
    style = f'fill="{TEXT}" font-weight="bold"' if is_bold else f'fill="{MUTED}"'
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-size="{size}" {style}>{words}</text>'


def polyline(points, color, dashes="none", width=1):
    coordinates = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    return f'<polyline points="{coordinates}" fill="none" stroke="{color}" stroke-width="{width}" stroke-dasharray="{dashes}"/>'


def group(x, y, elements):
    return "\n".join([f'<g transform="translate({x} {y})">', *elements, "</g>"])


def ticks(largest):
    """Round numbers from 0 to at least `largest`."""
    power = 10 ** math.floor(math.log10(largest / 7))
    step = next(factor * power for factor in (1, 2, 5, 10) if 7 * factor * power >= largest * 0.999)
    return [step * index for index in range(math.ceil(largest / step) + 1)]


def value_of(sample, line):
    """None while a node is down."""
    for key in line.path:
        sample = sample.get(key)
    return sample


class Figure:
    def __init__(self, report):
        self.report, self.samples = report, report["samples"]
        self.now = self.samples[-1]["at"] if self.samples else 0
        self.end = max(self.now, report["seconds"]["duration"])

    def x(self, seconds):
        return WIDTH * seconds / self.end

    def span(self, period, y, height, color):
        """A period that has no end yet lasts until now."""
        left, right = self.x(period["from"]), self.x(period.get("to", self.now))
        return f'<rect x="{left:.1f}" y="{y}" width="{max(right - left, 1):.1f}" height="{height}" fill="{color}"/>'

    def heading(self):
        verdict = "passed" if self.report["passed"] else "not passed"
        yield text(0, 0, f"Soak test: {self.now / 60:.0f} minutes, {len(self.report['faults'])} faults, {verdict}", size=22, is_bold=True)
        yield text(0, 22, ", ".join(f"{name}: {count:,}" for name, count in self.report["progress"].items()))
        yield text(0, 38, f"Node {self.report['steady']['node']} stays up during the shaded time. Seed {self.report['seed']}.")

    def timeline(self):
        for row, kind in enumerate(FAULT_KINDS):
            yield text(-8, 12 * row + 8, kind, "end")
            yield from (self.span(fault, 12 * row, 9, MUTED) for fault in self.report["faults"] if fault["kind"] == kind)

    def chart(self, chart):
        yield text(0, -28, chart.title, size=14, is_bold=True)
        yield from self.legend(line for line in chart.lines if any(value_of(sample, line) is not None for sample in self.samples))
        if "from" in self.report["steady"]:
            yield self.span(self.report["steady"], 0, HEIGHT, SHADE)

        values = [value_of(sample, line) or 0 for sample in self.samples for line in chart.lines]
        levels = ticks(max(values, default=0) / chart.unit or 1)
        yield from self.axes(levels)

        top = levels[-1] * chart.unit
        for line in chart.lines:
            for is_down, samples in itertools.groupby(self.samples, lambda sample: value_of(sample, line) is None):
                if not is_down:
                    points = [(self.x(sample["at"]), HEIGHT * (1 - value_of(sample, line) / top)) for sample in samples]
                    yield polyline(points, line.color, line.dashes, self.width(line))

    def width(self, line):
        """Thin for the nodes that restart all the time, which would hide the one that stays up."""
        return 0.6 if line.path[0] == "nodes" and line.path[1] != str(self.report["steady"]["node"]) else 1.5

    def legend(self, lines):
        x = 0
        for line in lines:
            yield polyline([(x, -14), (x + 15, -14)], line.color, line.dashes)
            yield text(x + 19, -10, line.label)
            x += 34 + 6 * len(line.label)

    def axes(self, levels):
        for level in levels:
            y = HEIGHT * (1 - level / levels[-1])
            yield polyline([(0, y), (WIDTH, y)], GRID)
            yield text(-8, y + 4, f"{level:g}", "end")
        for minute in ticks(self.end / 60):
            if 60 * minute <= self.end:
                yield text(self.x(60 * minute), HEIGHT + 15, f"{minute:g} min", "middle")


def draw(report):
    figure = Figure(report)
    return "\n".join([
        '<svg width="1000" height="1210" viewBox="0 0 1000 1210" font-family="sans-serif" xmlns="http://www.w3.org/2000/svg">',
        '<rect width="1000" height="1210" fill="#FFFFFF"/>',
        group(30, 38, figure.heading()),
        *(group(x, 92, figure.timeline()) for x in COLUMNS),
        *(group(x, y, figure.chart(chart)) for (y, x), chart in zip(itertools.product(ROWS, COLUMNS), CHARTS)),
        "</svg>",
    ])
