"""The results as Markdown."""

import textwrap
from statistics import median

from figures import CHANNEL_PEERS, DCHAN, NAMES, QUEUE_PEERS, SIZES, TIMETABLE, WORKLOADS, middle, quotient, ratio, spread

ENCRYPTED = ["grpc-tls", "quinn"]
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
    """The timetable for dchan, and for the peers that have as many copies."""
    systems = [DCHAN, "rabbitmq-3", "nats-3"]
    rows = []
    for name in ["push-p50", "push-p99", "push-p99.9", "cpu"]:
        title, unit = TIMETABLE[name]
        overall = figures[f"{name}-overall"]
        rows.append([title, *(f"{middle(overall[it])} {unit}" if it in overall else "behind" for it in systems)])
    return table(["", *(NAMES[system] for system in systems)], rows)


def timetable(figures):
    peers = [peer for peer in QUEUE_PEERS if peer in figures["cpu"]]
    rows = []
    for name, (title, unit) in TIMETABLE.items():
        periods = figures[name]
        overall = figures[f"{name}-overall"]
        cells = [timetable_cell(overall, periods, peer) for peer in peers]
        rows.append([f"{title}, {unit}", middle(overall[DCHAN]), *cells])

    blocks = [table(["Measurement", *(NAMES[system] for system in [DCHAN, *peers])], rows)]
    for system, seconds in figures.get("behind", {}).items():
        blocks.append(f"The run of {NAMES[system]} ended after {seconds[0]:.0f} s, when it was ten seconds behind.")
    return "\n\n".join(blocks)


def timetable_cell(overall, periods, peer):
    """One bad minute can decide a percentile of the whole run, so the ratio of the runs can be far from that of the minutes."""
    whole = quotient(overall[DCHAN], overall[peer])
    return f"{middle(overall[peer])}<br>× {whole}<br>by minute: {ratio(periods[DCHAN], periods[peer])}"


def setup(facts):
    versions = ", ".join(f"{name} {version}" for name, version in facts["versions"].items())
    effort = facts["effort"]
    lines = [
        f"- Machine: {facts['machine']}",
        f"- Commit: `{facts['commit']}`",
        f"- Versions: {versions}",
        f"- Repetitions: {effort['reps']}, of about {effort['secs']} s for each rate and latency",
    ]
    return "\n".join(textwrap.fill(line, 120, subsequent_indent="  ") for line in lines)


def queues(figures):
    floor = figures["floor"]["machine"]
    rows = []
    for name, (title, unit) in WORKLOADS.items():
        values = figures[name]
        peers = [compared(values[DCHAN], values[peer]) if peer in values else "" for peer in QUEUE_PEERS]
        rows.append([f"{title}, {unit}", spread(values[DCHAN]), beside_floor(values[DCHAN], unit, floor), *peers])
    sync = middle(figures["fdatasync"]["machine"])
    round_trip = middle(figures["round-trip"]["machine"])
    lead = f"The floor is {spread(floor)} ms: an `fdatasync` takes {sync} ms, and a round trip {round_trip} ms."
    return lead + "\n\n" + table(["Workload", "dchan", "Beside the floor", *(NAMES[peer] for peer in QUEUE_PEERS)], rows)


def beside_floor(values, unit, floor):
    if unit == "ms":
        return f"{ratio(values, floor)} floors"
    if unit == "MB/s":
        values = [megabytes * 1e6 / 16384 for megabytes in values]
    return f"{ratio(values, [1000 / millis for millis in floor])} jobs"


def backlog(figures, jobs):
    titles = {
        "memory-empty": "Resident memory of a founder without jobs, MB",
        "memory-filled": f"With {jobs:,} waiting jobs, right after the pushes, MB",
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


def throughput(figures):
    rates_by_size = {title: figures[f"messages_per_s {size}"] for size, title in SIZES.items()}
    rows = []
    for title, rates in rates_by_size.items():
        own = rates["grpc"]
        fastest = max((peer for peer in CHANNEL_PEERS if peer in rates), key=lambda peer: median(rates[peer]))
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
    rows = {"One at a time, p50, µs": figures["p50_us 16 1"], "64 at once, calls/s": figures["messages_per_s 16 64"]}
    return beside_others("Calls", rows, "grpc", ["tonic-unary", "tarpc", "nats"])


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
