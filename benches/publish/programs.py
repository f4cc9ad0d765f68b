"""Builds and runs the programs that measure."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PEERS = ROOT / "benches/peers"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", PEERS / "target")).resolve()
DURABLE = TARGET / "release/durable"
CHANNELS = TARGET / "release/dchan-peers"
SUBJECTS = TARGET / "release/subjects"
SURVEY = TARGET / "release/survey"
COMMAND = TARGET / "release/dchan"
SLOW_FSYNC = TARGET / "slow_fsync"
SLOW_NETWORK = TARGET / "slow_network"
# Where the servers keep their data. /tmp is often in memory.
DATA = os.environ.get("TMPDIR", "/var/tmp")


def build(features):
    selection = ["--package", "dchan-peers", "--no-default-features", "--features", ",".join(sorted(features))]
    if "survey" in features:
        selection += ["--package", "dchan-cli"]
    run("cargo", "build", "--release", "--locked", "--target-dir", TARGET, *selection)
    for program in [SLOW_FSYNC, SLOW_NETWORK]:
        run("cc", "-O2", "-Wall", "-Wextra", "-o", program, Path(__file__).with_name(f"{program.name}.c"))


def run(*command, **variables):
    """Returns what the command prints with these environment variables."""
    words = [str(word) for word in command]
    env = os.environ | {"TMPDIR": DATA} | variables
    done = subprocess.run(words, cwd=PEERS, env=env, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{shlex.join(words)} has ended with status {done.returncode}")
    return done.stdout.strip()
