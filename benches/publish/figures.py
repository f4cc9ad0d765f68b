"""What the figures and contenders are called, and how values are written."""

from statistics import median, quantiles
from typing import NamedTuple


class Workload(NamedTuple):
    title: str
    unit: str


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
TIMETABLE = {
    "push-p50": Workload("A push, p50", "ms"),
    "push-p99": Workload("A push, p99", "ms"),
    "push-p99.9": Workload("A push, p99.9", "ms"),
    "begin-p50": Workload("Until the handler, p50", "ms"),
    "begin-p99": Workload("Until the handler, p99", "ms"),
    "begin-p99.9": Workload("Until the handler, p99.9", "ms"),
    "cpu": Workload("The servers' CPU time for a job", "ms"),
}

DCHAN = "dchan-3"
QUEUE_PEERS = ["rabbitmq-3", "nats-3", "apalis", "apalis-polling"]
CHANNEL_PEERS = ["tonic-item", "tonic-batch", "zmq", "nats"]
SIZES = {16: "16 bytes", 1024: "1 KiB", 65536: "64 KiB"}

NAMES = {
    "dchan-3": "dchan",
    "dchan-subscribed": "dchan with 9,970 other subscriptions",
    "rabbitmq-3": "RabbitMQ",
    "nats-3": "NATS JetStream",
    "apalis": "apalis",
    "apalis-polling": "apalis, polling",
    "grpc": "dchan over gRPC",
    "grpc-tls": "dchan, gRPC, TLS",
    "quic": "dchan over QUIC",
    "bare": "bare TCP",
    "quinn": "quinn",
    "tonic-item": "tonic",
    "tonic-batch": "tonic in batches",
    "tonic-unary": "tonic",
    "tarpc": "tarpc",
    "zmq": "ZeroMQ",
    "nats": "NATS",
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
    if len(values) == 1:
        return middle(values)
    low, _, high = quantiles(values, method="inclusive")
    return f"{middle(values)} [{number(low)}-{number(high)}]"


def ratio(numerators, denominators):
    """Pairs the values of each repetition."""
    return spread([above / below for above, below in zip(numerators, denominators, strict=True)])


def quotient(numerators, denominators):
    """Divides the medians as they are printed, so that a reader gets the same result."""
    above = float(middle(numerators).replace(",", ""))
    below = float(middle(denominators).replace(",", ""))
    return number(above / below)
