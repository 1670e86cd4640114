"""The faults, one at a time. Each is asserted to have fired. All clients must progress after it, and during it if a majority is left.

    first    all faults, with updates forward and back
    steady   one node stays up, because restarts would hide its leaks. The others get all faults, and one has a long outage
    last     the upgrade is finalized; all faults with the next build
"""
import contextlib
import filecmp
import random
import time

from harness import say, until

# The share of the run that each phase has. A phase without a share still has each of its faults once.
DEFAULT_SHARES = {"first": 0.3, "steady": 0.5, "last": 0.2}
STEADY_SHARES = {"first": 0, "steady": 1, "last": 0}
# The preferred leader of the cluster map, so it also copies the backup. Another node would take that role at a random time, and its
# process would then grow by about 30 MB, which looks like a leak.
STEADY_NODE = 1


class Faults:
    def __init__(self, cluster, load, times, seed, next_program):
        self.cluster, self.load, self.times, self.seed = cluster, load, times, seed
        self.first_program, self.next_program = cluster.program, next_program
        self.journal = []
        # The node that stays up, and later the times `from` and `to`.
        self.steady = {"node": STEADY_NODE}

    def run(self, shares):
        faults = [self.kill_one, self.kill_all, self.cut_link, self.isolate]
        self.phase("first", shares["first"], self.cluster.nodes, self.update, [*faults, self.update])

        node = self.steady["node"]
        until(f"node {node} copies the backup", lambda: self.cluster.backup().get("node") == node)
        process = self.cluster.processes[node]
        self.steady["from"] = self.times.now()
        others = [other for other in self.cluster.nodes if other != node]
        self.phase("steady", shares["steady"], others, self.long_outage, [*faults, self.update])
        self.steady["to"] = self.times.now()
        assert process.poll() is None, f"node {node} has not stayed up"

        self.phase("last", shares["last"], self.cluster.nodes, self.finalize, faults)

    def phase(self, name, share, victims, opening, faults):
        """Runs `opening` once, and then `faults` in shuffled rounds, the first of them completely. Only `victims` are stopped."""
        say(f"the {name} phase begins")
        end = self.times.now() + share * self.times.duration
        # The number of faults in a phase depends on the machine, so each phase has its own generator.
        self.random, self.victims = random.Random(f"{self.seed} {name}"), victims

        for fault in [opening, *self.random.sample(faults, len(faults))]:
            fault()
        rest = []
        while self.times.now() < end:
            rest = rest or self.random.sample(faults, len(faults))
            rest.pop()()

    @contextlib.contextmanager
    def fault(self, kind, text):
        """Records a fault, and waits for the recovery from it."""
        say(text)
        entry = {"kind": kind, "text": text, "from": self.times.now()}
        self.journal.append(entry)
        yield
        entry["to"] = self.times.now()

        self.cluster.await_health()
        self.load.await_progress()
        entry["recovered"] = self.times.now()
        self.pause()

    def pause(self):
        time.sleep(self.random.uniform(0, min(self.times.duration / 120, 30)))

    @contextlib.contextmanager
    def killed(self, *nodes):
        with self.fault("kill", f"kill -9 of {name_nodes(nodes)}"):
            self.cluster.kill(*nodes)
            yield
            for node in nodes:
                self.cluster.start(node)

    def kill_one(self):
        with self.killed(self.random.choice(self.victims)):
            self.load.await_progress()
            self.pause()

    def kill_all(self):
        with self.killed(*self.victims):
            self.pause()

    def long_outage(self):
        """In a full run, the others meanwhile delete records that the node has never had."""
        with self.killed(self.random.choice(self.victims)):
            time.sleep(self.times.duration / 10)
            self.load.await_progress()

    def cut_link(self):
        (node, peer), link = self.random.choice([*self.cluster.links.items()])
        self.cut(f"cut between nodes {node} and {peer}", [link], lambda: self.cluster.has_detour(node, peer))

    def isolate(self):
        node = self.random.choice(self.cluster.nodes)
        links = [link for ends, link in self.cluster.links.items() if node in ends]
        self.cut(f"isolation of node {node}", links, lambda: not self.cluster.is_ready(node))

    def cut(self, text, links, is_noticed):
        with self.fault("cut", text):
            for link in links:
                link.cut()
            until(f"the {text} holds bytes, and is noticed", lambda: all(link.held_bytes for link in links) and is_noticed())

            self.load.await_progress()
            self.pause()
            for link in links:
                link.mend()

    def update(self):
        is_updated = self.cluster.builds[self.victims[0]] is self.next_program
        self.roll(self.first_program if is_updated else self.next_program)

    def roll(self, program):
        nodes = self.random.sample(self.victims, len(self.victims))
        with self.fault("update", f"{'update' if program is self.next_program else 'rollback'} of {name_nodes(nodes)}"):
            for node in nodes:
                self.cluster.update(node, program)
                self.load.await_progress()

    def finalize(self):
        self.roll(self.next_program)
        self.cluster.program = self.next_program
        with self.fault("finalize", "cluster finalize"):
            versions = self.cluster.run("cluster finalize --yes")
            is_same_build = filecmp.cmp(self.first_program.path, self.next_program.path, shallow=False)
            assert is_same_build or versions["protocol"] > versions["previous"], f"the protocol version has not risen: {versions}"
            say(f"the protocol version was {versions['previous']}, and is {versions['protocol']}")


def name_nodes(nodes):
    return f"node{'s' * (len(nodes) > 1)} {', '.join(map(str, nodes))}"
