"""The parts of a run. Each returns the values of all repetitions, by figure and then by contender."""

import json
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import product

from figures import (
    CURVE_SYSTEMS,
    DCHAN,
    FAILOVER_SYSTEMS,
    INSTANCE_COUNTS,
    QUEUE_SYSTEMS,
    SENDER_COUNTS,
    STREAM_PEERS,
    SUBJECT_HOPS,
    SUBJECT_LOADS,
    SYNCING,
    TAIL_LIMIT_MS,
    TONIC_STREAMS,
    USUAL_RATE,
    SubjectLoad,
)
from programs import CHANNELS, DURABLE, SLOW_FSYNC, SLOW_NETWORK, SUBJECTS, run
from rates import highest_rate
from survey import survey
from trees import trees

FSYNC_DELAY_MS = 2
ROUND_TRIP_DELAY_MS = 1
HOP_DELAY_US = ROUND_TRIP_DELAY_MS * 1000 // 2
WITH_SLOW_NETWORK = (SLOW_NETWORK, HOP_DELAY_US)
# In a network namespace of its own, the kernel counts only the packets of this run.
WITH_OWN_NETWORK = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
ON_ONE_CORE = ("taskset", "--cpu-list", min(os.sched_getaffinity(0)))
# The share of a run by which a system may be behind while its cost is measured.
MAX_LAG = 0.1


@dataclass(frozen=True)
class Effort:
    reps: int = 5
    # About how long a workload takes each time.
    secs: float = 0.5
    waiting_jobs: int = 1_000_000
    # How long each rate lasts, where the rate rises.
    period_secs: int = 5
    # How long the old transaction is open before the outbox is measured beside it.
    transaction_secs: int = 600
    # How often the search for a highest rate halves the range.
    bisections: int = 3
    # The part of their orders or messages that the survey and the trees send.
    share: float = 1
    # How often the leaders of dchan and RabbitMQ are killed beyond the repetitions.
    further_kills: int = 12

    def options(self):
        return ["--json", "--reps", self.reps, "--secs", self.secs]


QUICK = Effort(
    reps=1, secs=0.1, waiting_jobs=20_000, period_secs=1, transaction_secs=2, bisections=0, share=0.1, further_kills=1
)


@dataclass(frozen=True)
class Part:
    measure: Callable
    # The other systems, whose versions are published.
    peers: tuple = ()
    effort: Effort = Effort()
    # The features of `dchan-peers` that it needs.
    features: tuple = ("durable",)


def in_production(*arguments):
    """Runs `durable` with mutual TLS, and with the network and the disks of a cloud."""
    slow_fsync = [SLOW_FSYNC, FSYNC_DELAY_MS * 1000]
    return durable_figures(run(*WITH_SLOW_NETWORK, *slow_fsync, DURABLE, "--tls", *arguments))


def contenders(systems):
    return ["--contenders", ",".join(systems)]


def curve(effort):
    load = ["--period", effort.period_secs, "--backlog", effort.waiting_jobs]
    return in_production(*effort.options(), *contenders(CURVE_SYSTEMS), "curve", *load)


def failover(effort):
    figures = in_production(*effort.options(), *contenders(FAILOVER_SYSTEMS), "failover")

    # RabbitMQ's pause after a kill varies too much for a few repetitions.
    further = replace(effort, reps=effort.further_kills)
    only_kills = ["failover", "--faults", "killed", "--no-backlog"]
    kills = in_production(*further.options(), *contenders([DCHAN, "rabbitmq-3"]), *only_kills)
    for name, values_by_system in kills.items():
        for system, values in values_by_system.items():
            figures[name][system] += values
    return figures


def queues(effort):
    figures = in_production(*effort.options(), *contenders(QUEUE_SYSTEMS))
    for system in SYNCING:
        millis = min(figures["push-1"][system])
        if millis < FSYNC_DELAY_MS + ROUND_TRIP_DELAY_MS:
            sys.exit(f"{system} confirms a push after {millis:.2f} ms, so it does not wait for a delayed fsync")
    return figures


def backlog(effort):
    return durable_figures(run(DURABLE, *effort.options(), "backlog", "--jobs", effort.waiting_jobs))


def topics(effort):
    selection = ["--workloads", "publish-3,publish-30", "--contenders", "dchan-3,dchan-subscribed,rabbitmq-3"]
    return durable_figures(run(DURABLE, *effort.options(), *selection))


def batches(effort):
    """Returns the figures of each shape, by its title. A shape runs once, because it can take a minute."""
    jobs = effort.waiting_jobs
    shapes = {}
    for count, members in [(1, jobs // 10), (1, jobs), (jobs // 100, 10), (jobs // 10, 10)]:
        output = run(DURABLE, "--json", "--reps", 1, "batches", "--batches", count, "--members", members)
        shapes[f"{count:,} × {members:,}"] = durable_figures(output)
    return shapes


def outbox(effort):
    """Returns the figures of each run, by its name. A backlog runs once, because it can take a minute."""
    once = replace(effort, reps=1)
    runs = {
        "transactions": [*effort.options(), "transactions"],
        "old": [*effort.options(), "transactions", "--old", effort.transaction_secs],
        "small rows": [*once.options(), "outbox-backlog", "--rows", effort.waiting_jobs],
        "large rows": [*once.options(), "outbox-backlog", "--rows", effort.waiting_jobs // 500, "--size", 100_000],
    }
    return {name: durable_figures(run(DURABLE, *arguments)) for name, arguments in runs.items()}


def throughput(effort):
    contenders = "grpc,grpc-tls,bare,quic,quinn,tonic-item,tonic-batch,zmq,nats"
    return channel_figures(effort, "throughput", contenders, "--sizes", "16,1024,65536")


def round_trips(effort):
    contenders = "grpc,grpc-tls,bare,quic,quinn,tonic-item,zmq,nats"
    one_thread = channel_figures(effort, "ping", contenders, TOKIO_WORKER_THREADS="1")
    return channel_figures(effort, "ping", contenders) | {"p50_us 16 one-thread": one_thread["p50_us 16"]}


def calls(effort):
    systems = "grpc,tonic-unary,tarpc,nats"
    on_one_core = channel_figures(effort, "calls", systems, wrapper=ON_ONE_CORE)
    return channel_figures(effort, "calls", systems) | {f"{name} one-core": values for name, values in on_one_core.items()}


def streams(effort: Effort) -> dict[str, dict[str, dict[str, list[float]]]]:
    """Returns the figures of each run, by its name."""
    systems = ",".join(["grpc", *STREAM_PEERS])
    delayed = channel_figures(effort, "streams", systems, "--cases", "1,100000", wrapper=WITH_SLOW_NETWORK)
    for system, micros in delayed["p50_us 16 1"].items():
        if min(micros) < 2 * HOP_DELAY_US:
            sys.exit(f"{system} takes {min(micros):.0f} µs for a stream, so a hop is not delayed")

    beside = channel_figures(effort, "beside-streams", ",".join(["grpc", *TONIC_STREAMS]))
    return {
        "loopback": only(channel_figures(effort, "streams", systems), "p50_us", "messages_per_s"),
        "delayed": only(delayed, "p50_us", "messages_per_s"),
        "beside": only(beside, "p99_us", "sender_peak", "receiver_peak"),
    }


def mounted(effort: Effort) -> dict[str, dict[str, list[float]]]:
    contenders = "grpc-mounted,grpc-tls"
    rates = channel_figures(effort, "throughput", contenders, "--sizes", "16,1024,65536")
    return only(rates, "messages_per_s")


def senders(effort):
    """Returns the figures of each workload, by its name."""
    return {
        "light-senders": turns(effort, "light-senders", {"grpc": 1, "nats": 2}),
        "light-callers": turns(effort, "light-callers", {"grpc": 2, "nats": 4}),
        "beside-idle": channel_figures(effort, "beside-idle", "grpc"),
    }


def turns(effort, workload, hops_by_contender):
    figures = channel_figures(effort, workload, ",".join(hops_by_contender), wrapper=WITH_SLOW_NETWORK)
    for contender, hops in hops_by_contender.items():
        micros = min(min(figures[f"p50_us 16 {count}"][contender]) for count in SENDER_COUNTS)
        if micros < hops * HOP_DELAY_US:
            sys.exit(f"{contender} takes {micros:.0f} µs in {workload}, so a hop is not delayed")
    return figures


def subjects(effort: Effort) -> dict[str, dict[str, list[float]]]:
    """The name of a figure is followed by its audience, if it is a cost, and by the number of instances: `cpu_us room 30`."""
    figures: dict[str, dict[str, list[float]]] = {}

    def add(system: str, found: dict[str, float]) -> None:
        for name, value in found.items():
            figures.setdefault(name, {}).setdefault(system, []).extend(rounded([value]))

    for _ in range(effort.reps):
        for instances, system in product(INSTANCE_COUNTS, SUBJECT_HOPS):
            add(system, subject_times(system, instances, effort))
        for load in SUBJECT_LOADS:
            for instances, system in product(load.instance_counts, SUBJECT_HOPS):
                add(system, subject_costs(system, instances, load, effort))
        for system in SUBJECT_HOPS:
            add(system, {"highest_rate": highest_publish_rate(system, effort)})
    return figures


def subject_times(system: str, instances: int, effort: Effort) -> dict[str, float]:
    found = publish(WITH_SLOW_NETWORK, system, effort, "--instances", instances, "--rate", USUAL_RATE, "--first-messages")
    if not is_complete(found):
        sys.exit(f"{system} loses messages at {USUAL_RATE:,} publishes a second with {instances} instances")
    if found["p50_us"] < SUBJECT_HOPS[system] * HOP_DELAY_US:
        sys.exit(f"{system} takes {found['p50_us']:.0f} µs to a subscriber, so a hop is not delayed")
    return {f"{name} {instances}": found[name] for name in ["p50_us", "p99_us", "first_p50_us", "first_p99_us"]}


def subject_costs(system: str, instances: int, load: SubjectLoad, effort: Effort) -> dict[str, float]:
    """Runs without the delay, whose process would do a part of the kernel's work for each packet."""
    options = ["--instances", instances, "--to", load.audience, "--rate", load.rate, "--bytes", 1000]
    found = publish(WITH_OWN_NETWORK, system, effort, *options)
    if not is_complete(found):
        sys.exit(f"{system} loses messages at {load.rate:,} publishes a second with {instances} instances")
    # The cost is divided by the messages that were due, and a system that is behind has not handled them all.
    if found["p99_since_due_us"] > MAX_LAG * effort.period_secs * 1e6:
        sys.exit(f"{system} falls behind with {instances} instances, so the machine is too busy")
    return {f"{name} {load.audience} {instances}": found[name] for name in ["cpu_us", "bytes"]}


def highest_publish_rate(system: str, effort: Effort) -> int:
    def is_sustained(rate: int) -> bool:
        found = publish(WITH_SLOW_NETWORK, system, effort, "--rate", rate)
        return is_complete(found) and found["p99_since_due_us"] < TAIL_LIMIT_MS * 1000

    rate = highest_rate(is_sustained, effort.bisections)
    if rate == 0:
        sys.exit(f"{system} sustains no rate, so the machine is too busy")
    return rate


def publish(wrapper: tuple[object, ...], system: str, effort: Effort, *options: object) -> dict[str, float]:
    output = run(*wrapper, SUBJECTS, system, "--secs", effort.period_secs, *options)
    print(system, *options, output, file=sys.stderr)
    found: dict[str, float] = json.loads(output)
    return found


def is_complete(found: dict[str, float]) -> bool:
    return not found["missing"] and not found["gaps"]


def nodes(effort):
    return channel_figures(effort, "times,memory", "grpc,quic")


def durable_figures(output):
    figures = {}
    for series in json.loads(output):
        figures.setdefault(series["what"], {})[series["system"]] = rounded(series["values"])
    return figures


def channel_figures(effort, workloads, contenders, *options, wrapper=(), **variables):
    """The name of a figure is followed by its size and its case, if it has them: `p50_us 16 64`."""
    selection = ["--workloads", workloads, "--contenders", contenders]
    output = run(*wrapper, CHANNELS, *effort.options(), *selection, *options, **variables)
    figures = {}
    for row in json.loads(output)["rows"]:
        for name, figure in row["figures"].items():
            key = " ".join(str(word) for word in [name, row["bytes"], row["case"]] if word)
            figures.setdefault(key, {})[row["contender"]] = rounded(figure["values"])
    return figures


def only(figures: dict[str, dict[str, list[float]]], *beginnings: str) -> dict[str, dict[str, list[float]]]:
    return {name: values for name, values in figures.items() if name.startswith(beginnings)}


def rounded(values):
    return [float(f"{value:.4g}") for value in values]


CHANNEL_FEATURES = ("broadcast", "calls")

PARTS = {
    "curve": Part(curve, ("RabbitMQ", "NATS", "Redis"), Effort(reps=3)),
    "failover": Part(failover, ("RabbitMQ", "NATS"), Effort(reps=3)),
    "queues": Part(queues, ("RabbitMQ", "NATS", "Redis", "PostgreSQL", "apalis")),
    "backlog": Part(backlog),
    # RabbitMQ confirms few events for 30 queues in half a second.
    "topics": Part(topics, ("RabbitMQ",), Effort(secs=1.5)),
    "batches": Part(batches, effort=Effort(reps=1)),
    "outbox": Part(outbox, ("PostgreSQL", "apalis"), Effort(reps=3)),
    "throughput": Part(throughput, ("NATS", "ZeroMQ", "tonic", "quinn"), features=CHANNEL_FEATURES),
    "round-trips": Part(round_trips, ("NATS", "ZeroMQ", "tonic", "quinn"), features=CHANNEL_FEATURES),
    "calls": Part(calls, ("NATS", "tonic", "tarpc"), features=CHANNEL_FEATURES),
    "streams": Part(streams, ("tonic",), Effort(secs=0.3), features=("nats",)),
    "mounted": Part(mounted, ("tonic",), features=("nats",)),
    # The first half second of the turns is not counted.
    "senders": Part(senders, ("NATS",), Effort(secs=1.5), features=("nats",)),
    "subjects": Part(subjects, ("NATS", "Redis"), Effort(reps=3), features=("subjects",)),
    "nodes": Part(nodes, features=CHANNEL_FEATURES),
    "trees": Part(lambda effort: trees(effort.reps, effort.share), effort=Effort(reps=3), features=("survey",)),
    "survey": Part(lambda effort: survey(effort.reps, effort.share), ("Python", "Node"), Effort(reps=3), ("survey",)),
}
