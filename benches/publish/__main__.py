"""Builds the benchmarks, measures the published figures, and writes the tables and charts."""

import argparse
import json
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

import measure
import pages
import programs
import setup


class Suite(NamedTuple):
    """Parts that are measured at one commit on one machine, and are published together."""

    file_stem: str
    parts: dict
    effort: measure.Effort
    servers: list
    versions: Callable
    write: Callable


MAIN = Suite("results", measure.PARTS, measure.FULL, setup.SERVERS, setup.all_versions, pages.write)
TOPICS = Suite("topics", measure.TOPIC_PARTS, measure.TOPICS, setup.RABBITMQ, setup.topic_versions, pages.write_topics)


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python3 benches/publish", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="try everything once, briefly; the results are stored apart")
    parser.add_argument("--topics", dest="suite", action="store_const", const=TOPICS, default=MAIN,
                        help="measure topics and batches instead of the other figures")
    step = parser.add_mutually_exclusive_group()
    step.add_argument("--build", action="store_true", help="only build")
    step.add_argument("--render", action="store_true", help="only write the pages, from the stored results")
    step.add_argument("--parts", nargs="+", choices=MAIN.parts | TOPICS.parts,
                      help="measure these, and keep the other stored results")

    args = parser.parse_args()
    if any(part not in args.suite.parts for part in args.parts or []):
        parser.error(f"the parts {' and '.join(TOPICS.parts)} need --topics, and the others exclude it")
    return args


def measure_into(file, suite, effort, parts):
    """Stores the results after each part, so that a failure does not lose the earlier ones."""
    results = {"setup": setup.describe(effort, suite.servers, suite.versions)}
    if parts and file.exists():
        stored = json.loads(file.read_text())
        if stored["setup"] != results["setup"]:
            sys.exit(f"{file} is from another build or machine: delete it, or measure all parts")
        results = stored
    programs.build()
    for part in parts or suite.parts:
        print(f"measuring {part}", file=sys.stderr)
        began = time.monotonic()
        results[part] = suite.parts[part](effort)
        file.write_text(json.dumps(results, indent=1))
        print(f"{part} took {time.monotonic() - began:.0f} s", file=sys.stderr)


def main():
    args = parse_arguments()
    if args.build:
        programs.build()
        return
    suite = args.suite
    file = programs.TARGET / (f"{suite.file_stem}-quick.json" if args.quick else f"{suite.file_stem}.json")
    if not args.render:
        measure_into(file, suite, measure.QUICK if args.quick else suite.effort, args.parts)
    results = json.loads(file.read_text()) if file.exists() else {}
    missing = [part for part in suite.parts if part not in results]
    if missing:
        sys.exit(f"no page was written, because {file} lacks these parts: {' '.join(missing)}")
    suite.write(results)


if __name__ == "__main__":
    main()
