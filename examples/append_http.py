"""Appends and reads with a client that was generated from /openapi.json: see docs/use/log-over-http.md.

    TOKEN=cdy_... python append_http.py http://localhost:8001
"""
import os
import sys
import threading

from corduroy_api import AuthenticatedClient
from corduroy_api.api.topics import append_records, commit_cursor, create_topic, get_cursor, read_records
from corduroy_api.models import CursorCommit, NewHeader, NewRecord, TopicRequest

client = AuthenticatedClient(sys.argv[1], token=os.environ.get("TOKEN", "none"))
create_topic.sync(client=client, body=TopicRequest(name="visits", partitions=1))

# The second request repeats the first one, and appends nothing.
record = NewRecord(key="user-7", value="signed in", headers=[NewHeader(name="via", value="web")])
for _ in range(2):
    [position] = append_records.sync("visits", client=client, body=[record], partition=0, producer="web-1", sequence=0)
    assert position.offset == 0

problem = append_records.sync("visits", client=client, body=[record], expected_offset=0)
assert (problem.status, problem["actual"]) == (409, 1)

page = read_records.sync("visits", 0, client=client)
assert [(read.key, read.value, read.headers[0].value) for read in page.records] == [("user-7", "signed in", "web")]
commit = CursorCommit(offset=page.next_, restore_id=page.restore_id)
commit_cursor.sync("visits", 0, "mailer/welcome", client=client, body=commit)

# A read at the end waits for the next record.
threading.Timer(0.2, lambda: append_records.sync("visits", client=client, body=[NewRecord(value="signed out")])).start()
cursor = get_cursor.sync("visits", 0, "mailer/welcome", client=client)
[read] = read_records.sync("visits", 0, client=client, from_=cursor.offset, wait=50).records
print(read.offset, read.value)
