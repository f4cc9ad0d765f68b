"""Builds the benchmarks, measures every published figure, and writes the tables and charts."""

import argparse
import json
import sys
import time

import measure
import pages
import programs
import setup


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python3 benches/publish", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="try everything once, briefly; the results are stored apart")
    step = parser.add_mutually_exclusive_group()
    step.add_argument("--build", action="store_true", help="only build")
    step.add_argument("--render", action="store_true", help="only write the pages, from the stored results")
    step.add_argument("--parts", nargs="+", choices=measure.PARTS, help="measure these, and keep the other stored results")
    return parser.parse_args()


def measure_into(file, effort, parts):
    """Stores the results after each part, so that a failure does not lose the earlier ones."""
    results = {"setup": setup.describe(effort)}
    if parts and file.exists():
        stored = json.loads(file.read_text())
        if stored["setup"] != results["setup"]:
            sys.exit(f"{file} is from another build or machine: delete it, or measure all parts")
        results = stored
    programs.build()
    for part in parts or measure.PARTS:
        print(f"measuring {part}", file=sys.stderr)
        began = time.monotonic()
        results[part] = measure.PARTS[part](effort)
        file.write_text(json.dumps(results, indent=1))
        print(f"{part} took {time.monotonic() - began:.0f} s", file=sys.stderr)


def main():
    args = parse_arguments()
    if args.build:
        programs.build()
        return
    file = programs.TARGET / ("results-quick.json" if args.quick else "results.json")
    if not args.render:
        measure_into(file, measure.QUICK if args.quick else measure.FULL, args.parts)
    results = json.loads(file.read_text()) if file.exists() else {}
    missing = [part for part in measure.PARTS if part not in results]
    if missing:
        sys.exit(f"no page was written, because {file} lacks these parts: {' '.join(missing)}")
    pages.write(results)


if __name__ == "__main__":
    main()
