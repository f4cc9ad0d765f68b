"""What the figures and contenders are called, and how values are written."""

from statistics import median
from typing import NamedTuple


class Workload(NamedTuple):
    title: str
    unit: str


class SubjectLoad(NamedTuple):
    title: str
    audience: str
    rate: int
    instance_counts: list[int]


WORKLOADS = {
    "push-1": Workload("One task pushes", "ms"),
    "begin": Workload("From a push to its handler", "ms"),
    "outcome": Workload("From a job's end until `outcome` returns", "ms"),
    "push-64": Workload("64 tasks push", "jobs/s"),
    "push-1024": Workload("1,024 tasks push", "jobs/s"),
    "push-all": Workload("One task pushes in bulk", "jobs/s"),
    "push-large": Workload("64 tasks push jobs of 16 KiB", "MB/s"),
    "through": Workload("64 tasks push, and a worker runs the jobs", "jobs/s"),
    "drain-1000": Workload("1,000 slots drain a backlog", "jobs/s"),
    "drain-16": Workload("16 slots drain a backlog", "jobs/s"),
    "drain-once": Workload("100 slots drain jobs with `attempts(1)`", "jobs/s"),
    "drain-ordered": Workload("One group with `at_once_per_group(1)`", "jobs/s"),
}

DCHAN = "dchan-3"
# These confirm a push only after its fsync.
SYNCING = [DCHAN, "rabbitmq-3", "nats-3", "redis-3", "apalis", "apalis-polling"]
NOT_SYNCING = ["nats-default", "redis-default"]
QUEUE_SYSTEMS = SYNCING + NOT_SYNCING
CURVE_SYSTEMS = [DCHAN, "rabbitmq-3", "nats-3", "redis-3", *NOT_SYNCING]
FAILOVER_SYSTEMS = [DCHAN, "dchan-quic", "rabbitmq-3", "nats-3"]
# What a power cut of all servers can lose of the confirmed jobs.
LOSSES = {system: "nothing" for system in SYNCING} | {
    "nats-default": "up to 2 minutes",
    "redis-default": "1 to 2 seconds",
}
# A rate is sustained if 99 % of the jobs reach their handlers within so many milliseconds.
TAIL_LIMIT_MS = 50

CHANNEL_PEERS = ["tonic-item", "tonic-batch", "zmq", "nats"]
SIZES = {16: "16 bytes", 1024: "1 KiB", 65536: "64 KiB"}
TONIC_STREAMS = ["tonic-task", "tonic-iterator"]
STREAM_PEERS = [*TONIC_STREAMS, "grpc-wide"]
# How many nodes take turns.
SENDER_COUNTS = [1, 10, 50]
# The systems for publish and subscribe, and the hops that a message takes in each.
SUBJECT_HOPS = {"dchan": 1, "nats": 2, "redis": 2}
INSTANCE_COUNTS = [3, 10, 30]
# The loads at which the cost of a message is measured. With two instances, no message is sent to one that does not want it.
SUBJECT_LOADS = [
    SubjectLoad("To one room", "room", 10_000, [2, *INSTANCE_COUNTS]),
    SubjectLoad("To all instances", "all", 1000, INSTANCE_COUNTS),
]
# The numbers of hosts that get a broadcast, and the limit on what each host sends.
TREE_RECEIVERS = [4, 16]
UPLINK_MBITS = 100
# The rate for which times are given, in jobs or publishes a second.
USUAL_RATE = 1000

NAMES = {
    "dchan-3": "dchan",
    "dchan-quic": "dchan over QUIC",
    "dchan-subscribed": "dchan with 9,970 other subscriptions",
    "dchan-outbox": "dchan's outbox",
    "push-all": "`push_all`",
    "rabbitmq-3": "RabbitMQ",
    "nats-3": "JetStream, syncing",
    "nats-default": "JetStream, default",
    "redis-3": "Redis, syncing",
    "redis-default": "Redis, `everysec`",
    "apalis": "apalis",
    "apalis-polling": "apalis, polling",
    "grpc": "dchan over gRPC",
    "grpc-tls": "dchan, gRPC, TLS",
    "grpc-wide": "dchan, buffer of 4 MiB",
    "grpc-mounted": "mounted on tonic",
    "quic": "dchan over QUIC",
    "bare": "bare TCP",
    "quinn": "quinn",
    "tonic-item": "tonic",
    "tonic-batch": "tonic in batches",
    "tonic-unary": "tonic",
    "tonic-task": "tonic, from a task",
    "tonic-iterator": "tonic, from an iterator",
    "tarpc": "tarpc",
    "zmq": "ZeroMQ",
    "nats": "NATS",
    "dchan": "dchan",
    "redis": "Redis",
    "tree": "dchan",
    "no-tree": "dchan with `--no-tree`",
}


def number(value):
    """Rounds to three significant digits, or to two below 1."""
    rounded = float(f"{value:.3g}")
    if rounded >= 100:
        return f"{rounded:,.0f}"
    return f"{rounded:#.3g}" if rounded >= 1 else f"{value:#.2g}"


def middle(values):
    return number(median(values))


def spread(values):
    return middle(values) + extremes(values)


def extremes(values):
    return f" [{number(min(values))}-{number(max(values))}]" if len(values) > 1 else ""


def ratio(numerators, denominators):
    """Divides the medians as they are printed, so that a reader gets the same result. The range is that of the pairs."""
    quotient = as_printed(numerators) / as_printed(denominators)
    # dchan can have further repetitions, which belong to another peer.
    pairs = [above / below for above, below in zip(numerators[: len(denominators)], denominators, strict=True)]
    return number(quotient) + extremes(pairs)


def as_printed(values):
    return float(middle(values).replace(",", ""))


def curves(figures, what, system):
    """Returns the curve of each repetition, as values by rate. A curve ends where the system has fallen behind."""
    by_repetition = {}
    for key, values in figures.items():
        name, rate, repetition = key.split()
        if name == what and system in values:
            by_repetition.setdefault(repetition, {})[int(rate)] = values[system][0]
    return [by_repetition[repetition] for repetition in sorted(by_repetition, key=int)]


def by_rate(figures, what, system):
    """Returns the values of all repetitions, for each rate that all of them have reached."""
    repetitions = curves(figures, what, system)
    rates = sorted(set.intersection(*map(set, repetitions)))
    return {rate: [curve[rate] for curve in repetitions] for rate in rates}


def highest_rates(figures, system):
    """Returns the highest sustained rate of each repetition, or 0 if there is none."""
    return [
        max((rate for rate, millis in curve.items() if millis < TAIL_LIMIT_MS), default=0)
        for curve in curves(figures, "p99", system)
    ]
