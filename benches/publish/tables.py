"""The results as Markdown."""

import textwrap
from collections.abc import Callable
from statistics import median
from typing import Any

from figures import (
    CHANNEL_PEERS,
    CURVE_SYSTEMS,
    DCHAN,
    FAILOVER_SYSTEMS,
    INSTANCE_COUNTS,
    LOSSES,
    NAMES,
    QUEUE_SYSTEMS,
    SENDER_COUNTS,
    SIZES,
    STREAM_PEERS,
    SUBJECT_HOPS,
    SUBJECT_LOADS,
    TAIL_LIMIT_MS,
    TONIC_STREAMS,
    UPLINK_MBITS,
    USUAL_RATE,
    WORKLOADS,
    by_rate,
    highest_rates,
    middle,
    ratio,
    spread,
)

FAULTS = ["killed", "frozen", "stopped"]
LOSS_TITLE = "A power cut can lose"
ENCRYPTED = ["grpc-tls", "quinn"]
CALL_PEERS = ["tonic-unary", "tarpc", "nats"]
IDLE_STREAMS = 10_000
IDLE_COSTS = {
    "kib_per_link": "A link between two nodes, with its first channel",
    "kib_per_namespace": "Each further channel",
    "kib_per_lane": "Each further receiver of a channel",
    "kib_per_call": "A pending call",
}
MEMBERSHIP_TIMES = {
    "elected_ms": "From the start of three founders until all know their leader",
    "failover_ms": "From killing the leader until a new receiver has been opened",
    "first_message_ms": "From the start of a sender's process to its first message",
}


def headline(figures):
    rows = []
    for system in CURVE_SYSTEMS:
        rates = highest_rates(figures, system)
        times = [by_rate(figures, what, system).get(USUAL_RATE) for what in ["p50", "p99"]]
        cells = [f"{middle(millis)} ms" if millis else "behind" for millis in times]
        rows.append([NAMES[system], LOSSES[system], rate_spread(rates), *cells])

    highest = f"Highest rate with a p99 below {TAIL_LIMIT_MS} ms"
    return table(["", LOSS_TITLE, highest, f"p50 at {USUAL_RATE:,} jobs/s", f"p99 at {USUAL_RATE:,} jobs/s"], rows)


def messages(parts: dict[str, Any]) -> str:
    """The headline of what is not stored: each workload beside the peer that is the fastest in it."""
    rates = parts["throughput"]
    calling = parts["calls"]
    streaming = parts["streams"]["loopback"]
    rows = []
    for size, title in SIZES.items():
        rows.append(beside_best(f"Messages of {title}, a second", rates[f"messages_per_s {size}"], CHANNEL_PEERS, max))
    rows += [
        beside_best("One call at a time, p50 in µs", calling["p50_us 16 1"], CALL_PEERS, min),
        beside_best("The same on one core", calling["p50_us 16 1 one-core"], CALL_PEERS, min),
        beside_best("64 calls at once, a second", calling["messages_per_s 16 64"], CALL_PEERS, max),
        beside_best("A stream of 10 small items, p50 in µs", streaming["p50_us 16 10"], TONIC_STREAMS, min),
        beside_best("A long stream of 16 bytes, items a second", streaming["messages_per_s 16 100000"], TONIC_STREAMS, max),
        beside_best("A long stream of 64 KiB, items a second", streaming["messages_per_s 65536 100000"], TONIC_STREAMS, max),
    ]
    return table(["", "dchan", "The fastest peer", "dchan / peer"], rows)


def beside_best(title: str, values: dict[str, list[float]], peers: list[str], best: Callable[..., str]) -> list[str]:
    peer = best_peer(values, peers, best)
    return [title, middle(values["grpc"]), f"{NAMES[peer]}: {middle(values[peer])}", ratio(values["grpc"], values[peer])]


def best_peer(values: dict[str, list[float]], peers: list[str], best: Callable[..., str]) -> str:
    """The measured peer with the best median. `best` is `max` for rates and `min` for times."""
    measured = [peer for peer in peers if peer in values]
    return best(measured, key=lambda peer: median(values[peer]))


def rate_spread(rates):
    if min(rates) == max(rates):
        return f"{rates[0]:,}" if rates[0] else "none"
    return f"{median(rates):,.0f} [{min(rates):,}-{max(rates):,}]"


def curve(figures):
    own_rates = highest_rates(figures, DCHAN)
    highest = [rate_spread(own_rates)]
    for peer in CURVE_SYSTEMS[1:]:
        rates = highest_rates(figures, peer)
        highest.append(rate_spread(rates) + (f"<br>× {ratio(own_rates, rates)}" if all(rates) else ""))

    rows = [
        [LOSS_TITLE, *(LOSSES[system] for system in CURVE_SYSTEMS)],
        [f"Highest rate with a p99 below {TAIL_LIMIT_MS} ms", *highest],
    ]
    costs = [by_rate(figures, "cpu", system) for system in CURVE_SYSTEMS]
    for rate in [USUAL_RATE, 8000]:
        cells = [spread(cost[rate]) if rate in cost else "" for cost in costs]
        rows.append([f"The servers' CPU time for a job at {rate:,} jobs/s, ms", *cells])

    names = [NAMES[system] for system in CURVE_SYSTEMS]
    return table(["", *names], rows) + "\n\n" + table(["p50 and p99 in ms, at jobs/s", *names], latency_rows(figures))


def latency_rows(figures):
    medians = [by_rate(figures, "p50", system) for system in CURVE_SYSTEMS]
    tails = [by_rate(figures, "p99", system) for system in CURVE_SYSTEMS]
    rows = []
    for rate in sorted(set().union(*medians)):
        cells = [f"{middle(p50[rate])}<br>{spread(p99[rate])}" if rate in p50 else "" for p50, p99 in zip(medians, tails)]
        rows.append([f"{rate:,}", *cells])
    return rows


def failover(figures):
    rows = {f"{what.capitalize()}, leader {fault}": figures[f"{what} {fault}"] for fault in FAULTS for what in ["pushes", "handlers"]}
    rows["Handlers with a backlog, leader killed"] = figures["handlers backlog"]
    pauses = beside_others("The longest pause, s", rows, DCHAN, FAILOVER_SYSTEMS[1:])

    runs = {
        "Pushes that returned an error": [f"refused {fault}" for fault in FAULTS],
        "Jobs that ran again": [f"repeated {fault}" for fault in [*FAULTS, "backlog"]],
    }
    counts = []
    for title, names in runs.items():
        totals = [sum(sum(figures[name][system]) for name in names) for system in FAILOVER_SYSTEMS]
        counts.append([title, *(f"{total:,.0f}" for total in totals)])
    return pauses + "\n\n" + table(["In all runs together", *(NAMES[system] for system in FAILOVER_SYSTEMS)], counts)


def setup(facts):
    versions = ", ".join(f"{name} {version}" for name, version in facts["versions"].items())
    repetitions = "One run" if facts["reps"] == 1 else f"{facts['reps']} repetitions"
    return textwrap.fill(f"{repetitions} at commit `{facts['commit']}`, on {facts['machine']}. {versions}.", 120)


def queues(figures):
    peers = QUEUE_SYSTEMS[1:]
    rows = [[LOSS_TITLE, *(LOSSES[system] for system in QUEUE_SYSTEMS)]]
    for name, (title, unit) in WORKLOADS.items():
        values = figures[name]
        cells = [compared(values[DCHAN], values[peer]) if peer in values else "" for peer in peers]
        rows.append([f"{title}, {unit}", spread(values[DCHAN]), *cells])

    floor = spread(figures["floor"]["machine"])
    sync = middle(figures["fdatasync"]["machine"])
    round_trip = middle(figures["round-trip"]["machine"])
    lead = f"The floor is {floor} ms: an `fdatasync` takes {sync} ms, and a round trip {round_trip} ms."
    return lead + "\n\n" + table(["Workload", *(NAMES[system] for system in QUEUE_SYSTEMS)], rows)


def backlog(figures):
    titles = {
        "memory-empty": "Resident memory of a founder without jobs, MB",
        "memory-filled": "With a million waiting jobs, right after the pushes, MB",
        "memory-restarted": "The same after a restart, MB",
        "restart": "From the restart until a new node has pushed, s",
    }
    return table(["Measurement", "Result"], [[title, spread(figures[name][DCHAN])] for name, title in titles.items()])


def topics(figures):
    rows = {f"To {queues} queues, events/s": figures[f"publish-{queues}"] for queues in [3, 30]}
    return beside_others("64 tasks publish", rows, DCHAN, ["rabbitmq-3", "dchan-subscribed"])


def batches(shapes):
    titles = {
        "fill": "Pushing all jobs, s",
        "drain": "Running them, s",
        "memory": "Growth of a founder's resident memory by the pushes, MB",
        "counts": "`counts` after the pushes, median, ms",
        "follow-up": "From the last member's handler to the follow-up's, median, ms",
        "follow-up-longest": "The longest such time, ms",
    }
    rows = [[title, *(middle(figures[name][DCHAN]) for figures in shapes.values())] for name, title in titles.items()]
    return table(["Batches × members, one run each", *shapes], rows)


def outbox(runs):
    rates = {
        "Committed": runs["transactions"]["committed"],
        "Committed and done": runs["transactions"]["done"],
        "The same, while a transaction has been open for ten minutes": runs["old"]["done"],
    }
    backlogs = {
        "A million rows of 100 bytes": runs["small rows"]["backlog"],
        "2,000 rows of 100 KB": runs["large rows"]["backlog"],
    }
    writers = beside_others("16 writers add one job in each transaction, jobs/s", rates, "dchan-outbox", ["apalis"])
    return writers + "\n\n" + beside_others("A backlog, one run each, jobs/s", backlogs, "dchan-outbox", ["push-all"])


def throughput(figures):
    rates_by_size = {title: figures[f"messages_per_s {size}"] for size, title in SIZES.items()}
    rows = []
    for title, rates in rates_by_size.items():
        own = rates["grpc"]
        fastest = best_peer(rates, CHANNEL_PEERS, max)
        peer = f"{NAMES[fastest]}: {compared(own, rates[fastest])}"
        rows.append([title, spread(own), compared(own, rates["bare"]), peer])

    plain = table(["Messages per second", NAMES["grpc"], "Bare TCP", "The fastest peer"], rows)
    return plain + "\n\n" + beside_others("Encrypted messages per second", rates_by_size, "quic", ENCRYPTED)


def round_trips(figures):
    rows = {
        "p50, µs": figures["p50_us 16"],
        "p99, µs": figures["p99_us 16"],
        "p50 with one worker thread, µs": figures["p50_us 16 one-thread"],
    }
    grpc = beside_others("Round trip", rows, "grpc", ["bare", "tonic-item", "zmq", "nats"])
    return grpc + "\n\n" + beside_others("Round trip", rows, "quic", ENCRYPTED)


def calls(figures):
    rows = {
        "One at a time, p50, µs": figures["p50_us 16 1"],
        "The same on one core, µs": figures["p50_us 16 1 one-core"],
        "64 at once, calls/s": figures["messages_per_s 16 64"],
        "The same on one core, calls/s": figures["messages_per_s 16 64 one-core"],
    }
    return beside_others("Calls", rows, "grpc", CALL_PEERS)


def streams(runs: dict[str, dict[str, dict[str, list[float]]]]) -> str:
    blocks = {
        "On loopback": whole_streams(runs["loopback"], [1, 10]),
        "With 1 ms more for a round trip": whole_streams(runs["delayed"], [1]),
    }
    compared_tables = [beside_others(heading, rows, "grpc", STREAM_PEERS) for heading, rows in blocks.items()]
    return "\n\n".join([*compared_tables, beside_streams(runs["beside"])])


def whole_streams(figures: dict[str, dict[str, list[float]]], lengths: list[int]) -> dict[str, dict[str, list[float]]]:
    rows = {}
    for size in [16, 65536]:
        for length in lengths:
            items = "One item" if length == 1 else f"{length} items"
            rows[f"{items} of {SIZES[size]}, p50, µs"] = figures[f"p50_us {size} {length}"]
        rows[f"A long stream of {SIZES[size]}, items/s"] = figures[f"messages_per_s {size} 100000"]
    return rows


def beside_streams(figures: dict[str, dict[str, list[float]]]) -> str:
    def kib_more(case: str, system: str) -> list[float]:
        return [1024 * (peak - alone) for peak, alone in zip(peaks(case, system), peaks("alone", system), strict=True)]

    def peaks(case: str, system: str) -> list[float]:
        ends = [figures[f"{end}_peak_mib 16 {case}"][system] for end in ["sender", "receiver"]]
        return [caller + server for caller, server in zip(*ends, strict=True)]

    systems = ["grpc", *TONIC_STREAMS]
    idle = f"{IDLE_STREAMS} idle"
    cases = {"alone": "alone", "one unread": "beside one that is not read", idle: f"beside {IDLE_STREAMS:,} idle ones"}
    rows = [[f"p99 {title}, µs", *(spread(figures[f"p99_us 16 {case}"][system]) for system in systems)] for case, title in cases.items()]
    rows.append(["Memory for the one that is not read, KiB", *(spread(kib_more("one unread", system)) for system in systems)])

    per_stream = [[kib / IDLE_STREAMS for kib in kib_more(idle, system)] for system in systems]
    rows.append(["Memory for each idle stream, KiB", *map(spread, per_stream)])
    return table(["Streams of 10 items of 16 bytes", *(NAMES[system] for system in systems)], rows)


def mounted(figures: dict[str, dict[str, list[float]]]) -> str:
    rows = {title: figures[f"messages_per_s {size}"] for size, title in SIZES.items()}
    return beside_others("Messages per second", rows, "grpc-mounted", ["grpc-tls"])


def senders(workloads):
    messages = turns("A message, µs", workloads["light-senders"])
    answers = turns("A call, µs", workloads["light-callers"])
    return "\n\n".join([messages, answers, beside_idle(workloads["beside-idle"])])


def turns(heading, figures):
    rows = {}
    for percentile in ["p50", "p99"]:
        for count in SENDER_COUNTS:
            nodes = "one node" if count == 1 else f"{count} nodes"
            rows[f"{percentile} with {nodes}"] = figures[f"{percentile}_us 16 {count}"]
    return beside_others(heading, rows, "grpc", ["nats"])


def beside_idle(figures):
    rows = []
    for size in [16, 1024]:
        crowded = figures[f"messages_per_s {size} 50"]["grpc"]
        alone = figures[f"messages_per_s {size} 0"]["grpc"]
        rows.append([SIZES[size], spread(crowded), compared(crowded, alone)])
    return table(["One busy sender, messages per second", "Beside 50 idle nodes", "Alone"], rows)


def subjects(figures: dict[str, dict[str, list[float]]]) -> str:
    blocks = {}
    for load in SUBJECT_LOADS:
        costs = {f"cpu_us {load.audience}": "CPU time in µs", f"bytes {load.audience}": "bytes sent"}
        blocks[f"{load.title}, {load.rate:,} messages/s"] = by_instances(figures, costs, load.instance_counts)

    times = {"p50_us": "p50 in µs", "p99_us": "p99 in µs"}
    blocks[f"From a publish to its room, {USUAL_RATE:,} messages/s"] = by_instances(figures, times, INSTANCE_COUNTS)
    first_times = {f"first_{name}": title for name, title in times.items()}
    blocks["From a subscribe to its first message"] = by_instances(figures, first_times, INSTANCE_COUNTS)
    blocks[f"Highest rate with a p99 below {TAIL_LIMIT_MS} ms"] = {"3 instances, messages/s": figures["highest_rate"]}

    own, *peers = SUBJECT_HOPS
    return "\n\n".join(beside_others(heading, rows, own, peers) for heading, rows in blocks.items())


def by_instances(
    figures: dict[str, dict[str, list[float]]], titles: dict[str, str], counts: list[int]
) -> dict[str, dict[str, list[float]]]:
    return {f"{count} instances, {title}": figures[f"{name} {count}"] for name, title in titles.items() for count in counts}


def trees(figures: dict[str, dict[str, list[float]]]) -> str:
    rows = {f"{receivers} receivers": values for receivers, values in figures.items()}
    return beside_others(f"Mbit/s to each, with uplinks of {UPLINK_MBITS}", rows, "tree", ["no-tree"])


def survey(figures: dict[str, dict[str, list[float]]]) -> str:
    rows: dict[str, list[list[str]]] = {}
    for name, values in figures.items():
        interface, _, title = name.partition(": ")
        cpu = values["cpu_us"]
        growth = [ratio(values[f"larger_{figure}"], values[figure]) for figure in ["cpu_us", "peak_mib"]]
        rows.setdefault(interface, []).append([title, middle(cpu), ratio(cpu, values["floor_cpu_us"]), *growth])

    head = ["µs for an order", "× the floor", "Ten times the size: × the time", "× the memory"]
    return "\n\n".join(table([interface, *head], lines) for interface, lines in rows.items())


def membership(figures):
    return by_transport("ms", MEMBERSHIP_TIMES, figures)


def idle_costs(figures):
    return by_transport("KiB", IDLE_COSTS, figures)


def by_transport(unit, titles, figures):
    rows = [[title, spread(figures[name]["grpc"]), spread(figures[name]["quic"])] for name, title in titles.items()]
    return table(["Measurement", f"gRPC, {unit}", f"QUIC, {unit}"], rows)


def beside_others(heading, values_by_title, own, others):
    rows = []
    for title, values in values_by_title.items():
        rows.append([title, spread(values[own]), *(compared(values[own], values[other]) for other in others)])
    return table([heading, *(NAMES[name] for name in [own, *others])], rows)


def compared(own, other):
    return f"{middle(other)}<br>× {ratio(own, other)}"


def table(head, rows):
    lines = [f"| {' | '.join(cells)} |" for cells in [head, *rows]]
    lines.insert(1, "|---|" + "--:|" * (len(head) - 1))
    return "\n".join(lines)
