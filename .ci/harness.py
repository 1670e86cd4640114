"""Secured clusters on the loopback interface, for .ci/bucket and .ci/soak. All files are in the working directory."""
import collections
import contextlib
import dataclasses
import http.client
import http.server
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import threading
import time
from datetime import datetime, timezone
from pathlib import Path

# Seconds. Only something that is broken takes so long.
TIMEOUT = 120
BEGAN = time.monotonic()


def isolate(home):
    """Keeps the settings, credentials and proxies of the caller from the nodes, and lets SIGTERM clean up as Ctrl-C does."""
    for name in [name for name in os.environ if name.startswith(("CORDUROY_", "AWS_", "OTEL_")) or name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ["HOME"] = home
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def print_logs():
    for log in sorted(Path().glob("*.log")):
        print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-25:], sep="\n")


def say(text):
    print(f"{time.monotonic() - BEGAN:4.0f} s  {text}", flush=True)


def until(what, find):
    """Returns the first true result of `find`."""
    deadline = time.monotonic() + TIMEOUT
    while not (found := find()):
        assert time.monotonic() < deadline, f"timeout: {what}"
        time.sleep(0.1)
    return found


def parse_time(text):
    return datetime.fromisoformat(text).timestamp()


def show_time(seconds):
    return datetime.fromtimestamp(seconds, timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def free_ports(stack):
    """The first of 20 free ports, below those that the system gives to clients. SeaweedFS also opens each port plus 10000."""
    while True:
        base = random.randrange(100, 200) * 100
        with contextlib.suppress(OSError), contextlib.ExitStack() as attempt:
            for first in (base, base + 10_000):
                # Claims the block as `reserve_ports` of the Rust tests does. Otherwise they could take the ports of a node that is down.
                attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", first))
                for port in range(first + 1, first + 21):
                    socket.create_server(("127.0.0.1", port)).close()
            stack.push(attempt.pop_all())
            return base + 1


def spawn(stack, log, command, variables):
    """Starts a process that ends with `stack`."""
    with open(f"{log}.log", "a") as output:
        process = subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.PIPE, stdout=output, stderr=output)
    stack.callback(lambda: (process.kill(), process.communicate()))
    return process


Response = collections.namedtuple("Response", "status headers body")


def send(port, method, path, headers, body=None, timeout=TIMEOUT):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return Response(response.status, response.getheaders(), response.read())


def serve(stack, respond):
    """Starts an HTTP server, and returns its port. `respond` gets a request and its body. If it returns None, the connection is closed."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def handle_any(self):
            # A client may be killed at any time.
            with contextlib.suppress(ConnectionError):
                length = int(self.headers.get("content-length", 0))
                body = self.rfile.read(length)
                if len(body) == length and (response := respond(self, body)):
                    self.write(response)

        def write(self, response):
            self.send_response_only(response.status)
            for name, value in response.headers:
                if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("content-length", len(response.body))
            self.end_headers()
            self.wfile.write(response.body)

        do_GET = do_PUT = do_POST = do_DELETE = handle_any

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 128

    server = stack.enter_context(Server(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_port


class Receiver:
    """The target of the webhook. It keeps the bodies of the calls."""

    def __init__(self, stack):
        self.calls = []
        self.port = serve(stack, lambda _, body: self.calls.append(body) or Response(200, [], b""))
        self.settings = f'[webhook]\ntargets = "127.0.0.1:{self.port}"'


@dataclasses.dataclass
class Program:
    """The executable of a Corduroy program."""

    path: str

    def __post_init__(self):
        self.path = os.path.abspath(self.path)

    def execute(self, line, variables):
        return subprocess.run([self.path, *line.split()], env=os.environ | variables, capture_output=True, text=True, timeout=TIMEOUT)

    def run(self, line, variables={}):
        """Runs a command that must succeed, and returns its JSON."""
        result = self.execute(f"{line} --format=json", variables)
        assert result.returncode == 0, f"`{line}` ended with code {result.returncode}: {result.stdout}{result.stderr}"
        return json.loads(result.stdout)


class Cluster:
    """Secured nodes with their files in one directory. They end with `stack`."""

    LISTENERS = ("peer", "http", "grpc", "admin")

    def __init__(self, stack, program, name, nodes):
        self.stack, self.program, self.name, self.nodes = stack, program, name, nodes
        self.base = free_ports(stack)
        # Of the nodes that should be running.
        self.processes = {}
        self.token = None
        self.key = f"{name}/cluster.key"
        self.operator = {"CORDUROY_CLUSTER_KEY": self.key, "CORDUROY_ADMIN": ",".join(self.address("admin", node) for node in nodes)}

        os.mkdir(name)
        program.run(f"cluster new {self.key}")

    def port(self, listener, node):
        return self.base + len(self.LISTENERS) * node + self.LISTENERS.index(listener)

    def address(self, listener, node):
        return f"127.0.0.1:{self.port(listener, node)}"

    def data(self, node):
        return f"{self.name}/{node}"

    def start_all(self, settings, variables):
        """`settings`: the text of the configuration file."""
        Path(self.name, "node.toml").write_text(settings)
        self.variables = variables
        for node in self.nodes:
            self.start(node)
        self.await_ready()
        self.token = self.program.execute("access token tester --role admin", self.operator).stdout.strip()
        assert self.token, "no token was created"

    def start(self, node, program=None):
        flags = [f"--config={self.name}/node.toml", f"--cluster-key={self.key}", f"--data={self.data(node)}", *self.membership(node)]
        flags += [f"--listen-{listener}={self.address(listener, node)}" for listener in self.LISTENERS]
        command = [(program or self.program).path, "node", "--exit-with-parent", "--log-format=human", *flags]
        self.processes[node] = spawn(self.stack, f"{self.name}-{node}", command, self.variables)

    def membership(self, node):
        return [f"--id={node}", "--peers=" + ",".join(f"{peer}={self.route(node, peer)}" for peer in self.nodes)]

    def route(self, _node, peer):
        """The address at which a node reaches a peer."""
        return self.address("peer", peer)

    def is_ready(self, node):
        assert self.processes[node].poll() is None, f"node {node} has ended"
        with contextlib.suppress(OSError):
            return send(self.port("http", node), "GET", "/readyz", {}).status == 200

    def await_ready(self):
        until("all nodes are ready", lambda: all(map(self.is_ready, self.nodes)))

    def kill(self, *nodes):
        processes = {node: self.processes.pop(node) for node in nodes}
        for process in processes.values():
            process.kill()
        for node, process in processes.items():
            assert process.wait() == -signal.SIGKILL, f"node {node} had ended before"

    def run(self, line):
        return self.program.run(line, self.operator)

    def inspect(self, line):
        """The JSON of a command whose exit code depends on the health of the cluster. Empty if no node answers."""
        return json.loads(self.program.execute(f"{line} --format=json", self.operator).stdout or "{}")

    def conditions(self):
        return {found["condition"]: found["text"] for found in self.inspect("status").get("conditions", [])}

    def backup(self):
        return self.inspect("backups").get("continuous") or {}

    def await_point(self):
        """Waits until the backup has all that was acknowledged until now. Returns the node that copies."""
        now = time.time()

        def copier():
            backup = self.backup()
            return backup.get("asOf") and parse_time(backup["asOf"]) > now and backup["node"]

        return until("a new restore point is stored", copier)

    def call(self, method, path, body=None, key=None, accepted=()):
        """Sends a request to one node after the other until one answers it. Returns its JSON, or None for an accepted status."""
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"} | ({"idempotency-key": key} if key else {})
        text = None if body is None else json.dumps(body)
        deadline = time.monotonic() + TIMEOUT
        for attempt, node in enumerate(itertools.cycle(random.sample(self.nodes, len(self.nodes)))):
            try:
                # The first attempts end soon, because a node may be paused.
                response = send(self.port("http", node), method, path, headers, text, timeout=1 + attempt)
            except (OSError, http.client.HTTPException) as error:
                response = Response(503, [], repr(error))

            if response.status < 300:
                return json.loads(response.body or "{}")
            if response.status in accepted:
                return None
            # A node may not have heard of the token yet.
            is_transient = response.status in (401, 429, 503, 504)
            assert is_transient and time.monotonic() < deadline, f"{method} {path}: {response.status} {response.body}"
            time.sleep(0.05)

    def append(self, topic, values, parameters=""):
        return self.call("POST", f"/_corduroy/topics/{topic}/records?{parameters}", [{"value": value} for value in values])

    def page(self, topic, parameters, partition=0):
        return self.call("GET", f"/_corduroy/topics/{topic}/partitions/{partition}/records?{parameters}")

    def records(self, topic, partition=0):
        page = self.page(topic, "limit=1000", partition)
        records = page["records"]
        while page["next"] < page["end"]:
            page = self.page(topic, f"limit=1000&from={page['next']}", partition)
            records += page["records"]
        return records

    def metrics(self, node, timeout=TIMEOUT):
        return send(self.port("http", node), "GET", "/metrics", {"authorization": f"Bearer {self.token}"}, timeout=timeout).body.decode()


class RestoredCluster(Cluster):
    """The first node of a new cluster. Its data is restored, but it is not started yet. `source`: the arguments that select a point."""

    def __init__(self, stack, program, source, variables):
        super().__init__(stack, program, "restored", [1])
        summary = program.run(f"restore {source} --backup-key backup.key --data {self.data(1)} --cluster-key {self.key}", variables)
        self.as_of, self.point = parse_time(summary["asOf"]), parse_time(summary["point"])

    def membership(self, node):
        return [f"--join={self.address('peer', node)}", f"--address={self.address('peer', node)}"]
