"""Describes what is measured, and on which machine."""

import os
import platform
import re
import shutil
import sys
import tomllib
from pathlib import Path

from programs import DATA, PEERS, run

SERVERS = {
    "RabbitMQ": ["rabbitmq-server", "epmd"],
    "NATS": ["nats-server"],
    "Redis": ["redis-server"],
    "PostgreSQL": ["postgres", "initdb"],
    "Node": ["node"],
}


def check_servers(peers):
    needed = [program for peer in sorted(peers) for program in SERVERS.get(peer, [])]
    missing = [program for program in needed if not shutil.which(program)]
    if missing:
        sys.exit(f"these programs are not on the PATH: {', '.join(missing)}")


def describe(reps, peers):
    versions = {name: version_of(name) for name in ["dchan", "Rust", *peers]}
    return {"reps": reps, "machine": machine(), "commit": commit(), "versions": versions}


def machine():
    file_system = run("df", "--output=fstype", DATA).split()[-1]
    if file_system in ("tmpfs", "ramfs"):
        sys.exit(f"{DATA} is in memory: set TMPDIR to a directory on a disk")
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores ({processor}), Linux {version_in(platform.release())}, {file_system}"


def commit():
    changes = run("git", "status", "--porcelain", "--", ":/*.rs", ":/*.toml", ":/*.lock")
    return run("git", "rev-parse", "--short=8", "HEAD") + ("-dirty" if changes else "")


def version_of(name):
    if name == "Rust":
        return version_in(run("rustc", "--version"))
    if name == "Python":
        return platform.python_version()
    if name == "RabbitMQ":
        return rabbitmq_version()
    if name in SERVERS:
        return version_in(run(SERVERS[name][0], "--version"))
    if name == "ZeroMQ":
        return crate_version("zeromq-src").split("+")[1]
    return crate_version(name)


def crate_version(name):
    lock = tomllib.loads((PEERS / "Cargo.lock").read_text())
    return next(package["version"] for package in lock["package"] if package["name"] == name)


def rabbitmq_version():
    """Reads it from the installation, because `rabbitmqctl version` leaves an epmd running."""
    prefix = Path(shutil.which("rabbitmq-server")).resolve().parents[1]
    for plugins in ["plugins", "lib/*/plugins", "lib/rabbitmq/lib/*/plugins"]:
        if application := next(prefix.glob(f"{plugins}/rabbit-[0-9]*"), None):
            return version_in(application.name)
    sys.exit(f"RabbitMQ's version is unknown, because its plugins are not below {prefix}")


def version_in(text):
    return re.search(r"\d+(\.\d+)+", text)[0]
