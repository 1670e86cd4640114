"""The parts of .ci/soak, in the order of reading:

    cluster   three nodes, their settings, and links that can be cut
    load      the clients, each with its journal and its final check
    faults    kills, cuts and updates, and their schedule
    growth    samples of memory and disks, their bounds and their slopes
    plot      soak.svg
"""
import contextlib
import itertools
import os
import signal
import threading
import time


@contextlib.contextmanager
def repeating(step, per_second):
    """Calls `step(0)`, `step(1)` and so on in a thread, and does not make up for delays. If a step fails, the block ends with its error."""
    is_over, errors = threading.Event(), []

    def repeat():
        try:
            for number in itertools.count():
                due = time.monotonic() + 1 / per_second
                step(number)
                if is_over.wait(due - time.monotonic()):
                    return
        except Exception as error:
            errors.append(error)
            if not is_over.is_set():
                os.kill(os.getpid(), signal.SIGTERM)

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
        is_over.set()
        thread.join()
    finally:
        is_over.set()
        if errors:
            raise errors[0]
