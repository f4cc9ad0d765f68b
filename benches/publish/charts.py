"""The results as SVG: panels of bars, each with a linear scale of its own, and curves with logarithmic scales."""

from html import escape
from math import log
from statistics import median
from typing import NamedTuple

from figures import (
    CHANNEL_PEERS,
    CURVE_SYSTEMS,
    DCHAN,
    NAMES,
    NOT_SYNCING,
    QUEUE_SYSTEMS,
    SIZES,
    TAIL_LIMIT_MS,
    WORKLOADS,
    by_rate,
    middle,
)

MARGIN = 16
TOP = 64
LINE = 21
PANEL_WIDTH = 410
LABEL_WIDTH = 126
LONGEST_BAR = 200
COLUMNS = 2
OWN = [DCHAN, "grpc", "grpc-tls", "quic"]
CHARTED_WORKLOADS = ["push-1", "push-64", "push-all", "drain-1000"]

PLOT_WIDTH = 340
PLOT_HEIGHT = 250
RATE_TICKS = [100, 300, 1000, 3000, 10_000, 50_000]
MILLIS_TICKS = [1, 3, 10, TAIL_LIMIT_MS, 200, 1000]
COLOURS = {
    DCHAN: "#2b6cb0",
    "rabbitmq-3": "#dd7a00",
    "nats-3": "#2f855a",
    "nats-default": "#2f855a",
    "redis-3": "#b83280",
    "redis-default": "#b83280",
}


class Panel(NamedTuple):
    title: str
    values: dict


def queues(figures):
    panels = []
    for name in CHARTED_WORKLOADS:
        title, unit = WORKLOADS[name]
        hint = " (lower is better)" if unit == "ms" else ""
        panels.append(Panel(f"{title}, {unit}{hint}", figures[name]))

    sync, round_trip = (median(figures[name]["machine"]) for name in ["fdatasync", "round-trip"])
    title = f"Durable jobs of 100 bytes, with mutual TLS, fsyncs of {sync:.2g} ms and round trips of {round_trip:.2g} ms"
    note = "Medians, on one machine. apalis has one PostgreSQL server, and all others have three. The last two confirm before an fsync."
    return chart(title, panels, QUEUE_SYSTEMS, note)


def channels(throughput, round_trips):
    panels = [Panel(f"{title}, messages/s", throughput[f"messages_per_s {size}"]) for size, title in SIZES.items()]
    panels.append(Panel("Round trip, µs (lower is better)", round_trips["p50_us 16"]))
    note = "Medians, on loopback. Bare TCP has no channels or acknowledgements. Only TLS, QUIC and quinn encrypt."
    return chart("Messages from one process to another", panels, ["bare", "grpc", "grpc-tls", "quic", "quinn", *CHANNEL_PEERS], note)


def curve(figures):
    shapes = []
    for column, what in enumerate(["p50", "p99"]):
        left = MARGIN + 40 + column * PANEL_WIDTH
        shapes.append(text(left, TOP, f"{what}, ms (lower is better)", ' font-weight="bold"'))
        shapes += plot(figures, what, left, TOP + LINE // 2)

    legend_top = TOP + PLOT_HEIGHT + 4 * LINE - 4
    for index, system in enumerate(CURVE_SYSTEMS):
        row, column = divmod(index, 4)
        x = MARGIN + 40 + column * 190
        y = legend_top + row * LINE
        shapes += [line([(x, y - 4), (x + 28, y - 4)], stroke(system)), text(x + 36, y, label(system))]

    title = "From a push to its handler, at a steady rate of jobs"
    note = "Medians. Three servers each, on two shared cores, with injected delays. Dashed: a power cut can lose confirmed jobs."
    return picture(title, shapes, note, legend_top + 2 * LINE + 6)


def plot(figures, what, left, top):
    bottom = top + PLOT_HEIGHT

    def x_of(rate):
        return left + round(PLOT_WIDTH * fraction(rate, RATE_TICKS))

    def y_of(millis):
        return bottom - round(PLOT_HEIGHT * fraction(millis, MILLIS_TICKS))

    for rate in RATE_TICKS:
        yield line([(x_of(rate), top), (x_of(rate), bottom)], 'stroke="#e2e6ea"')
        yield text(x_of(rate), bottom + 16, f"{rate:,}", ' text-anchor="middle"')
    yield text(left + PLOT_WIDTH // 2, bottom + 16 + LINE, "jobs a second", ' text-anchor="middle"')

    for millis in MILLIS_TICKS:
        colour = "#555" if (what, millis) == ("p99", TAIL_LIMIT_MS) else "#e2e6ea"
        yield line([(left, y_of(millis)), (left + PLOT_WIDTH, y_of(millis))], f'stroke="{colour}"')
        yield text(left - 6, y_of(millis) + 4, f"{millis:,}", ' text-anchor="end"')

    for system in reversed(CURVE_SYSTEMS):
        points = [(x_of(rate), y_of(median(values))) for rate, values in by_rate(figures, what, system).items()]
        yield line(points, stroke(system))


def fraction(value, ticks):
    """Returns the place of a value on a logarithmic axis. One beyond the axis is drawn at its end."""
    return min(1, max(0, log(value / ticks[0]) / log(ticks[-1] / ticks[0])))


def stroke(system):
    width = 3.5 if system == DCHAN else 2
    dashes = ' stroke-dasharray="6 4"' if system in NOT_SYNCING else ""
    return f'stroke="{COLOURS[system]}" stroke-width="{width}"{dashes}'


def line(points, attributes):
    corners = " ".join(f"{x},{y}" for x, y in points)
    return f'<polyline points="{corners}" fill="none" {attributes}/>'


def chart(title, panels, contenders, note):
    panel_height = (len(contenders) + 2) * LINE
    shapes = []
    for index, panel in enumerate(panels):
        row, column = divmod(index, COLUMNS)
        shapes += bars(panel, contenders, MARGIN + column * PANEL_WIDTH, TOP + row * panel_height)
    return picture(title, shapes, note, TOP + len(panels[::COLUMNS]) * panel_height - LINE // 2)


def picture(title, shapes, note, note_y):
    width = MARGIN + COLUMNS * PANEL_WIDTH
    height = note_y + MARGIN
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="Helvetica, Arial, sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        text(MARGIN, 30, title, ' font-size="16" font-weight="bold"'),
    ]
    return "\n".join([*head, *shapes, text(MARGIN, note_y, note, ' fill="#555"'), "</svg>\n"])


def bars(panel, contenders, x, y):
    scale = LONGEST_BAR / max(median(values) for values in panel.values.values())
    yield text(x, y, panel.title, ' font-weight="bold"')
    for contender in contenders:
        if contender not in panel.values:
            continue
        y += LINE
        values = panel.values[contender]
        length = max(1, round(median(values) * scale))
        colour = "#2b6cb0" if contender in OWN else "#a0aab5"
        yield text(x, y, label(contender))
        yield f'<rect x="{x + LABEL_WIDTH}" y="{y - 12}" width="{length}" height="15" fill="{colour}"/>'
        yield text(x + LABEL_WIDTH + length + 6, y, middle(values))


def label(contender):
    return NAMES[contender].replace("`", "")


def text(x, y, content, attributes=""):
    return f'<text x="{x}" y="{y}"{attributes}>{escape(content)}</text>'
