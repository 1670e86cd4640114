"""Clusters on the loopback interface, for the tests of the Kafka port."""
import contextlib
import json
import os
import random
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
import uuid

NODES = (1, 2, 3)


def free_base():
    """The first of 100 free ports, below those that the system gives to clients. It stays taken, so that other tests choose others."""
    while True:
        base = random.randrange(100, 300) * 100
        with contextlib.suppress(OSError):
            taken = socket.create_server(("127.0.0.1", base))
            for port in range(base + 1, base + 100):
                socket.create_server(("127.0.0.1", port)).close()
            taken.detach()
            return base


def until(what, holds):
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, f"timeout: {what}"
        time.sleep(0.05)


def background(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


@contextlib.contextmanager
def up(program, *flags, stderr=None):
    """Runs `up --kafka` in a new working directory. Yields the bootstrap servers."""
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        base = free_base()
        ports = [f"--{name}-port={base + 10 * at}" for at, name in enumerate(["http", "grpc", "peer", "admin", "kafka"])]
        with subprocess.Popen([program, "up", "--kafka", "--format=json", *ports, *flags], stdout=subprocess.PIPE, stderr=stderr) as process:
            try:
                yield ",".join(node["kafka"] for node in json.loads(process.stdout.readline())["nodes"])
            finally:
                process.terminate()


class Mesh:
    """Three nodes that reach each other through proxies, so that one can be cut off while clients still reach it."""

    def __init__(self, program, directory):
        self.program, self.directory, self.base, self.id = program, directory, free_base(), uuid.uuid4()
        self.processes = {}
        self.cut_off = None
        self.held_bytes = 0
        self.servers = ",".join(self.address(4, node) for node in NODES)
        for node in NODES:
            for other in set(NODES) - {node}:
                background(self.proxy, socket.create_server(("127.0.0.1", self.port(4 + node, other))), node, other)
            self.start(node)
        self.await_ready()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in NODES:
            self.kill(node)

    def port(self, kind, node):
        return self.base + 10 * kind + node

    def address(self, kind, node):
        return f"127.0.0.1:{self.port(kind, node)}"

    def start(self, node):
        peers = ",".join(f"{other}={self.address(2 if other == node else 4 + node, other)}" for other in NODES)
        ports = [f"--listen-{name}={self.address(at, node)}" for at, name in enumerate(["http", "grpc", "peer", "admin", "kafka"])]
        flags = [f"--id={node}", f"--cluster-id={self.id}", f"--peers={peers}", f"--data={self.directory}/{node}", *ports]
        command = [self.program, "node", "--insecure-dev", "--exit-with-parent", "--log-level=error", *flags]
        self.processes[node] = subprocess.Popen(command, stdin=subprocess.PIPE)

    def kill(self, node):
        self.processes[node].kill()
        assert self.processes[node].wait() == -9, f"node {node} had ended before"

    def await_ready(self):
        def is_ready(node):
            with contextlib.suppress(OSError):
                return urllib.request.urlopen(f"http://{self.address(0, node)}/readyz")

        until("all nodes are ready", lambda: all(map(is_ready, NODES)))

    def proxy(self, listener, node, other):
        while True:
            near = listener.accept()[0]
            try:
                far = socket.create_connection(("127.0.0.1", self.port(2, other)))
            except OSError:
                near.close()
                continue
            background(self.pump, near, far, (node, other))
            background(self.pump, far, near, (node, other))

    def pump(self, source, target, ends):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self.held_bytes += len(data) * (self.cut_off in ends)
                while self.cut_off in ends:
                    time.sleep(0.02)
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
