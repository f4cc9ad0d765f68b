#!/usr/bin/env python3
"""Measures the `dchan` command with queues, on loopback."""

import argparse
import contextlib
import json
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

TIMEOUT = 600

# Answers jobs without doing any work. Logs its rate once it has seen each of them.
WORKER = """
import json, sys, time
count, seen, began = int(sys.argv[1]), set(), None
for line in sys.stdin.buffer:
    began = began or time.monotonic()
    task = json.loads(line)
    seen.add(task["job"])
    print(json.dumps({"id": task["id"], "outcome": "done"}), flush=True)
    if len(seen) == count:
        print("rate", count / (time.monotonic() - began), file=sys.stderr, flush=True)
"""


class Cluster:
    """Founders in processes of their own. All processes are killed when `stack` is closed."""

    def __init__(self, stack, program, size):
        self.stack, self.program = stack, program
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with contextlib.ExitStack() as sockets:
            bound = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(size)]
            self.addrs = [f"127.0.0.1:{it.getsockname()[1]}" for it in bound]
        self.founders = {}
        for addr in self.addrs:
            self.start(addr)

    def command(self, name, *args):
        return [self.program, name, "--peers", ",".join(self.addrs), *map(str, args)]

    def spawn(self, *args, **options):
        process = self.stack.enter_context(subprocess.Popen(self.command(*args), **options))
        self.stack.callback(process.kill)
        return process

    def run(self, *args, **options):
        done = subprocess.run(self.command(*args), capture_output=True, text=True, timeout=TIMEOUT, **options)
        if done.returncode != 0:
            sys.exit(f"dchan {args[0]} has failed: {done.stderr}")
        return done.stdout

    def data(self, addr):
        return self.dir / addr.replace(":", "-")

    def start(self, addr):
        self.founders[addr] = self.spawn("node", "--listen", addr, "--data", self.data(addr), stderr=subprocess.DEVNULL)

    def kill(self, addr):
        self.founders[addr].kill()
        self.founders[addr].wait()

    def count(self, name):
        queues = json.loads(self.run("jobs", "--json"))
        return sum(it["waiting"] + it["running"] for it in queues if it["queue"] == name)

    def copies(self):
        """Returns the row of each copy in `dchan founders`, by address. That command fails during an election."""
        for _ in range(10):
            done = subprocess.run(self.command("founders"), capture_output=True, text=True, timeout=TIMEOUT)
            if done.returncode == 0:
                return {row.split()[0]: row for row in done.stdout.split("\n\n")[1].splitlines()[1:]}
        sys.exit(f"dchan founders has failed: {done.stderr}")

    def leader(self):
        return next(addr for addr, row in self.copies().items() if "leads them" in row)

    def megabytes(self):
        """Returns the resident memory of each founder."""
        pids = ",".join(str(founder.pid) for founder in self.founders.values())
        return [int(kib) * 1024 // 10**6 for kib in subprocess.check_output(["ps", "-o", "rss=", "-p", pids]).split()]


def seconds_until(what, condition):
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > TIMEOUT:
            sys.exit(f"timed out until {what}")
        time.sleep(0.05)
    return time.monotonic() - began


def rate_in(log):
    return next(float(line.split()[1]) for line in log if line.startswith("rate "))


def spread(values, digits):
    low, middle, high = statistics.quantiles(values, method="inclusive")
    return f"{middle:.{digits}f} [{low:.{digits}f}-{high:.{digits}f}]"


def worker(stack, args):
    cluster, script = Cluster(stack, args.dchan, 1), [sys.executable, "-c", WORKER, str(args.jobs)]
    tasks = ({"id": f"{job:032x}", "attempt": 1, "headers": {}, "job": job} for job in range(args.jobs))
    lines = "".join(json.dumps(task) + "\n" for task in tasks)
    pipe, rates = [], {at_once: [] for at_once in args.at_once}
    for rep in range(args.reps):
        done = subprocess.run(script, input=lines, capture_output=True, text=True, check=True)
        pipe.append(rate_in(done.stderr.splitlines()))
        for at_once, measured in rates.items():
            queue = f"jobs-{rep}-{at_once}"
            cluster.run("push", queue, "--json", input="".join(f"{job}\n" for job in range(args.jobs)))
            options = ["--keep-running", "--at-once", at_once, "--", *script]
            work = cluster.spawn("work", queue, *options, stderr=subprocess.PIPE, text=True)
            measured.append(rate_in(work.stderr))
            work.terminate()
            work.communicate()
    print("plain pipe:", spread(pipe, 0), "jobs/s")
    for at_once, measured in rates.items():
        ratios = [rate / plain for rate, plain in zip(measured, pipe)]
        print(f"--at-once {at_once}: {spread(measured, 0)} jobs/s, {spread(ratios, 2)} of the pipe")


def backlog(stack, args):
    cluster = Cluster(stack, args.dchan, 3)
    with tempfile.TemporaryFile("w+") as jobs:
        jobs.writelines(f"{job:0100}\n" for job in range(args.jobs))
        jobs.seek(0)
        began = time.monotonic()
        cluster.run("push", "jobs", stdin=jobs)
    print(f"pushed in {time.monotonic() - began:.1f} s: {cluster.megabytes()} MB")

    for _ in range(args.reps):
        for addr in cluster.addrs:
            cluster.kill(addr)
        for addr in cluster.addrs:
            cluster.start(addr)
        push = cluster.command("push", "probe")
        took = seconds_until("a push", lambda: subprocess.run(push, input=b"x", capture_output=True).returncode == 0)
        if cluster.count("jobs") != args.jobs:
            sys.exit("jobs are missing")
        print(f"all three restarted, and took a push after {took:.1f} s: {cluster.megabytes()} MB")

    leader = cluster.leader()
    emptied = next(addr for addr in cluster.addrs if addr != leader)
    cluster.kill(emptied)
    shutil.rmtree(cluster.data(emptied) / "replicated")
    seconds_until("its copy is missing", lambda: "in step" not in cluster.copies()[emptied])
    cluster.start(emptied)
    took = seconds_until("it has caught up", lambda: "in step" in cluster.copies()[emptied])
    led = "the same leader" if cluster.leader() == leader else "another leader"
    print(f"an emptied founder caught up in {took:.1f} s, under {led}: {cluster.megabytes()} MB")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", choices=["worker", "backlog"])
    parser.add_argument("--dchan", default="target/release/dchan", help="the program")
    parser.add_argument("--jobs", type=int, default=10_000)
    parser.add_argument("--reps", type=int, default=5)
    parser.add_argument("--at-once", type=int, nargs="+", default=[16, 256], help="the settings of the worker")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        {"worker": worker, "backlog": backlog}[args.workload](stack, args)


if __name__ == "__main__":
    main()
