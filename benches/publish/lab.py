"""A cluster of `dchan` commands with mutual TLS, and the CPU time and memory that they take."""

import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from programs import COMMAND, DATA, ROOT

TIMEOUT_SECS = 120


class Cost(NamedTuple):
    cpu_secs: float
    # The most that one process has had resident.
    peak_mib: float


class Process:
    """A program whose output and log are kept, and which is killed when `stack` is closed.

    Its peak of memory is at least that of this process at its start, so this process must not read large outputs whole.
    """

    def __init__(self, stack: ExitStack, command: Sequence[object], env: dict[str, str], stdin: Path | None = None) -> None:
        self.words = [str(word) for word in command]
        self._log = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 (the stack closes it)
        output = stack.enter_context(tempfile.NamedTemporaryFile(dir=DATA))  # noqa: SIM115
        self.output = Path(output.name)
        with open(stdin or os.devnull, "rb") as source:
            self._child = subprocess.Popen(self.words, env=env, stdin=source, stdout=output, stderr=self._log)
        self.pid = self._child.pid
        self._final_cost: Cost | None = None
        stack.callback(self._child.wait)
        stack.callback(self._child.kill)

    def wait_for_line(self, text: str) -> str:
        """Returns what follows the text in its line of the log."""
        self._wait_until(lambda: text in self._read_log() and self._read_log().endswith("\n"))
        return self._read_log().partition(text)[2].partition("\n")[0]

    def wait(self) -> "Process":
        """Waits until the program has ended, which must be a success."""
        self._wait_until(self._has_ended)
        if self._child.returncode != 0:
            sys.exit(f"{self.words} has ended with status {self._child.returncode}: {self._read_log()}")
        return self

    def cost(self) -> Cost:
        """Returns the cost so far. That of a program which has ended includes its children."""
        if self._final_cost:
            return self._final_cost

        # This is the id that `clock_getcpuclockid` would give.
        cpu_secs = time.clock_gettime(~self.pid << 3 | 2)
        status = Path(f"/proc/{self.pid}/status").read_text()
        return Cost(cpu_secs, int(status.partition("VmHWM:")[2].split()[0]) / 1024)

    def _has_ended(self) -> bool:
        if not self._final_cost:
            pid, status, usage = os.wait4(self.pid, os.WNOHANG)
            if pid:
                self._child.returncode = os.waitstatus_to_exitcode(status)
                self._final_cost = Cost(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)
        return self._final_cost is not None

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECS
        while True:
            is_too_late = self._has_ended() or time.monotonic() > deadline
            if condition():
                return
            if is_too_late:
                sys.exit(f"{self.words} has not done what was expected: {self._read_log()}")
            time.sleep(0.01)

    def _read_log(self) -> str:
        # The program shares the file's position, so this must not seek.
        return os.pread(self._log.fileno(), 1 << 20, 0).decode(errors="replace")


class Lab:
    """A directory, certificates, and the variables by which commands and clients find the founder."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=DATA)))
        self.env = {"PATH": os.environ["PATH"], "TMPDIR": DATA}

    def start_founder(self) -> Process:
        """Starts a sole founder, which also serves the API over HTTPS."""
        certs = self.dir / "certs"
        self.dchan("certs", "init", "--dir", certs).wait()
        self.dchan("certs", "issue", "127.0.0.1", "--dir", certs).wait()

        with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
            addr = f"127.0.0.1:{first.getsockname()[1]}"
            http_addr = f"127.0.0.1:{second.getsockname()[1]}"
        token = secrets.token_hex(16)
        self.env |= {
            "DCHAN_PEERS": addr,
            "DCHAN_CA": str(certs / "ca.pem"),
            "DCHAN_CERT": str(certs / "127.0.0.1.pem"),
            "DCHAN_KEY": str(certs / "127.0.0.1.key"),
            "DCHAN_HTTP_TOKEN": token,
            "DCHAN_URL": f"https://{http_addr}",
            "DCHAN_PUSH_TOKEN": token,
            "SSL_CERT_FILE": str(certs / "ca.pem"),
            "NODE_EXTRA_CA_CERTS": str(certs / "ca.pem"),
            "PYTHONPATH": str(ROOT / "dchan/examples/languages"),
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        return self.service("node", "--listen", addr, "--data", self.dir / "data", "--http", http_addr)

    def service(self, *arguments: object) -> Process:
        """Starts a command, and waits until it is ready."""
        process = self.dchan(*arguments)
        process.wait_for_line(" ready ")
        return process

    def dchan(self, *arguments: object, stdin: Path | None = None) -> Process:
        return self.start(COMMAND, *arguments, stdin=stdin)

    def start(self, *command: object, stdin: Path | None = None) -> Process:
        return Process(self._stack, command, self.env, stdin)


@contextmanager
def new_lab() -> Iterator[Lab]:
    with ExitStack() as stack:
        yield Lab(stack)


def cost_of(action: Callable[[], Sequence[Process]], *running: Process) -> Cost:
    """Adds up what the running processes take during the action, and all that those take which it returns."""
    before = sum(process.cost().cpu_secs for process in running)
    costs = [process.cost() for process in [*action(), *running]]
    return Cost(sum(cost.cpu_secs for cost in costs) - before, max(cost.peak_mib for cost in costs))
