"""The survey: the CPU time and the memory of each feature through each interface, beside a floor."""

import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from lab import Cost, Lab, Process, cost_of, new_lab
from programs import SURVEY

PYTHON = (sys.executable, Path(__file__).with_name("survey_client.py"))
NODE = ("node", Path(__file__).with_name("survey_client.mjs"))
USUAL_LINES = 20
GROWTH = 10
# The number of receivers or queues that get each order, as in the Rust program.
AUDIENCE = 3
AT_ONCE = ("--at-once", 64)


@dataclass(frozen=True)
class Size:
    count: int
    lines: int = USUAL_LINES

    def options(self) -> list[object]:
        return ["--count", self.count, "--lines", self.lines]


Measure = Callable[[Lab, Size], Cost]


@dataclass(frozen=True)
class Row:
    title: str
    measure: Measure
    floor: Measure
    size: Size
    # The larger run has more orders, instead of longer ones.
    grows_in_number: bool = False

    def larger(self, size: Size) -> Size:
        if self.grows_in_number:
            return replace(size, count=size.count * GROWTH)
        return replace(size, lines=size.lines * GROWTH)


def survey(reps: int, share: float) -> dict[str, dict[str, list[float]]]:
    """Returns the figures of each row. `share` is the part of the usual number of orders that a run has."""
    figures: dict[str, dict[str, list[float]]] = {}
    for _ in range(reps):
        for interface, rows in ROWS.items():
            for row in rows:
                found = measure_row(row, replace(row.size, count=round(row.size.count * share)))
                print(interface, row.title, found, file=sys.stderr)
                for name, value in found.items():
                    figures.setdefault(f"{interface}: {row.title}", {}).setdefault(name, []).append(value)
    return figures


def measure_row(row: Row, size: Size) -> dict[str, float]:
    usual = in_new_lab(row.measure, size)
    floor = in_new_lab(row.floor, size)
    larger = in_new_lab(row.measure, row.larger(size))
    found = {
        "cpu_us": usual.cpu_secs / size.count * 1e6,
        "floor_cpu_us": floor.cpu_secs / size.count * 1e6,
        "larger_cpu_us": larger.cpu_secs / size.count * 1e6,
        "peak_mib": usual.peak_mib,
        "larger_peak_mib": larger.peak_mib,
    }
    return {name: float(f"{value:.4g}") for name, value in found.items()}


def in_new_lab(measure: Measure, size: Size) -> Cost:
    with new_lab() as lab:
        return measure(lab, size)


def write_orders(lab: Lab, size: Size) -> Path:
    return lab.start(SURVEY, *size.options(), "print").wait().output


def expect_orders(process: Process, count: int) -> Process:
    """Waits for the end of a command, which must have printed this many orders."""
    with process.wait().output.open("rb") as lines:
        found = sum(line.count(b"customer") for line in lines)
    if found != count:
        sys.exit(f"{process.words} has printed {found} orders instead of {count}")
    return process


# Rust, and the floors


def rust(arguments: str) -> Measure:
    def measure(lab: Lab, size: Size) -> Cost:
        process = lab.start(SURVEY, *size.options(), *arguments.split()).wait()
        return Cost(float(process.output.read_text()), process.cost().peak_mib)

    return measure


# The command


def send(lab: Lab, size: Size, receivers: int = 1) -> Cost:
    founder = lab.start_founder()
    orders = write_orders(lab, size)
    receiving = [lab.service("recv", "orders", "--count", size.count) for _ in range(receivers)]
    options = ["--broadcast"] if receivers > 1 else []

    def transfer() -> list[Process]:
        sender = lab.dchan("send", "orders", "--json", *options, stdin=orders).wait()
        return [sender, *(expect_orders(receiver, size.count) for receiver in receiving)]

    return cost_of(transfer, founder)


def read_stream(lab: Lab, size: Size) -> Cost:
    lab.start_founder()
    server = lab.service("serve", "orders", "--stream", "--", "cat", write_orders(lab, size))
    return cost_of(lambda: [expect_orders(lab.dchan("call", "orders", "--stream"), size.count)], server)


def push(lab: Lab, size: Size) -> Cost:
    founder = start_with_queue(lab)
    orders = write_orders(lab, size)
    return cost_of(lambda: [lab.dchan("push", "orders", "--json", stdin=orders).wait()], founder)


def publish(lab: Lab, size: Size) -> Cost:
    founder = start_with_subscribers(lab)
    orders = write_orders(lab, size)
    return cost_of(lambda: [lab.dchan("publish", "order.placed", "--json", stdin=orders).wait()], founder)


def keep_working(lab: Lab, size: Size) -> Cost:
    founder = start_with_jobs(lab, size)

    def work() -> list[Process]:
        worker = start_worker(lab, PYTHON, "bare", size)
        worker.wait_for_line("cost ")
        return [worker]

    return cost_of(work, founder)


def with_jobs(arguments: str, prints_all: bool = False) -> Measure:
    """Measures a command on a queue with waiting jobs."""

    def measure(lab: Lab, size: Size) -> Cost:
        founder = start_with_jobs(lab, size)

        def run() -> list[Process]:
            process = lab.dchan(*arguments.format(count=size.count).split()).wait()
            return [expect_orders(process, size.count) if prints_all else process]

        return cost_of(run, founder)

    return measure


def read_back(writing: str, reading: str) -> Measure:
    """Measures a command that reads what another one has written about a queue, which is then deleted."""

    def measure(lab: Lab, size: Size) -> Cost:
        founder = start_with_jobs(lab, size)
        file = lab.dchan(*writing.split()).wait().output
        lab.dchan("jobs", "orders", "--discard", "all").wait()
        lab.dchan("jobs", "orders", "--delete").wait()
        return cost_of(lambda: [lab.dchan(*reading.split(), stdin=file).wait()], founder)

    return measure


def start_with_queue(lab: Lab) -> Process:
    founder = lab.start_founder()
    lab.dchan("push", "orders").wait()
    return founder


def start_with_jobs(lab: Lab, size: Size) -> Process:
    founder = lab.start_founder()
    lab.dchan("push", "orders", "--json", stdin=write_orders(lab, size)).wait()
    return founder


def start_with_subscribers(lab: Lab) -> Process:
    founder = lab.start_founder()
    for number in range(AUDIENCE):
        lab.dchan("jobs", f"orders-{number}", "--subscribe", "order.*").wait()
    return founder


def start_worker(lab: Lab, program: tuple[object, ...], way: str, size: Size) -> Process:
    return lab.dchan("work", "orders", "--keep-running", *AT_ONCE, "--", *client(lab, program, way, "work", size))


# HTTP, Python and Node


def client(lab: Lab, program: tuple[object, ...], way: str, task: str, size: Size) -> list[object]:
    """Returns the command of a client, which repeats a few different orders."""
    return [*program, way, task, size.count, write_orders(lab, replace(size, count=16))]


def prepare(lab: Lab, task: str, size: Size) -> Process:
    """Starts the founder, and whatever answers this kind of request."""
    founder = start_with_subscribers(lab) if task == "publish" else start_with_queue(lab)
    if task == "send":
        lab.service("recv", "orders")
    if task == "call":
        lab.service("serve", "orders", "--keep-running", "--", *client(lab, PYTHON, "bare", "echo", size))
    if task == "stream":
        start_producer(lab, PYTHON, "bare", size)
    return founder


def start_producer(lab: Lab, program: tuple[object, ...], way: str, size: Size) -> Process:
    return lab.service("serve", "orders", "--stream", "--keep-running", "--", *client(lab, program, way, "produce", size))


def http(task: str) -> Measure:
    """Measures the node that serves the API."""

    def measure(lab: Lab, size: Size) -> Cost:
        founder = prepare(lab, task, size)
        command = client(lab, PYTHON, "bare", task, size)

        def request() -> list[Process]:
            lab.start(*command).wait()
            return []

        return cost_of(request, founder)

    return measure


def in_language(program: tuple[object, ...], way: str, task: str, lab: Lab, size: Size) -> Cost:
    """Measures the program alone, which reports its own cost."""
    if task == "work":
        start_with_jobs(lab, size)
        reporting = start_worker(lab, program, way, size)
    elif task == "produce":
        lab.start_founder()
        reporting = start_producer(lab, program, way, size)
        expect_orders(lab.dchan("call", "orders", "--stream"), size.count)
    else:
        prepare(lab, task, size)
        reporting = lab.start(*client(lab, program, way, task, size)).wait()
    return Cost(*map(float, reporting.wait_for_line("cost ").split()))


def language_row(title: str, program: tuple[object, ...], task: str, count: int, way: str = "dchan") -> Row:
    return Row(title, partial(in_language, program, way, task), partial(in_language, program, "bare", task), Size(count))


def language_rows(program: tuple[object, ...]) -> list[Row]:
    return [
        language_row("`push`", program, "push", 500),
        language_row("`call`", program, "call", 500),
        language_row("`stream`", program, "stream", 1000),
        language_row("a worker", program, "work", 2000),
        language_row("a server of a stream", program, "produce", 1000),
    ]


BARE = rust("bare")
JSON = rust("bare --json")
STORED_JSON = rust("bare --json --store")
ECHOED_JSON = rust("bare --json --echo")
PUSHED_JSON = rust("bare --json --echo --store")

ROWS = {
    "Rust": [
        Row("a channel without TLS, 3 lines", rust("dchan channel --plain"), BARE, Size(50_000, 3)),
        Row("a channel without TLS", rust("dchan channel --plain"), BARE, Size(10_000)),
        Row("a channel without TLS, 2,000 lines", rust("dchan channel --plain"), BARE, Size(100, 2000)),
        Row("a channel", rust("dchan channel"), BARE, Size(10_000)),
        Row("a channel to a type with one more field", rust("dchan changed-type"), BARE, Size(5000)),
        Row("a broadcast to 3 nodes", rust("dchan broadcast"), rust("bare --receivers 3"), Size(5000)),
        Row("a subject that 3 nodes want", rust("dchan subject"), rust("bare --receivers 3"), Size(5000)),
        Row("a call", rust("dchan call"), rust("bare --echo"), Size(2000)),
        Row("a stream", rust("dchan stream"), BARE, Size(10_000)),
        Row("`push_all` and a worker", rust("dchan jobs"), rust("bare --store"), Size(5000)),
        Row("a topic and 3 workers", rust("dchan topic"), rust("bare --store --receivers 3"), Size(2000)),
    ],
    "The command": [
        Row("`send` and `recv`", send, JSON, Size(3000)),
        Row("`send --broadcast` to 3", partial(send, receivers=AUDIENCE), rust("bare --json --receivers 3"), Size(2000)),
        Row("`serve --stream` and `call`", read_stream, JSON, Size(3000)),
        Row("`push`", push, STORED_JSON, Size(3000)),
        Row("`publish` to 3 queues", publish, STORED_JSON, Size(3000)),
        Row("`work --keep-running`", keep_working, STORED_JSON, Size(3000)),
        Row("`jobs --count`", with_jobs("jobs orders --json --count {count}", prints_all=True), JSON, Size(2000), True),
        Row("`jobs --contains`", with_jobs("jobs orders --contains absent"), JSON, Size(2000), True),
        Row("`jobs --discard`", with_jobs("jobs orders --discard all"), JSON, Size(2000), True),
        Row("`jobs --export`", with_jobs("jobs orders --export"), JSON, Size(2000), True),
        Row("`push --import`", read_back("jobs orders --export", "push orders --import"), STORED_JSON, Size(2000), True),
        Row("`backup`", with_jobs("backup -"), JSON, Size(2000), True),
        Row("`restore`", read_back("backup -", "restore -"), STORED_JSON, Size(2000), True),
    ],
    "HTTP": [
        Row("a push", http("push"), PUSHED_JSON, Size(500)),
        Row("an event for 3 queues", http("publish"), PUSHED_JSON, Size(500)),
        Row("a message", http("send"), ECHOED_JSON, Size(500)),
        Row("a subject and its listener", http("subject"), ECHOED_JSON, Size(500)),
        Row("a call", http("call"), ECHOED_JSON, Size(500)),
        Row("a stream", http("stream"), JSON, Size(2000)),
    ],
    "Python": [*language_rows(PYTHON), language_row("an async worker", PYTHON, "work", 2000, way="async")],
    "Node": language_rows(NODE),
}
