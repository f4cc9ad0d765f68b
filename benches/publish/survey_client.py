"""survey_client.py WAY TASK COUNT ORDERS: does one task of the survey COUNT times, and logs the cost.

WAY is `dchan` for dchan.py, `async` for that with an async handler, or `bare` for the least that the standard library needs.
"""

import http.client
import itertools
import json
import os
import resource
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import dchan

WAY, TASK = sys.argv[1:3]
COUNT = int(sys.argv[3])
ORDERS = [json.loads(line) for line in Path(sys.argv[4]).read_bytes().splitlines()]
PATHS = {
    "push": "/queues/orders/jobs",
    "publish": "/topics/order.placed",
    "send": "/channels/orders",
    "subject": "/channels/orders/broadcast?subject=order.placed",
    "call": "/calls/orders",
}
JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


class Meter:
    """Logs the CPU time from the first to the last tick, and the peak of the memory."""

    def __init__(self) -> None:
        self._ticks = itertools.count(1)
        self._began = 0.0

    def tick(self) -> None:
        number = next(self._ticks)
        if number == 1:
            self._began = time.process_time()
        if number == COUNT:
            peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
            print(f"cost {time.process_time() - self._began} {peak_mib}", file=sys.stderr, flush=True)


METER = Meter()


def orders(_request: object = None) -> Iterator[object]:
    for order in itertools.islice(itertools.cycle(ORDERS), COUNT):
        yield order
        METER.tick()


def with_dchan() -> None:
    async def handle(_job: dchan.Job) -> None:
        METER.tick()

    match TASK:
        case "push":
            for order in orders():
                dchan.push("orders", order)
        case "call":
            for order in orders():
                dchan.call("orders", order)
        case "stream":
            for _ in dchan.stream("orders", None):
                METER.tick()
        case "work":
            dchan.work(handle if WAY == "async" else lambda _job: METER.tick())
        case "produce":
            dchan.work(orders)


def bare() -> None:
    match TASK:
        case "stream":
            for line in request(connect(), "POST", PATHS["call"], None, accept="text/event-stream"):
                if line.startswith(b"data:"):
                    json.loads(line[5:])
                    METER.tick()
        case "work" | "echo":
            answer_tasks()
        case "produce":
            produce_items()
        case _:
            post_orders()


def connect() -> http.client.HTTPSConnection:
    return http.client.HTTPSConnection(os.environ["DCHAN_URL"].removeprefix("https://"))


def request(
    connection: http.client.HTTPSConnection, method: str, path: str, value: object, accept: str = "*/*"
) -> http.client.HTTPResponse:
    headers = {"Authorization": f"Bearer {os.environ['DCHAN_PUSH_TOKEN']}", "Content-Type": "application/json", "Accept": accept}
    connection.request(method, path, JSON.encode(value).encode() if method == "POST" else None, headers)
    response = connection.getresponse()
    if response.status >= 300:
        sys.exit(f"{path} has the status {response.status}: {response.read()!r}")
    return response


def post_orders() -> None:
    connection = connect()
    events = request(connect(), "GET", "/channels/orders/events?subject=order.*", None) if TASK == "subject" else None
    for order in orders():
        json.loads(request(connection, "POST", PATHS[TASK], order).read() or "null")
        if events:
            next(line for line in events if line.startswith(b'data: {"subject"'))


def answer_tasks() -> None:
    for task in map(json.loads, sys.stdin.buffer):
        answer = {"answer": task["job"]} if TASK == "echo" else {}
        write({"id": task["id"], "outcome": "done", **answer})
        if TASK == "work":
            METER.tick()


def produce_items() -> None:
    lines = map(json.loads, sys.stdin.buffer)
    for task in filter(lambda line: "job" in line, lines):
        credit = 0
        for order in orders():
            credit = credit or next(lines)["more"]
            credit -= 1
            write({"id": task["id"], "item": order})
        write({"id": task["id"], "outcome": "done"})


def write(line: object) -> None:
    sys.stdout.buffer.write(JSON.encode(line).encode() + b"\n")
    sys.stdout.buffer.flush()


if WAY == "bare":
    bare()
else:
    with_dchan()
