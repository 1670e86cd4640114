"""Tests of the Kafka port with confluent-kafka, kafka-python, aiokafka, kcat and KafkaJS: clients.py CORDUROY plain|secure|faults|outage|kafkajs"""
import asyncio
import collections
import itertools
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import aiokafka
import confluent_kafka as confluent
import kafka
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic, OffsetSpec

from cluster import NODES, Mesh, background, until, up

PROGRAM = sys.argv[1]
KAFKAJS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "kafkajs.js")
# Key, value, timestamp and headers.
RECORDS = [
    (b"key-%03d" % n, None if n % 10 == 0 else b"value %d " % n * 20, 1_000_000_000_000 - n, [("a", b"1"), ("a", b"2")])
    for n in range(200)
]
SHARES = [(codec, RECORDS[at::4]) for at, codec in enumerate(["gzip", "snappy", "lz4", "zstd"])]


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def corduroy(line):
    return run(PROGRAM, *line.split())


def python_settings(settings):
    result = {"bootstrap_servers": settings["bootstrap.servers"].split(",")}
    if "sasl.password" in settings:
        context = ssl.create_default_context(cafile=settings["ssl.ca.location"])
        result.update(security_protocol="SASL_SSL", sasl_mechanism="PLAIN", ssl_context=context)
        result.update(sasl_plain_username="any", sasl_plain_password=settings["sasl.password"])
    return result


# Each of these writes all records. A member of a group reads half of them, and the next member the rest.


def with_confluent(topic, settings):
    for codec, records in SHARES:
        producer = confluent.Producer({**settings, "compression.type": codec, "enable.idempotence": True})
        for key, value, timestamp, headers in records:
            producer.produce(topic, value, key, timestamp=timestamp, headers=headers)
        producer.flush()
    for _ in range(2):
        consumer = confluent.Consumer({**settings, "group.id": f"app/{topic}", "auto.offset.reset": "earliest"})
        consumer.subscribe([topic])
        for record in (consumer.poll() for _ in range(100)):
            yield record.key(), record.value(), record.timestamp()[1], record.headers()
        consumer.close()


def with_kafka_python(topic, settings):
    for codec, records in SHARES:
        producer = kafka.KafkaProducer(**python_settings(settings), compression_type=codec)
        for key, value, timestamp, headers in records:
            producer.send(topic, value, key, timestamp_ms=timestamp, headers=headers)
        producer.close()
    for _ in range(2):
        consumer = kafka.KafkaConsumer(topic, **python_settings(settings), group_id=f"app/{topic}", auto_offset_reset="earliest")
        for record in itertools.islice(consumer, 100):
            yield record.key, record.value, record.timestamp, record.headers
        consumer.close()


def with_aiokafka(topic, settings):
    async def round_trip(settings):
        for codec, records in SHARES:
            async with aiokafka.AIOKafkaProducer(**settings, compression_type=codec, enable_idempotence=True) as producer:
                for key, value, timestamp, headers in records:
                    await producer.send(topic, value, key, timestamp_ms=timestamp, headers=headers)
        read = []
        for _ in range(2):
            async with aiokafka.AIOKafkaConsumer(topic, **settings, group_id=f"app/{topic}", auto_offset_reset="earliest") as consumer:
                read += [await consumer.getone() for _ in range(100)]
        return [(record.key, record.value, record.timestamp, list(record.headers)) for record in read]

    return asyncio.run(round_trip(python_settings(settings)))


def round_trips(settings):
    def check(client):
        topic = client.__name__
        corduroy(f"topics create {topic} --partitions 3")
        assert sorted(client(topic, settings)) == RECORDS, topic
        assert json.loads(corduroy(f"groups describe app/{topic} --format json"))["lag"] == 0, topic

    with ThreadPoolExecutor() as pool:
        results = pool.map(check, [with_confluent, with_kafka_python, with_aiokafka])
        corduroy("topics create Lines --partitions 1")
        kcat = ["kcat", "-q", *(f"-X{name}={value}" for name, value in settings.items())]
        lines = "".join(f"line {number}\n" for number in range(100))
        run(*kcat, "-P", "-tLines", "-zlz4", "-Xenable.idempotence=true", input=lines)
        assert run(*kcat, "-Gapp/kcat", "-Xauto.offset.reset=earliest", "-c100", "Lines") == lines
        list(results)


def settings_of(name, servers):
    own = dict(line.split("=", 1) for line in corduroy(f"access kafka {name}.cred").splitlines())
    return {**own, "bootstrap.servers": servers, "log_level": 0}


def refusal(action):
    try:
        action()
    except confluent.KafkaException as error:
        return str(error)
    raise AssertionError("it was not refused")


def delivery_error(settings, topic, value=b"x"):
    errors = []
    producer = confluent.Producer(settings)
    producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error and error.name()))
    producer.flush()
    return errors[0]


def only(futures):
    [future] = futures.values()
    return future.result()


def create_topic(admin, name, config, partitions=1):
    only(admin.create_topics([NewTopic(name, partitions, config=config)]))


def topic_settings(settings):
    """The settings that are reported are accepted, can be changed, and hold."""
    admin = AdminClient(settings)

    def described(name):
        return {key: entry.value for key, entry in only(admin.describe_configs([ConfigResource("topic", name)])).items()}

    def alter(name, key, value, **options):
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        change = ConfigEntry(key, value, incremental_operation=operation)
        only(admin.incremental_alter_configs([ConfigResource("topic", name, incremental_configs=[change])], **options))

    def retention():
        return [described("short")[f"retention.{unit}"] for unit in ("ms", "bytes")]

    create_topic(admin, "short", {"retention.ms": "60000", "retention.bytes": "1000"}, partitions=2)
    create_topic(admin, "copy", described("short"))
    assert described("copy") == described("short") and retention() == ["60000", "1000"]
    only(admin.create_partitions([NewPartitions("short", 5)]))
    assert len(admin.list_topics("short").topics["short"].partitions) == 5 and retention() == ["60000", "1000"]
    assert "can only be added" in refusal(lambda: only(admin.create_partitions([NewPartitions("short", 3)])))
    alter("short", "retention.ms", "1000", validate_only=True)
    alter("short", "retention.bytes", None)
    assert retention() == ["60000", "-1"]
    assert [topic["retainSeconds"] for topic in json.loads(corduroy("topics list --format json")) if topic["name"] == "short"] == [60]
    only(admin.delete_topics(["short"]))

    assert "no compaction" in refusal(lambda: create_topic(admin, "table", {"cleanup.policy": "compact"}))
    assert "5 replicas" in refusal(lambda: create_topic(admin, "safe", {"min.insync.replicas": "3"}))
    assert "raise limits.record" in refusal(lambda: alter("copy", "max.message.bytes", "2000000"))

    # The limit is for a batch as it is sent, but a record must also fit when it is unpacked.
    create_topic(admin, "small", {"max.message.bytes": "5000"})
    packed = {**settings, "compression.type": "gzip", "message.max.bytes": 4_000_000}
    sent = [(settings, 4000), (settings, 6000), (packed, 6000), (packed, 2_000_000)]
    assert [delivery_error(own, "small", b"x" * size) for own, size in sent] == [None, "MSG_SIZE_TOO_LARGE"] * 2


def timestamps(settings):
    """Consumers see and search the same times."""
    admin = AdminClient(settings)
    consumer = confluent.Consumer({**settings, "group.id": "times"})

    def round_trip(topic, times):
        acknowledged = []
        producer = confluent.Producer({**settings, "enable.idempotence": True})
        for timestamp in times:
            producer.produce(topic, b"x", timestamp=timestamp, on_delivery=lambda _, record: acknowledged.append(record.timestamp()))
        producer.flush()
        consumer.assign([confluent.TopicPartition(topic, 0, 0)])
        assert [consumer.poll().timestamp() for _ in times] == acknowledged
        return acknowledged

    def search(topic, timestamp):
        found = only(admin.list_offsets({confluent.TopicPartition(topic, 0): OffsetSpec.for_timestamp(timestamp)}))
        return found.offset, found.timestamp

    # The last but one is in microseconds.
    times = [1000, 3000, 2000, 1_800_000_000_000_000, 4000]
    create_topic(admin, "created", {})
    assert round_trip("created", times) == [(confluent.TIMESTAMP_CREATE_TIME, timestamp) for timestamp in times]
    found = [search("created", timestamp) for timestamp in (1000, 1001, 3001, times[3] + 1)]
    assert found == [(0, 1000), (1, 3000), (3, times[3]), (-1, -1)], found

    create_topic(admin, "appended", {"message.timestamp.type": "LogAppendTime"})
    [(kind, timestamp)] = round_trip("appended", [1000])
    assert kind == confluent.TIMESTAMP_LOG_APPEND_TIME and timestamp > 1000
    assert [search("appended", timestamp + later) for later in (0, 1)] == [(0, timestamp), (-1, -1)]
    consumer.close()


def group_tools(settings):
    """Tools see a Rust worker as a consumer, and delete only offsets that no member needs."""
    admin = AdminClient(settings)
    python_admin = kafka.KafkaAdminClient(**python_settings(settings))
    create_topic(admin, "jobs", {}, partitions=2)
    create_topic(admin, "former", {})
    corduroy("groups reset workers --topic former --to start")

    def listed(state):
        return {group.group_id for group in admin.list_consumer_groups(states={state}).result().valid}

    def assigned():
        members = only(admin.describe_consumer_groups(["workers"])).members
        return sorted((owned.topic, owned.partition) for member in members for owned in member.assignment.topic_partitions)

    with subprocess.Popen([PROGRAM, "read", "jobs", "--group", "workers", "--follow"], stderr=subprocess.DEVNULL) as worker:
        try:
            until("the worker has its partitions", lambda: assigned() == [("jobs", 0), ("jobs", 1)])
            until("its group is stable", lambda: "workers" in listed(confluent.ConsumerGroupState.STABLE))
            assert "workers" not in listed(confluent.ConsumerGroupState.EMPTY)

            partitions = [kafka.TopicPartition(topic, 0) for topic in ("former", "jobs")]
            results = python_admin.delete_group_offsets("workers", partitions)
            assert [results[partition].__name__ for partition in partitions] == ["NoError", "GroupSubscribedToTopicError"]
            asked = confluent.ConsumerGroupTopicPartitions("workers", [confluent.TopicPartition("former", 0)])
            assert only(admin.list_consumer_group_offsets([asked])).topic_partitions[0].offset == confluent.OFFSET_INVALID
        finally:
            worker.terminate()

    topics = [topic for broker in python_admin.describe_log_dirs() for topic in broker["log_dirs"][0]["topics"]]
    assert any(topic["name"] == "jobs" and len(topic["partitions"]) == 2 for topic in topics), topics
    python_admin.close()


def plain():
    with up(PROGRAM) as servers:
        settings = {"bootstrap.servers": servers, "log_level": 0}
        round_trips(settings)
        admin = AdminClient(settings)
        assert "no Kafka transactions" in refusal(confluent.Producer({**settings, "transactional.id": "t"}).init_transactions)
        assert [delivery_error(settings, topic) for topic in ("Automatic", "_groups")] == [None, "TOPIC_EXCEPTION"]
        assert only(admin.describe_consumer_groups(["app/kcat"])).state.name == "EMPTY"
        only(admin.delete_consumer_groups(["app/kcat"]))
        until("three groups are listed", lambda: len(admin.list_consumer_groups().result().valid) == 3)
        # A consumer that subscribes to a pattern takes its topics from this list, and could not commit in those of the nodes.
        assert not [name for name in admin.list_topics().topics if name.startswith("_")]

        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda check: check(settings), [topic_settings, timestamps, group_tools]))


def refuses_token(server, settings):
    errors = []
    confluent.Producer({**settings, "bootstrap.servers": server, "error_cb": errors.append}).poll(2)
    return any(server in str(error) and "token is not valid" in str(error) for error in errors)


def secure():
    with up(PROGRAM, "--secure") as servers:
        corduroy("access new app --allow read:with_*,write:with_*,read:Lines,write:Lines --output app.cred")

        settings = settings_of("app", servers)
        round_trips(settings)
        change = ConfigEntry("retention.ms", "1", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "Lines", incremental_configs=[change])
        admin = AdminClient(settings)
        assert "TOPIC_AUTHORIZATION_FAILED" in refusal(lambda: only(admin.incremental_alter_configs([resource])))
        assert delivery_error(settings, "other") == "TOPIC_AUTHORIZATION_FAILED"
        intruder = confluent.Consumer({**settings, "group.id": "billing"})
        intruder.subscribe(["Lines"])
        assert intruder.poll().error().name() == "GROUP_AUTHORIZATION_FAILED"

        # A fetch that waits ends with its token.
        errors = []
        patient = {"fetch.wait.max.ms": 250_000, "socket.timeout.ms": 300_000}
        consumer = confluent.Consumer({**settings, **patient, "group.id": "app", "error_cb": errors.append})
        consumer.assign([confluent.TopicPartition("Lines", 0, 99)])
        assert consumer.poll().offset() == 99
        corduroy("access revoke app")
        # The command returns when one node has applied the revocation.
        for server in servers.split(","):
            until(f"{server} knows of the revocation", lambda: refuses_token(server, settings))
        run(PROGRAM, "append", "Lines", input="secret\n")
        read = []
        until("the sign-in is refused", lambda: read.extend(consumer.consume(1, 0.1)) or "token is not valid" in str(errors))
        assert all(record.error() for record in read)


class Traffic:
    """An idempotent producer, and a group of three."""

    PARTITIONS = range(6)

    def __init__(self, settings):
        self.settings = settings
        # By partition: time, offset and number of each record.
        self.acknowledged, self.read = collections.defaultdict(list), collections.defaultdict(list)
        self.shares, self.errors = {}, []
        self.rebalances = self.sent = 0
        self.stop_producer, self.stop_consumers = threading.Event(), threading.Event()

    def note(self, records, error, record):
        if error:
            self.errors.append(error)
        else:
            records[record.partition()].append((time.monotonic(), record.offset(), int(record.value())))

    def produce(self):
        on_delivery = lambda error, record: self.note(self.acknowledged, error, record)
        producer = confluent.Producer({**self.settings, "enable.idempotence": True, "on_delivery": on_delivery})
        while not self.stop_producer.wait(0.02):
            for partition in self.PARTITIONS:
                producer.produce("orders", str(self.sent), partition=partition)
            self.sent += 1
            producer.poll(0)
        producer.flush()

    def consume(self, number):
        def on_assign(_, partitions):
            self.shares[number] = len(partitions)
            self.rebalances += 1

        # A reset is an error.
        consumer = confluent.Consumer({**self.settings, "group.id": "g", "auto.offset.reset": "error", "auto.commit.interval.ms": 200})
        consumer.subscribe(["orders"], on_assign=on_assign)
        while not self.stop_consumers.is_set():
            if (record := consumer.poll(0.1)) is not None:
                self.note(self.read, record.error(), record)
        consumer.close()

    def await_records(self, count):
        until(f"{count} records are read", lambda: self.errors or all(len(self.read[partition]) >= count for partition in self.PARTITIONS))
        assert not self.errors, self.errors


def longest_gap(records, since):
    return max(later[0] - earlier[0] for of_one in records.values() for earlier, later in itertools.pairwise(of_one) if later[0] > since)


def faults():
    with tempfile.TemporaryDirectory() as directory, Mesh(PROGRAM, directory) as mesh:
        corduroy(f"topics create orders --partitions 6 --admin {mesh.address(3, 1)}")
        corduroy(f"groups reset g --topic orders --to start --http {mesh.address(0, 1)}")
        traffic = Traffic({"bootstrap.servers": mesh.servers, "log_level": 0})
        consumers = [background(traffic.consume, number) for number in range(3)]
        until("the group is stable", lambda: list(traffic.shares.values()) == [2, 2, 2])
        traffic.rebalances = 0
        producer = background(traffic.produce)
        for fault, topic in itertools.product(["kill", "cut off"], ["orders", "_groups"]):
            traffic.await_records(traffic.sent + 10)
            while (node := AdminClient(traffic.settings).list_topics(topic).topics[topic].partitions[0].leader) not in NODES:
                pass
            began = time.monotonic()
            if fault == "kill":
                mesh.kill(node)
                traffic.await_records(traffic.sent + 25)
                mesh.start(node)
            else:
                mesh.held_bytes, mesh.cut_off = 0, node
                traffic.await_records(traffic.sent + 50)
                mesh.cut_off = None
                assert mesh.held_bytes > 0
            gaps = [longest_gap(records, began) for records in (traffic.acknowledged, traffic.read)]
            print(f"{fault} the leader of {topic}/0: longest gap {gaps[0]:.2f} s in acknowledgements, {gaps[1]:.2f} s in reads")
            mesh.await_ready()
        traffic.stop_producer.set()
        producer.join()
        traffic.await_records(traffic.sent)
        assert traffic.rebalances == 0
        traffic.stop_consumers.set()
        for thread in consumers:
            thread.join()
        expected = [(number, number) for number in range(traffic.sent)]
        for partition in traffic.PARTITIONS:
            assert [record[1:] for record in traffic.read[partition]] == expected
            # librdkafka gives no offset to a record whose success it has inferred from a later one.
            assert [(number if offset is None else offset, number) for _, offset, number in traffic.acknowledged[partition]] == expected
        print(f"{6 * traffic.sent} records were acknowledged, and each was read once, in order and at its offset")


def outage():
    """A group reads all other partitions while one is down, and that one from its offset when it is back."""
    for assignor in ["range", "cooperative-sticky"]:
        with tempfile.TemporaryDirectory() as directory, Mesh(PROGRAM, directory) as mesh:
            corduroy(f"topics create single --partitions 3 --replication 1 --admin {mesh.address(3, 1)}")
            settings = {"bootstrap.servers": mesh.servers, "log_level": 0}
            producer = confluent.Producer(settings)
            read = []

            def read_from(consumer, count):
                def has_all():
                    if (record := consumer.poll(0.1)) is not None and not record.error():
                        read.append((record.partition(), record.offset()))
                    return len(read) >= count

                until(f"{count} records are read", has_all)

            def subscribe():
                own = {"group.id": "g", "auto.offset.reset": "earliest", "partition.assignment.strategy": assignor}
                consumer = confluent.Consumer({**settings, **own, "heartbeat.interval.ms": 200})
                consumer.subscribe(["single"])
                return consumer

            def append():
                for partition in range(3):
                    producer.produce("single", "x", partition=partition)
                assert producer.flush(60) == 0

            append()
            consumer = subscribe()
            read_from(consumer, 3)
            consumer.close()
            append()

            mesh.kill(3)
            consumer = subscribe()
            read_from(consumer, 5)
            mesh.start(3)
            read_from(consumer, 6)
            consumer.close()
            assert sorted(read) == list(itertools.product(range(3), range(2))), read


def kafkajs():
    with up(PROGRAM) as servers:
        run("node", KAFKAJS, input=json.dumps({"bootstrap.servers": servers}))
    with up(PROGRAM, "--secure") as servers:
        corduroy("access new tool --allow admin --output tool.cred")
        run("node", KAFKAJS, input=json.dumps(settings_of("tool", servers)))


signal.signal(signal.SIGTERM, signal.default_int_handler)
{"plain": plain, "secure": secure, "faults": faults, "outage": outage, "kafkajs": kafkajs}[sys.argv[2]]()
print(f"{sys.argv[2]}: passed")
