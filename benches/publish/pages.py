"""Puts the tables between their markers in the pages, and the charts into their files."""

import sys

import charts
import tables
from programs import ROOT

END = "<!-- end -->"

# The tables of each part, by the names of their markers.
TABLES = {
    "curve": {"curve": tables.curve},
    "failover": {"failover": tables.failover},
    "queues": {"queues": tables.queues},
    "backlog": {"backlog": tables.backlog},
    "topics": {"topics": tables.topics},
    "batches": {"batches": tables.batches},
    "outbox": {"outbox": tables.outbox},
    "throughput": {"throughput": tables.throughput},
    "round-trips": {"round-trips": tables.round_trips},
    "calls": {"calls": tables.calls},
    "streams": {"streams": tables.streams},
    "mounted": {"mounted": tables.mounted},
    "senders": {"senders": tables.senders},
    "subjects": {"subjects": tables.subjects},
    "nodes": {"membership": tables.membership, "idle": tables.idle_costs},
    "trees": {"trees": tables.trees},
    "survey": {"survey": tables.survey},
}


def write(results):
    """Leaves the tables and charts of a part as they are if it has no results."""
    figures = {part: result["figures"] for part, result in results.items()}
    blocks = {}
    for part, result in results.items():
        for name, render in TABLES[part].items():
            blocks[name] = f"{render(figures[part])}\n\n{tables.setup(result['setup'])}"
    fill(ROOT / "benches/README.md", blocks)

    if "curve" in figures:
        fill(ROOT / "README.md", {"headline": tables.headline(figures["curve"])})
        draw("curve.svg", charts.curve(figures["curve"]))
    if figures.keys() >= {"throughput", "calls", "streams"}:
        fill(ROOT / "README.md", {"messages": tables.messages(figures)})
    if "queues" in figures:
        draw("queues.svg", charts.queues(figures["queues"]))
    if "throughput" in figures and "round-trips" in figures:
        draw("channels.svg", charts.channels(figures["throughput"], figures["round-trips"]))


def draw(name, picture):
    (ROOT / "docs/pictures" / name).write_text(picture, encoding="utf-8")


def fill(page, blocks):
    text = page.read_text(encoding="utf-8")
    for name, block in blocks.items():
        begin = f"<!-- benches/publish: {name} -->"
        before, _, rest = text.partition(begin)
        _, end, after = rest.partition(END)
        if not end:
            sys.exit(f"{page} lacks {begin}, or the {END} after it")
        text = f"{before}{begin}\n\n{block}\n\n{END}{after}"
    page.write_text(text, encoding="utf-8")
