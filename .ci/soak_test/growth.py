"""Samples what the nodes and the backup use, and compares it with the data that they keep. All sizes are in bytes.

The bounds of the book have large constants, so a slow leak stays below them. `check_leak` looks for one in the node that stays up, by
two measures:

    memory   the anonymous memory of the process, as Linux reports it. It includes what the allocator keeps after a burst
    heap     the bytes that the program has allocated and not freed, as its metric `heap_bytes` reports them
"""
import collections
import contextlib
import http.client
import json
import os
import re
import statistics
from pathlib import Path

from . import plot, repeating
from .cluster import gauges
from .load import Clicks

MIB, GIB = 2**20, 2**30
SAMPLES = 360
CLICK_RATE = Clicks.per_second * Clicks.SIZE
# The book has no bound for open files. A node needs about 50 here, beside the files of its log.
OPEN_FILES = 200
# Seconds in which the allocator and the buffers of a new process reach their size.
WARM_UP = 600

# The settings of the caches, and how much they can hold: bytes of each partition, and a share of the states. `noise` is the growth of
# each measure that kept data need not explain. The allocator makes `memory` vary by about 16 MiB. Only the small caches allow a tight
# limit for `heap`: with the default ones, the caches of the views fill, too, and `cacheable` does not count them.
Caches = collections.namedtuple("Caches", "settings hot_tail share_of_states noise")
DEFAULT_CACHES = Caches(settings="", hot_tail=16 * MIB, share_of_states=1, noise={"memory": 16 * MIB, "heap": 16 * MIB})
SMALL_CACHES = Caches(
    # Views are off, because sled's cache grows by tens of megabytes beyond a small limit: see docs/internals/architecture.md.
    settings='limits = { hot_tail = "64KiB", index_cache = "256KiB", view_cache = "0B", state = "64KiB" }',
    hot_tail=MIB // 16,
    # sizing.md: changed aggregates stay in memory until they have an eighth of the size of their table.
    share_of_states=1 / 8,
    noise={"memory": 16 * MIB, "heap": 2 * MIB},
)


class TooShort(Exception):
    """The run was too short for a check."""


def disk_usage(directory):
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += 512 * os.stat(Path(folder, name)).st_blocks
    return total


def process_usage(process):
    """Empty if the process has just ended."""
    with contextlib.suppress(OSError):
        files = len(os.listdir(f"/proc/{process.pid}/fd"))
        if memory := re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text()):
            return {"pid": process.pid, "memory": 1024 * int(memory[1]), "files": files}
    return {}


class Monitor:
    """Keeps `report`, which is the content of soak.json."""

    def __init__(self, cluster, load, faults, times, caches, directory):
        self.cluster, self.load, self.times, self.caches, self.directory = cluster, load, times, caches, directory
        self.samples = []
        # Sizes by topic, as the node that stays up has last reported them.
        self.topics, self.states = {}, {}
        self.report = {
            "passed": False,
            "seed": faults.seed,
            "seconds": vars(times),
            "caches": caches.settings or "defaults",
            "progress": {},
            "checks": {},
            "steady": faults.steady,
            "slopes": {},
            "faults": faults.journal,
            "samples": self.samples,
        }

    def running(self):
        return repeating(self.sample, per_second=min(SAMPLES / self.times.duration, 1 / 3))

    def sample(self, _number):
        self.cluster.assert_running()
        steady = self.report["steady"]["node"]
        metrics = self.scrape(steady)
        self.topics |= gauges(metrics, "corduroy_topic_bytes", "topic")
        self.states |= gauges(metrics, "corduroy_topic_state_bytes", "topic")

        kept, nodes = self.kept_data(), {str(node): self.usage(node) for node in self.cluster.nodes}
        if heap := re.search(r"^heap_bytes\b.* (\d+)$", metrics, re.MULTILINE):
            nodes[str(steady)]["heap"] = int(heap[1])
        self.samples.append({"at": self.times.now(), "nodes": nodes, "backup": disk_usage("backup"), "kept": kept, "bounds": self.bounds(kept)})
        self.save()

    def usage(self, node):
        data, process = self.cluster.data(node), self.cluster.processes.get(node)
        folders = {folder: disk_usage(f"{data}/{folder}") for folder in ["wal", "checkpoints", "views"]}
        return {"disk": disk_usage(data), **folders, **(process_usage(process) if process else {})}

    def scrape(self, node):
        """Empty if the node does not answer."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self.cluster.metrics(node, timeout=2)
        return ""

    def kept_data(self):
        # The clicks are counted from the journal. Otherwise a retention that deletes nothing would raise its own bound.
        clicks = Clicks.SIZE * self.load.clicks.sent_within(self.times.click_retention)
        logs = sum(size for topic, size in self.topics.items() if topic != "clicks")
        states = sum(self.states.values())
        # What a node may have in memory. Each large topic has one partition.
        cacheable = round(states * self.caches.share_of_states) + sum(min(size, self.caches.hot_tail) for size in self.topics.values())
        return {"total": clicks + logs + states, "clicks": clicks, "logs": logs, "states": states, "cacheable": cacheable}

    def bounds(self, kept):
        """What the pages in docs/operate promise."""
        # backups.md adds a day to `backup.keep`: the intervals of full backups and of cleaning. Here each is half of `backup.keep`.
        # A fault that slows the clients down does not shrink the backup, so take their full rate and the largest size so far.
        written = round(CLICK_RATE * min(2 * self.times.keep, self.times.now())) + kept["logs"]
        most_kept = max([kept["total"], *(sample["kept"]["total"] for sample in self.samples)])
        return {
            # sizing.md: caches and queues, and the states, twice while a checkpoint is written.
            "memory": GIB + 2 * kept["states"],
            "files": OPEN_FILES + max(len(os.listdir(f"{self.cluster.data(node)}/wal")) for node in self.cluster.nodes),
            # sizing.md: "twice what its topics keep, plus 1 GiB and five seconds of appends".
            "disk": 2 * kept["total"] + GIB + 5 * CLICK_RATE,
            # backups.md: "twice the size of the topics, plus twice what is written".
            "backup": 2 * most_kept + 2 * written,
        }

    def check(self):
        assert self.topics, "the metrics had no sizes of topics"
        peaks = {name: max((share_of_bound(sample, name), sample["at"]) for sample in self.samples) for name in self.samples[0]["bounds"]}
        summary = ", ".join(f"{name} {share:.0%} at {at:.0f} s" for name, (share, at) in peaks.items())
        assert all(share <= 1 for share, _ in peaks.values()), f"a bound was exceeded: {summary}"
        return f"the largest shares of the bounds were {summary}"

    def check_leak(self, measure):
        """Compares the medians of the first and the last fifth of the time in which one node stayed up, after its warm-up."""
        steady = self.report["steady"]
        if steady["to"] - steady["from"] < 2 * WARM_UP:
            raise TooShort(f"no node stayed up for {2 * WARM_UP // 60} minutes")
        node = str(steady["node"])
        warm = [sample for sample in self.samples if steady["from"] + WARM_UP <= sample["at"] <= steady["to"]]
        samples = [sample for sample in warm if measure in sample["nodes"][node]]
        assert len(samples) > len(warm) / 2, f"only {len(samples)} of {len(warm)} samples have the {measure}"
        first, last = samples[: len(samples) // 5], samples[-(len(samples) // 5) :]

        def growth(value_of):
            return statistics.median(map(value_of, last)) - statistics.median(map(value_of, first))

        used = growth(lambda sample: sample["nodes"][node][measure])
        kept = growth(lambda sample: sample["kept"]["cacheable"])
        minutes = growth(lambda sample: sample["at"]) / 60
        # Small entries and decoded states take about twice their size on disk.
        allowed = 2 * max(kept, 0) + self.caches.noise[measure]

        summary = (
            f"in {minutes:.0f} minutes, the {measure} grew by {used / 1e6:.1f} MB of {allowed / 1e6:.1f} allowed, "
            f"and the data that a node may cache by {kept / 1e6:.1f} MB"
        )
        assert used <= allowed, summary
        return summary

    def report_slopes(self):
        """Prints the growth per hour while one node stayed up. Caches fill at first, so the second half has its own column."""
        steady = self.report["steady"]
        series = {}
        for sample in self.samples:
            if steady["from"] <= sample["at"] <= steady["to"]:
                kept = {f"kept: {name}": size for name, size in sample["kept"].items()}
                for name, value in {**sample["nodes"][str(steady["node"])], "backup": sample["backup"], **kept}.items():
                    series.setdefault(name, []).append((sample["at"], value))
        del series["pid"]

        print(f"\nnode {steady['node']}, up for {(steady['to'] - steady['from']) / 60:.0f} minutes; sizes in MB")
        print(f"{'':16}{'first':>12}{'last':>12}{'per hour':>12}{'second half':>12}")
        for name, points in series.items():
            row = {"first": points[0][1], "last": points[-1][1], "perHour": slope(points), "secondHalf": slope(points[len(points) // 2 :])}
            self.report["slopes"][name] = row
            print(f"{name:16}" + "".join(f"{value / (1 if name == 'files' else 1e6):12.1f}" for value in row.values()))
        print()

    def save(self):
        self.report["progress"] = {client.name: client.progress() for client in self.load.clients}
        for name, text in {"soak.json": json.dumps(self.report), "soak.svg": plot.draw(self.report)}.items():
            new = self.directory / f"{name}.new"
            new.write_text(text + "\n")
            new.replace(self.directory / name)


def share_of_bound(sample, name):
    """For a bound of each node, the largest share."""
    used = sample[name] if name in sample else max(usage.get(name, 0) for usage in sample["nodes"].values())
    return used / sample["bounds"][name]


def slope(points):
    """Per hour, by least squares."""
    return round(3600 * statistics.linear_regression(*zip(*points)).slope)
