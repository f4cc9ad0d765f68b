"""Builds the benchmarks, measures the published figures, and writes the tables and charts."""

import argparse
import json
import sys
import time

import measure
import pages
import programs
import setup

RESULTS = programs.ROOT / "benches/results"


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python3 benches/publish", description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=measure.PARTS, default=list(measure.PARTS),
                        help="measure these, and keep the other results")
    step = parser.add_mutually_exclusive_group()
    step.add_argument("--quick", action="store_true", help="try each part once, briefly, and store nothing")
    step.add_argument("--build", action="store_true", help="only build")
    step.add_argument("--render", action="store_true", help="only write the pages, from the stored results")
    return parser.parse_args()


def measure_parts(names, is_quick):
    """Stores the results after each part, so that a failure does not lose the earlier ones."""
    for name in names:
        part = measure.PARTS[name]
        effort = measure.QUICK if is_quick else part.effort
        conditions = setup.describe(effort.reps, part.peers)

        print(f"measuring {name}", file=sys.stderr)
        began = time.monotonic()
        figures = part.measure(effort)
        print(f"{name} took {time.monotonic() - began:.0f} s", file=sys.stderr)

        if not is_quick:
            store(RESULTS / f"{name}.json", conditions, figures)


def store(file, conditions, figures):
    """Gives each figure a line, which keeps the differences between two runs readable."""
    lines = ",\n".join(f"  {json.dumps(name)}: {json.dumps(values)}" for name, values in figures.items())
    file.parent.mkdir(exist_ok=True)
    file.write_text(f'{{\n "setup": {json.dumps(conditions)},\n "figures": {{\n{lines}\n }}\n}}\n')


def main():
    args = parse_arguments()
    parts = [measure.PARTS[name] for name in args.parts]
    if not args.render and not args.build:
        setup.check_servers({peer for part in parts for peer in part.peers})
    if not args.render:
        programs.build({feature for part in parts for feature in part.features})
    if args.build:
        return

    if not args.render:
        measure_parts(args.parts, args.quick)
    if not args.quick:
        pages.write({file.stem: json.loads(file.read_text()) for file in RESULTS.glob("*.json")})


if __name__ == "__main__":
    main()
