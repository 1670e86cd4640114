"""The clients. Each repeats a request until it knows the outcome, so its journal says exactly what the cluster must have."""
import bisect
import collections
import contextlib
import json
import random
import time
from pathlib import Path

import confluent_kafka as confluent

import harness
from harness import spawn, until

from . import repeating

# Services whose old events are deleted. `wallets` keeps all, because the projection of the restored cluster reads them again.
TRIMMED_SERVICES = ["order", "payment", "stock", "transfers", "webhook"]


def expect(what, expected, found):
    """Compares two dictionaries."""
    wrong = [key for key in {**expected, **found} if expected.get(key) != found.get(key)]
    examples = "; ".join(f"{key} is {found.get(key)}, expected {expected.get(key)}" for key in wrong[:5])
    assert not wrong, f"{len(wrong)} {what} differ from the journal: {examples}"


def expect_eventually(what, expected, read):
    """For effects that may follow the acknowledgement."""
    with contextlib.suppress(AssertionError):
        until(what, lambda: read() == expected)
    expect(what, expected, read())


class Client:
    """A client has a `name`, a `step(number)` that is called `per_second` times a second, and a `check(cluster)` that returns a summary."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.journal = []

    def progress(self):
        return len(self.journal)

    def finish(self):
        """Completes the work that is open after the last step."""


class Checkouts(Client):
    """Creates, fills and checks out orders. Every tenth asks for more than the stock, so its payment must be released."""

    name, per_second = "checkouts", 1
    USERS, CREDIT = 50, 10**9
    ITEMS, STOCK, PRICE = 20, 100_000, 3
    Order = collections.namedtuple("Order", "id user item quantity is_paid")

    def __init__(self, cluster, seed):
        super().__init__(cluster)
        self.random = random.Random(f"{seed} checkouts")
        cluster.call("POST", f"/payment/batch_init/{self.USERS}/{self.CREDIT}", key="users")
        cluster.call("POST", f"/stock/batch_init/{self.ITEMS}/{self.STOCK}/{self.PRICE}", key="items")

    def step(self, number):
        user, item = self.random.randrange(self.USERS), self.random.randrange(self.ITEMS)
        quantity = self.STOCK + 1 if number % 10 == 9 else self.random.randint(1, 5)

        order = self.cluster.call("POST", f"/orders/create/{user}", key=f"create-{number}")["order_id"]
        self.cluster.call("POST", f"/orders/addItem/{order}/{item}/{quantity}", key=f"add-{number}")
        # Any checkout is refused if a fault outlasts its deadline.
        reply = self.cluster.call("POST", f"/orders/checkout/{order}", key=f"checkout-{number}", accepted=[409])
        self.journal.append(self.Order(order, user, item, quantity, reply is not None))

    def progress(self):
        return sum(order.is_paid for order in self.journal)

    def check(self, cluster):
        found = {order.id: cluster.call("GET", f"/orders/find/{order.id}") for order in self.journal}
        expected = {order.id: (order.is_paid, [[str(order.item), order.quantity]]) for order in self.journal}
        expect("orders", expected, {key: (order["paid"], order["items"]) for key, order in found.items()})
        last = cluster.call("GET", f"/orders/detail/{self.journal[-1].id}")["orderRef"]
        assert last == f"OS{len(self.journal):06}-ORD", f"{len(self.journal)} orders were created, but the last one is {last}"

        credit, stock = dict.fromkeys(range(self.USERS), self.CREDIT), dict.fromkeys(range(self.ITEMS), self.STOCK)
        for order in self.journal:
            if order.is_paid:
                credit[order.user] -= order.quantity * self.PRICE
                stock[order.item] -= order.quantity
        expect_eventually("credits", credit, lambda: {user: cluster.call("GET", f"/payment/find_user/{user}")["credit"] for user in credit})
        expect_eventually("stocks", stock, lambda: {item: cluster.call("GET", f"/stock/find/{item}")["stock"] for item in stock})
        return f"money and stock match {self.progress()} paid and {len(self.journal) - self.progress()} refused orders"


class Transfers(Client):
    """Starts runs of the workflow, and approves or rejects each some steps later. The amount of a transfer is also its id."""

    name, per_second = "transfers", 1
    WALLETS, BALANCE = [f"wallet-{number}" for number in range(20)], 10**12
    # So many runs wait for their signal when a fault begins.
    OPEN = 10
    Transfer = collections.namedtuple("Transfer", "amount source target is_approved")

    def __init__(self, cluster, seed):
        super().__init__(cluster)
        self.random = random.Random(f"{seed} transfers")
        self.ended = 0
        for wallet in self.WALLETS:
            cluster.call("POST", f"/wallets/{wallet}", {"Deposit": self.BALANCE}, key=wallet)

    def step(self, number):
        amount, (source, target) = number + 1, self.random.sample(self.WALLETS, 2)
        self.cluster.call("POST", f"/transfers/{amount}", {"from": source, "to": target, "amount": amount}, key=f"start-{amount}")
        self.journal.append(self.Transfer(amount, source, target, is_approved=self.random.random() < 0.75))
        if number >= self.OPEN:
            self.end_oldest()

    def end_oldest(self):
        transfer = self.journal[self.ended]
        self.cluster.call("POST", f"/transfers/{transfer.amount}/approval", transfer.is_approved, key=f"signal-{transfer.amount}")
        until(f"{transfer} ends", lambda: self.outcome(self.cluster, transfer) != "running")
        self.ended += 1

    def finish(self):
        while self.ended < len(self.journal):
            self.end_oldest()

    def outcome(self, cluster, transfer):
        run = cluster.call("GET", f"/transfers/{transfer.amount}")
        return run["result"]["name"] if run["status"] == "failed" else run["status"]

    def check(self, cluster):
        outcomes = {transfer: "completed" if transfer.is_approved else "rejected" for transfer in self.journal}
        expect("runs", outcomes, {transfer: self.outcome(cluster, transfer) for transfer in self.journal})

        balances = dict.fromkeys(self.WALLETS, self.BALANCE)
        events = [(wallet, "Deposited", self.BALANCE) for wallet in self.WALLETS]
        for amount, source, target, is_approved in self.journal:
            payee = target if is_approved else source
            balances[source] -= amount
            balances[payee] += amount
            events += [(source, "Withdrawn", amount), (payee, "Deposited", amount)]
        expect("balances", balances, {wallet: cluster.call("GET", f"/wallets/{wallet}")["balance"] for wallet in balances})

        movements = [event for event in cluster.records("wallets") if event["event"] in ("Deposited", "Withdrawn")]
        stored = [(event["key"], event["event"], event["data"]) for event in movements]
        expect("counts of events", collections.Counter(events), collections.Counter(stored))

        sums = dict.fromkeys(cluster.nodes, len(self.WALLETS) * self.BALANCE)
        expect_eventually("sums of the projection", sums, lambda: {node: self.projected_sum(cluster, node) for node in sums})
        return f"wallets and the projection match {len(outcomes)} runs, {[*outcomes.values()].count('rejected')} of them rejected"

    def projected_sum(self, cluster, node):
        with contextlib.suppress(FileNotFoundError):
            return int(Path(cluster.data(node), "app/total").read_text().split()[0])


class Owners(Client):
    """Gives wallets a sealed owner, and forgets every second one a step later."""

    name, per_second = "owners", 0.5

    def step(self, number):
        person = {"id": f"person-{number}", "name": f"Owner {number}", "forgotten_at": None}
        self.cluster.call("POST", f"/wallets/{person['id']}/owner", person["name"], key=person["id"])
        if number % 2 == 1:
            self.forget(self.journal[-1])
        self.journal.append(person)

    def forget(self, person):
        assert self.open(self.cluster, person) == person["name"], f"{person} is not readable"
        self.cluster.call("POST", f"/_corduroy/people/{person['id']}/forget")
        person["forgotten_at"] = time.time()
        assert self.open(self.cluster, person) is None, f"{person} is still readable"

    def open(self, cluster, person):
        return cluster.call("GET", f"/wallets/{person['id']}/owner")

    def check(self, cluster):
        names = {person["id"]: None if person["forgotten_at"] else person["name"] for person in self.journal}
        expect("owners", names, {person["id"]: self.open(cluster, person) for person in self.journal})
        events = collections.Counter(event["key"] for event in cluster.records("wallets") if event["event"] == "OwnerSet")
        expect("counts of events", dict.fromkeys(names, 1), events)
        return f"of {len(names)} people, exactly the {[*names.values()].count(None)} forgotten ones are unreadable"

    def check_keys(self, times):
        """Asks for some of the destroyed keys. The deadline in routine.md is for running nodes, so these get twice that time."""
        deadline = 2 * (1.1 * times.keep + 20 * 60)
        ages = {person["id"]: time.time() - person["forgotten_at"] for person in self.journal[::50] if person["forgotten_at"]}
        reports = {person: self.cluster.call("GET", f"/_corduroy/people/{person}") for person in ages}
        stored = [person for person, report in reports.items() if not report["isKeyGone"]]

        for person in stored:
            assert ages[person] < deadline, f"a key is stored {ages[person]:.0f} s after its erasure: {reports[person]}"
        due = sum(age >= deadline for age in ages.values())
        return f"{len(ages) - len(stored)} of {len(ages)} sampled keys have left the nodes and the backup; {due} had to"


class Clicks(Client):
    """Appends large records to a topic with a short retention: in two hours, more than a data directory may hold.

    The journal has the time at which each was first sent."""

    name, per_second = "clicks", 2
    SIZE = 200_000

    def __init__(self, cluster, times):
        super().__init__(cluster)
        self.times = times
        cluster.run(f"topics create clicks --retain {times.click_retention}s")

    def value(self, number):
        return str(number).ljust(self.SIZE, ".")

    def step(self, number):
        sent = self.times.now()
        self.cluster.append("clicks", [self.value(number)], f"producer=clicks&partition=0&sequence={number}")
        self.journal.append(sent)

    def sent_within(self, seconds):
        return len(self.journal) - bisect.bisect(self.journal, self.times.now() - seconds)

    def finish(self):
        # Otherwise all records would expire before they are checked.
        self.cluster.run("topics alter clicks --retain all --yes")
        self.unexpired = self.sent_within(self.times.click_retention)

    def check(self, cluster):
        records = cluster.records("clicks")
        assert self.unexpired <= len(records) < len(self.journal), f"{len(records)} of {len(self.journal)} are kept, {self.unexpired} unexpired"
        for number, record in enumerate(records, start=len(self.journal) - len(records)):
            assert (record["offset"], record["value"]) == (number, self.value(number)), f"offset {record['offset']} is not click {number}"
        return f"the last {len(records)} of {len(self.journal)} records are kept, once and in order"


class Notes(Client):
    """An idempotent Kafka producer. It sends the numbers from 0 to the partitions of `notes` in turn."""

    name, per_second = "Kafka producer", 3
    PARTITIONS = 3

    def __init__(self, cluster):
        super().__init__(cluster)
        cluster.run(f"topics create notes --partitions {self.PARTITIONS}")
        self.producer = confluent.Producer({**cluster.kafka_settings(), "enable.idempotence": True, "message.timeout.ms": 0})

    def step(self, number):
        self.producer.produce("notes", f"note {number}", str(number), number % self.PARTITIONS, on_delivery=self.on_delivery)
        self.producer.poll(0)

    def on_delivery(self, error, record):
        assert not error, f"note {record.key()} has failed: {error}"
        self.journal.append(int(record.key()))

    def finish(self):
        assert self.producer.flush(harness.TIMEOUT) == 0, "some notes were never acknowledged"

    def check(self, cluster):
        for partition in range(self.PARTITIONS):
            expected = [f"note {number}" for number in sorted(self.journal) if number % self.PARTITIONS == partition]
            found = {record["offset"]: record["value"] for record in cluster.records("notes", partition)}
            expect(f"records of notes/{partition}", dict(enumerate(expected)), found)
        return f"{len(self.journal)} records are stored, once and in order"


class Reader(Client):
    """Gets each note at least once. `receive()` yields the keys of those that have arrived, and the journal has their numbers."""

    per_second = 2
    is_ordered = True

    def __init__(self, notes):
        super().__init__(notes.cluster)
        self.notes = notes

    def step(self, _number):
        self.journal += map(int, self.receive())

    def progress(self):
        return len(set(self.journal))

    def count_missing(self):
        self.step(None)
        return len(set(self.notes.journal) - set(self.journal))

    def check(self, _cluster):
        # After a timeout, the comparison names the missing notes.
        with contextlib.suppress(AssertionError), contextlib.closing(self):
            until("all notes have arrived", lambda: self.count_missing() == 0)
        received = dict.fromkeys(self.journal, "received")
        expect("notes", dict.fromkeys(self.notes.journal, "received"), received)

        for partition in range(Notes.PARTITIONS):
            numbers = [number for number in received if number % Notes.PARTITIONS == partition]
            assert not self.is_ordered or numbers == sorted(numbers), f"notes/{partition} was received out of order"
        return f"all {len(received)} records were received, with {len(self.journal) - len(received)} repetitions"

    def close(self):
        pass


class KafkaGroup(Reader):
    name = "Kafka group"

    def __init__(self, notes):
        super().__init__(notes)
        self.consumer = confluent.Consumer({**self.cluster.kafka_settings(), "group.id": "kafka", "auto.offset.reset": "earliest"})
        self.consumer.subscribe(["notes"])

    def receive(self):
        for record in self.consumer.consume(1000, 0):
            if record.error():
                harness.say(f"the Kafka consumer reports {record.error()}")
            else:
                yield record.key()

    def close(self):
        self.consumer.close()


class NativeGroup(Reader):
    name = "native group"

    def __init__(self, notes, program):
        super().__init__(notes)
        line = f"read notes --group native --grpc {self.cluster.addresses('grpc')} --timeout {harness.TIMEOUT}s"
        self.process = spawn(self.cluster.stack, "native-group", [program.path, *line.split()], self.cluster.operator)
        self.output = self.cluster.stack.enter_context(open("native-group.log"))
        self.partial_line = ""

    def receive(self):
        assert self.process.poll() is None, f"`read --group` has ended with code {self.process.returncode}"
        *lines, self.partial_line = (self.partial_line + self.output.read()).split("\n")
        # The other lines are warnings.
        yield from (json.loads(line)["key"] for line in lines if line.startswith("{"))

    def close(self):
        self.process.terminate()


class Webhook(Reader):
    name = "webhook"
    is_ordered = False

    def __init__(self, notes, receiver):
        super().__init__(notes)
        self.calls = receiver.calls
        subscription = {"url": f"http://127.0.0.1:{receiver.port}/", "topics": ["notes"], "from": "earliest"}
        self.cluster.call("POST", "/_corduroy/webhooks", subscription, key="webhook")

    def receive(self):
        while self.calls:
            # A node that is killed may have sent only a part of the headers.
            if body := self.calls.pop(0):
                yield json.loads(body)["subject"]


class Load:
    """All clients. `program` is the build of the command that reads in a group."""

    def __init__(self, cluster, times, receiver, seed, program):
        self.clicks, self.owners, notes = Clicks(cluster, times), Owners(cluster), Notes(cluster)
        self.writers = [Checkouts(cluster, seed), Transfers(cluster, seed), self.owners, notes, self.clicks]
        self.clients = [*self.writers, KafkaGroup(notes), NativeGroup(notes, program), Webhook(notes, receiver)]
        for service in TRIMMED_SERVICES:
            cluster.run(f"topics alter {service} --retain {2 * times.keep}s --yes")

    @contextlib.contextmanager
    def running(self):
        with contextlib.ExitStack() as stack:
            for client in self.clients:
                stack.enter_context(repeating(client.step, client.per_second))
            self.await_progress()
            yield
        for client in self.writers:
            client.finish()

    def await_progress(self):
        """Waits until each client has completed two steps: the first one may have begun earlier."""
        goals = {client: client.progress() + 2 for client in self.clients}
        for client, goal in goals.items():
            until(f"progress of the {client.name}", lambda: client.progress() >= goal)

    def journals(self):
        return {client.name: client.journal for client in self.clients}
