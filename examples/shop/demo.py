"""Runs the shop, kills a worker in the middle of a payment, and checks the books.

Pass the URL of an empty PostgreSQL database. Without one, it starts a cluster of its own, and kills
one of its nodes too.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import httpx
from sqlalchemy import inspect

import quorate

ORDERS = 20
ITEMS = ("kettle", "toaster")
DEADLINE = time.monotonic() + 180


def start(stack: ExitStack, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
    """Run Python beside this file, until the demo ends."""
    process = subprocess.Popen([sys.executable, *arguments], cwd=Path(__file__).parent, **options)
    stack.enter_context(process)
    stack.callback(process.terminate)
    return process


def pause() -> None:
    """Wait before another try, but not for ever."""
    if time.monotonic() > DEADLINE:
        sys.exit("the shop did not finish in time")
    time.sleep(0.2)


def place(url: str, number: int) -> None:
    """Order until the shop confirms it."""
    order = {"id": number, "customer": f"customer {number % 7}", "item": ITEMS[number % 2]}
    while True:
        with suppress(httpx.TransportError):
            if httpx.post(url, json=order, timeout=30, trust_env=False).is_success:
                return
        pause()


def start_cluster(stack: ExitStack) -> Any:
    """Start three nodes, and return their URL and their processes."""
    data = stack.enter_context(tempfile.TemporaryDirectory())
    develop = ("-m", "quorate", "dev", "--port", "0", "--json", "--data-dir", data)
    dev = start(stack, *develop, stdout=subprocess.PIPE)
    assert dev.stdout is not None
    return json.loads(dev.stdout.readline())


with ExitStack() as stack:
    cluster: Any = {"url": sys.argv[1], "nodes": []} if sys.argv[1:] else start_cluster(stack)
    os.environ["QUORATE_URL"] = cluster["url"]
    # Only now, since they read QUORATE_URL.
    from audit import audit, total
    from database import create_tables, engine

    stack.callback(engine.dispose)
    if inspect(engine).get_table_names():
        sys.exit("this database has tables already: give the demo an empty one")
    create_tables()
    client = stack.enter_context(quorate.Client())
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    descriptor, url = listener.fileno(), f"http://127.0.0.1:{listener.getsockname()[1]}/orders"
    serve = ("-m", "uvicorn", "app:app", "--fd", str(descriptor), "--log-level", "warning")
    start(stack, *serve, pass_fds=[descriptor])
    charges, output = os.pipe()
    work = ("-m", "quorate", "worker", "payments", "--concurrency", "1", "--log-level", "warning")
    for _ in range(2):
        start(stack, *work, stdout=output)
    os.close(output)
    print(f"a web service and 2 workers are running; placing {ORDERS} orders", flush=True)
    for number in range(ORDERS // 2):
        place(url, number)
    for node in cluster["nodes"][:1]:
        os.kill(node["pid"], signal.SIGKILL)
        print(f"killed {node['name']}", flush=True)
    place(url, last := ORDERS // 2)
    lines = map(bytes.split, stack.enter_context(os.fdopen(charges, "rb")))
    os.kill(next(int(words[1]) for words in lines if int(words[-1]) == last), signal.SIGKILL)
    print(f"killed a worker's process, just after it had charged order {last}", flush=True)
    for number in range(last + 1, ORDERS):
        place(url, number)
    unpaid = "SELECT count(*) FROM orders WHERE state != 'paid'"
    while total(unpaid) or client.transactions.unfinished():
        pause()
    if not audit(client):
        sys.exit("the books don't balance")
    print("the books balance")
