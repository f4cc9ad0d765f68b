"""Workers and producers for dchan. Copy this file next to your program. It needs Python 3.10, and no package.

    import dchan

    dchan.work(lambda job: print("hello", job.value["name"]))  # dchan work greetings --keep-running -- python3 worker.py
    dchan.push("greetings", {"name": "Ann"})                   # with DCHAN_URL and DCHAN_PUSH_TOKEN in the environment
"""

import asyncio
import http.client
import inspect
import json
import os
import queue
import signal
import ssl
import sys
import threading
import time
import traceback
import urllib.error
import urllib.parse
import urllib.request
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NoReturn

__all__ = ["Job", "PushError", "Refuse", "Snooze", "push", "work"]

# The timeout of one attempt to push, and the pauses between the attempts, in seconds. They take at most four minutes.
_TIMEOUT = 30
_PAUSES = (0.25, 1, 2, 4, 8, 15)
# The founders keep each key in memory for so long after its job is over. That need only outlast the attempts.
_REMEMBER = "5m"


@dataclass(frozen=True)
class Job:
    """A job or, under `dchan serve`, a call."""

    value: Any
    id: str
    # The first attempt is 1.
    attempt: int
    # The same in each attempt, and different for each subscriber of an event. A call has none.
    idempotency_key: str | None
    # Only an event has a topic.
    topic: str | None
    headers: dict[str, str]
    # Set if the job is cancelled, has gone to another worker, or has exceeded --time-limit. The handler then has 5 s to end.
    cancelled: threading.Event = field(default_factory=threading.Event)


class Refuse(Exception):
    """Raise this to fail a job for good, without further attempts."""


class Snooze(Exception):
    """Raise this to get the job again later. The attempt is not counted."""

    def __init__(self, seconds: float) -> None:
        super().__init__(seconds)
        self.seconds = float(seconds)


class PushError(Exception):
    """A push has failed. `status` is that of the last response, or None if there was none."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


def work(handler: Callable[[Job], object]) -> None:
    """Calls the handler for each job, until `dchan work` stops.

    A return completes the job, and an exception fails the attempt. Under `dchan serve`, the result is the reply. With
    `--at-once 1`, the handler runs on the calling thread. Otherwise it runs on up to that many threads at a time.
    """
    if "DCHAN_KEEP_RUNNING" not in os.environ:
        _refuse_to_run()

    _Worker(handler).run()


def push(queue_name: str, value: object, *, key: str | None = None, **options: object) -> str:
    """Adds a job to a queue, and returns its id once the job is fsynced.

    A fault of the network or the cluster is retried for half a minute or more, which adds at most one job. With a `key` of
    your own, a repeated call adds none either, until 5 minutes after the job is over, or as `remember` says. The options
    are the parameters of `POST /queues/NAME/jobs`, such as `after="5s"` or `expires_after="1h"`.
    """
    request = _push_request(queue_name, value, key, options)

    for pause in _PAUSES:
        try:
            return _send(request)
        except PushError as error:
            if not _may_pass(error):
                raise
            print(f"a push to {queue_name} is tried again in {pause} s: {error}", file=sys.stderr)
            time.sleep(pause)

    return _send(request)


def _refuse_to_run() -> NoReturn:
    print("this program needs the option --keep-running: dchan work QUEUE --keep-running -- COMMAND", file=sys.stderr)

    # A shell around this program may hide its exit status, and so complete the job. It leads the job's process group.
    if "DCHAN_ATTEMPT" in os.environ and os.getpgrp() != os.getpid():
        os.kill(os.getpgrp(), signal.SIGTERM)
    sys.exit(1)


class _Worker:
    """Reads tasks on one thread, so that a cancellation arrives while the handlers run on others."""

    def __init__(self, handler: Callable[[Job], object]) -> None:
        self._handler = handler
        self._tasks = os.fdopen(os.dup(0), "rb")
        self._answers = os.fdopen(os.dup(1), "w")
        self._writing = threading.Lock()
        self._running: dict[str, Job] = {}
        # None tells the threads to end.
        self._waiting: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        # Counts the threads without a job. The first one is the caller's.
        self._idle = threading.Semaphore(1)

    def run(self) -> None:
        # Keep both pipes from the handler and its child processes: ssh or ffmpeg would read the next jobs.
        sys.stdout.flush()
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        os.dup2(2, 1)
        # Unlike stdout, stderr shows each line at once.
        sys.stdout = sys.stderr

        threading.Thread(target=self._read_tasks, daemon=True).start()
        self._handle_jobs()

    def _read_tasks(self) -> None:
        try:
            for line in self._tasks:
                task = json.loads(line)
                if not task.get("cancel"):
                    self._begin(task)
                elif job := self._running.get(task["id"]):
                    job.cancelled.set()
        finally:
            self._waiting.put(None)

    def _begin(self, task: dict[str, Any]) -> None:
        job = Job(
            value=task["job"],
            id=task["id"],
            attempt=task["attempt"],
            idempotency_key=task.get("idempotency_key"),
            topic=task.get("topic"),
            headers=task["headers"],
        )
        self._running[job.id] = job
        self._waiting.put(job)

        # `--at-once` limits the jobs, and so the threads.
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._handle_jobs, daemon=False).start()

    def _handle_jobs(self) -> None:
        while job := self._waiting.get():
            answer = self._attempt(job)

            # The next job may arrive as soon as the answer is written.
            del self._running[job.id]
            self._idle.release()
            with self._writing:
                print(answer, file=self._answers, flush=True)

        self._waiting.put(None)

    def _attempt(self, job: Job) -> str:
        """Calls the handler, and returns the line for dchan."""
        try:
            result = self._handler(job)
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError("the handler must not be a generator, because nothing would run it")
            if asyncio.iscoroutine(result):
                result = asyncio.run(result)

            if job.cancelled.is_set():
                return _answer(job, "fail", reason="the handler may have left it unfinished")
            is_call = job.idempotency_key is None
            return _answer(job, "done", answer=result if is_call else None)
        except Refuse as refusal:
            return _answer(job, "refuse", reason=str(refusal))
        except Snooze as snooze:
            return _answer(job, "snooze", seconds=snooze.seconds)
        # Even sys.exit() must get an answer, or its job would run for ever.
        except BaseException as error:  # noqa: BLE001
            sys.stderr.write(f"attempt {job.attempt} of job {job.id}: {traceback.format_exc()}")
            return _answer(job, "fail", reason="".join(traceback.format_exception_only(error)).strip())


def _answer(job: Job, outcome: str, **details: object) -> str:
    return json.dumps({"id": job.id, "outcome": outcome, **details})


def _push_request(queue_name: str, value: object, key: str | None, options: dict[str, object]) -> urllib.request.Request:
    url = os.environ.get("DCHAN_URL")
    token = os.environ.get("DCHAN_PUSH_TOKEN")
    if not url or not token:
        raise PushError("a push needs DCHAN_URL and DCHAN_PUSH_TOKEN: the address and the token of a node with --http")

    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    parameters = {
        name.replace("_", "-"): json.dumps(option) if isinstance(option, bool) else option
        for name, option in options.items()
        if option is not None
    }
    # The follow-up of a batch is safe to repeat by itself. So is a job with an id, while that is remembered.
    if "after-batch" not in parameters:
        parameters.setdefault("remember", _REMEMBER)
    if key is not None or "id" not in parameters:
        headers["Idempotency-Key"] = str(uuid.uuid4()) if key is None else key

    path = f"/queues/{urllib.parse.quote(queue_name, safe='')}/jobs"
    query = urllib.parse.urlencode(parameters, doseq=True)
    body = json.dumps(value, allow_nan=False).encode()
    return urllib.request.Request(f"{url.rstrip('/')}{path}?{query}", body, headers)


def _send(request: urllib.request.Request) -> str:
    try:
        try:
            with urllib.request.urlopen(request, timeout=_TIMEOUT) as response:
                return str(json.load(response)["id"])
        except urllib.error.HTTPError as error:
            with error:
                problem = error.read().decode(errors="replace").strip()
            raise PushError(f"status {error.code}: {problem}", error.code) from None
    except (OSError, http.client.HTTPException) as error:
        raise PushError(f"no response from {request.host}: {error}") from error


def _may_pass(error: PushError) -> bool:
    """Returns whether another attempt may succeed."""
    if error.status is not None:
        return error.status >= 500 or error.status in (408, 429)

    return not isinstance(getattr(error.__cause__, "reason", None), ssl.SSLCertVerificationError)
