"""Three nodes that reach each other through proxies. Clients reach them directly, also while their links are cut."""
import contextlib
import itertools
import os
import re
import socket
import threading
import time
from pathlib import Path

import harness


class Times:
    """The clock of a run, and the times that must pass several times in it. All are in seconds."""

    def __init__(self, duration):
        self.duration = duration
        # Of idempotency keys, restore points, keys of people, and events. It must outlast the retries of a request.
        self.keep = min(max(round(duration / 12), 100), 3600)
        self.click_retention = self.keep // 2

    def now(self):
        return round(time.monotonic() - harness.BEGAN, 1)

    def settings(self):
        return f"""
            idempotency.keep = "{self.keep}s"
            people.keep = "{self.keep}s"
            backup = {{ to = "backup", key = "backup.key", keep = "{self.keep}s" }}
        """


class Link:
    """The connections between two nodes. A cut link is silent: it holds their bytes, and closes nothing."""

    def __init__(self):
        self.is_up = threading.Event()
        self.is_up.set()
        self.held_bytes = 0

    def cut(self):
        self.held_bytes = 0
        self.is_up.clear()

    def mend(self):
        self.is_up.set()

    def proxy(self, port):
        """Returns an address that leads through this link to the port."""
        listener = socket.create_server(("127.0.0.1", 0))
        background(self.accept, listener, port)
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def accept(self, listener, port):
        while True:
            background(self.connect, listener.accept()[0], port)

    def connect(self, near, port):
        with contextlib.suppress(OSError), near, socket.create_connection(("127.0.0.1", port)) as far:
            responses = background(self.forward, far, near)
            self.forward(near, far)
            responses.join()

    def forward(self, source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if not self.is_up.is_set():
                    self.held_bytes += len(data)
                    self.is_up.wait()
                target.sendall(data)

        self.is_up.wait()
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def background(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


class SoakCluster(harness.Cluster):
    LISTENERS = (*harness.Cluster.LISTENERS, "kafka")

    def __init__(self, stack, program):
        super().__init__(stack, program, "original", [1, 2, 3])
        self.builds = dict.fromkeys(self.nodes, program)
        self.links = {ends: Link() for ends in itertools.combinations(self.nodes, 2)}
        self.routes = {(node, node): self.address("peer", node) for node in self.nodes}
        for ends, link in self.links.items():
            for node, peer in itertools.permutations(ends):
                self.routes[node, peer] = link.proxy(self.port("peer", peer))

        Path("authority.pem").write_text(program.execute(f"cluster authority {self.key}", {}).stdout)

    def route(self, node, peer):
        return self.routes[node, peer]

    def addresses(self, listener):
        return ",".join(self.address(listener, node) for node in self.nodes)

    def kafka_settings(self):
        credentials = {"sasl.mechanism": "PLAIN", "sasl.username": "tester", "sasl.password": self.token, "ssl.ca.location": "authority.pem"}
        return {"bootstrap.servers": self.addresses("kafka"), "security.protocol": "SASL_SSL", "log_level": 0, **credentials}

    def start(self, node):
        super().start(node, self.builds[node])

    def update(self, node, program):
        """Replaces the program of a node as docs/operate/routine.md says."""
        process = self.processes.pop(node)
        assert process.poll() is None, f"node {node} had ended before"
        process.terminate()
        assert process.wait(harness.TIMEOUT) == 0, f"node {node} has shut down with code {process.returncode}"

        self.builds[node] = program
        self.start(node)
        self.await_health()
        assert os.path.samefile(f"/proc/{self.processes[node].pid}/exe", program.path), f"node {node} does not run {program.path}"

    def await_health(self):
        """Returns the status. The command gives up before it would be killed, so that it says what it waits for."""
        self.await_ready()
        return self.run(f"status --wait {harness.TIMEOUT - 30}s")

    def assert_running(self):
        for node, process in [*self.processes.items()]:
            # Another thread may just have stopped the node on purpose.
            has_ended = process.poll() is not None and self.processes.get(node) is process
            assert not has_ended, f"node {node} has ended by itself, with code {process.returncode}"

    def has_detour(self, node, peer):
        return gauges(self.metrics(node), "corduroy_broken_link", "peer").get(str(peer)) == 1


def gauges(metrics, name, label):
    """The values of a metric, by those of one of its labels."""
    return {key: int(value) for key, value in re.findall(rf'^{name}{{.*\b{label}="(.*?)".* (\d+)$', metrics, re.MULTILINE)}
