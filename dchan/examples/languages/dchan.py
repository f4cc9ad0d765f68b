"""Workers, servers and clients for dchan. Copy this file next to your program. It needs Python 3.10, and no package.

    import dchan

    dchan.work(lambda job: print("hello", job.value["name"]))  # dchan work greetings --keep-running -- python3 worker.py
    dchan.push("greetings", {"name": "Ann"})                   # with DCHAN_URL and DCHAN_PUSH_TOKEN in the environment

`work` exchanges lines of JSON with the command that has started this program. `push`, `publish`, `call` and `stream` use
the HTTP API of a node. They block, so an async handler runs them with `asyncio.to_thread`.
"""

import asyncio
import atexit
import base64
import collections
import concurrent.futures
import contextlib
import functools
import http.client
import inspect
import json
import os
import queue
import re
import select
import signal
import socket
import ssl
import sys
import threading
import time
import traceback
import urllib.parse
import urllib.request
import uuid
import warnings
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Mapping,
)
from dataclasses import dataclass, field
from typing import Any, ClassVar, Literal, NoReturn, overload

__all__ = [
    "CallError",
    "Job",
    "Published",
    "PushError",
    "Pushed",
    "Refuse",
    "RequestError",
    "Snooze",
    "call",
    "publish",
    "push",
    "stream",
    "work",
]

# The timeout of one attempt to push, and the pauses between the attempts, in seconds. They take at most four minutes.
_TIMEOUT = 30
_PAUSES = (0.25, 1, 2, 4, 8, 15)
# The founders keep each key in memory for so long after its job is over. That need only outlast the attempts.
_REMEMBER = "5m"
# How long a coroutine has to notice `job.cancelled` before it is interrupted, in seconds. dchan waits for 5 s.
_GRACE = 3
# After so many seconds of silence within a response, its node is lost. A stream without items has a comment every 15 s.
_SILENCE = 45
# A connection is used again for so many seconds. Many proxies close it after 5 s, and a request that crosses that is lost.
_KEEP_ALIVE = 4
# So many connections are kept for later requests.
_MAX_IDLE = 64
# dchan restarts a program that writes a line of more bytes, which would end its other jobs too.
_MAX_LINE = (64 << 20) - 4
# A longer reason for a failure is cut, in characters.
_MAX_REASON = 1 << 16
# Escapes and spaces would count against the limits of size.
_JSON = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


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
    # Set if the job is cancelled, has gone to another worker or has exceeded --time-limit, or if the caller has left. The
    # handler then has 5 s to end.
    cancelled: threading.Event = field(default_factory=threading.Event)


class Refuse(Exception):
    """Raise this to fail a job for good, without further attempts."""


class Snooze(Exception):
    """Raise this to get the job again later. The attempt is not counted."""

    def __init__(self, seconds: float) -> None:
        super().__init__(seconds)
        self.seconds = float(seconds)


@dataclass(frozen=True)
class Pushed:
    """The result of `push` with `details=True`."""

    id: str
    # False if another job has the key or the id. None if that may be the job of an earlier attempt of this push.
    added: bool | None
    # Says that this other job has failed, so that nothing runs.
    warning: str | None


@dataclass(frozen=True)
class Published:
    """The result of `publish`, with the fields of the response to `POST /topics/NAME`."""

    id: str
    # The queues that have the event, and how many of them had it before.
    queues: int
    known: int
    # The full queues that were skipped, because they may miss events.
    missed: int


class RequestError(Exception):
    """A request to the HTTP API has failed. `status` is that of the last response, or None if there was none."""

    def __init__(self, message: str, status: int | None = None) -> None:
        super().__init__(message)
        self.status = status


class PushError(RequestError):
    """A push or a publish has failed."""


class CallError(RequestError):
    """A call has failed, or a stream is not whole."""


def work(handler: Callable[[Job], object]) -> None:
    """Calls the handler for each job, until `dchan work` stops.

    A return completes the job, and an exception fails the attempt. Under `dchan serve`, the result is the reply. Under
    `dchan serve --stream`, the handler yields the items, and is closed if the caller leaves.

    With `--at-once 1`, the handler runs on the calling thread. Otherwise it runs on up to that many threads at a time. An
    async handler runs on the calling thread in either case, with one event loop for all jobs.
    """
    if "DCHAN_KEEP_RUNNING" not in os.environ:
        _refuse_to_run()

    _Worker(handler).run()


@overload
def push(
    queue_name: str, value: object, *, key: str | None = None, details: Literal[False] = False, **options: object
) -> str: ...


@overload
def push(queue_name: str, value: object, *, key: str | None = None, details: Literal[True], **options: object) -> Pushed: ...


def push(queue_name: str, value: object, *, key: str | None = None, details: bool = False, **options: object) -> str | Pushed:
    """Adds a job to a queue, and returns its id once the job is fsynced.

    A fault of the network or the cluster is retried for half a minute or more, which adds at most one job. With a `key` of
    your own, a repeated call adds none either, until 5 minutes after the job is over, or as `remember` says. The options
    are the parameters of `POST /queues/NAME/jobs`, such as `after="5s"` or `expires_after="1h"`.

    A push that adds no job says so on stderr. With `details=True`, it returns that in a `Pushed` instead.
    """
    request = _repeatable_request(f"/queues/{_quote(queue_name)}/jobs", value, key, options)
    reply, was_repeated = _send_with_retries(request, f"a push to {queue_name}")

    added = reply["added"]
    if was_repeated and not added:
        may_be_taken = key is not None or any(options.get(name) is not None for name in ("id", "unique", "after_batch"))
        added = None if may_be_taken else True

    pushed = Pushed(reply["id"], added, reply.get("warning"))
    if details:
        return pushed

    if pushed.warning or pushed.added is False:
        reason = pushed.warning or "its key or id is taken"
        print(f"a push to {queue_name} has added no job beside {pushed.id}: {reason}", file=sys.stderr)
    return pushed.id


def publish(topic: str, value: object, *, key: str | None = None, **options: object) -> Published:
    """Adds an event to each queue that subscribes to the topic, and returns once it is fsynced.

    Retries and `key` work as for `push`. The options are the parameters of `POST /topics/NAME`. An event without any
    subscriber is dropped, with a warning on stderr.
    """
    request = _repeatable_request(f"/topics/{_quote(topic)}", value, key, options)
    reply, _ = _send_with_retries(request, f"a publish to {topic}")

    if "warning" in reply:
        print(f"a publish to {topic}: {reply['warning']}", file=sys.stderr)
    return Published(reply["id"], reply["queues"], reply["known"], reply["missed"])


def call(service: str, value: object, *, within: str | float = "10s", idempotent: bool = False) -> Any:
    """Calls a service, and returns its reply. `within` is the timeout, such as "500ms" or a number of seconds.

    The node sends an `idempotent` call to another server if the first one is lost. No other call runs twice.
    """
    request = _Request(CallError, f"/calls/{_quote(service)}", value, {"within": within, "idempotent": idempotent})
    return request.reply(_seconds(within) + _TIMEOUT)


def stream(
    service: str, value: object, *, within: str | float = "10s", item_within: str | float | None = None, idempotent: bool = False
) -> Generator[Any, None, None]:
    """Calls a service that streams, and yields its items. The call is made when the first item is asked for.

    The iterator ends normally only if the stream is whole, and otherwise raises `CallError`. Closing or dropping it cancels
    the handler. `within` limits the wait until a handler has begun, and `item_within` the wait for each item.
    """
    options = {"within": within, "item_within": item_within, "idempotent": idempotent}
    request = _Request(CallError, f"/calls/{_quote(service)}", value, options)
    request.headers["Accept"] = "text/event-stream"

    count = 0
    with request.send(_seconds(within) + _seconds(item_within or "1h") + _TIMEOUT) as response:
        for name, data in _events(response):
            if name == "message":
                count += 1
                yield request.parse(data)
            elif name == "error":
                problem = request.parse(data)
                raise request.error(f"the stream has failed after {count} items: {problem['detail']}", problem["status"])
            elif name == "end" and request.parse(data)["items"] == count:
                # The stream is whole in any case. Reading the end of its response only frees the connection for other requests.
                with contextlib.suppress(OSError, http.client.HTTPException):
                    response.read()
                return

    raise request.error(f"the stream was cut after {count} items")


# Running handlers


def _refuse_to_run() -> NoReturn:
    command = "serve NAME" if "DCHAN_SERVICE" in os.environ else "work QUEUE"
    if "DCHAN_STREAM" in os.environ:
        command += " --stream"
    print(f"this program needs the option --keep-running: dchan {command} --keep-running -- COMMAND", file=sys.stderr)

    # A shell around this program may hide its exit status, and so complete the job. It leads the job's process group.
    if "DCHAN_ATTEMPT" in os.environ and os.getpgrp() != os.getpid():
        os.kill(os.getpgrp(), signal.SIGTERM)
    sys.exit(1)


class _Worker:
    """Reads tasks on one thread, so that cancellations and credit arrive while the handlers run on others.

    The *main* thread is the one that has called `work`. It calls a plain handler as long as the jobs come one at a time,
    and otherwise runs the event loop.
    """

    def __init__(self, handler: Callable[[Job], object]) -> None:
        self._handler = handler
        self._is_async = _is_async(handler)
        self._loop = _EventLoop()
        if self._is_async:
            self._loop.activate()

        self._pipes = _Pipes()
        self._running: dict[str, _Attempt] = {}
        self._running_changes = threading.Condition()
        self._jobs_overlap = False
        # In both queues, None tells the threads to end.
        self._for_main: queue.SimpleQueue[_Attempt | None] = queue.SimpleQueue()
        self._for_threads: queue.SimpleQueue[_Attempt | None] = queue.SimpleQueue()
        self._idle_threads = threading.Semaphore(0)

    def run(self) -> None:
        threading.Thread(target=self._read_tasks, daemon=True).start()
        try:
            while attempt := self._next_for_main():
                self._handle(attempt)
        finally:
            self._for_threads.put(None)
            self._loop.stop()

    def _read_tasks(self) -> None:
        try:
            for line in self._pipes.lines():
                task = json.loads(line)
                if "job" in task:
                    self._begin(_Attempt(task, self._pipes))
                elif attempt := self._running.get(task["id"]):
                    attempt.notify(task)
        finally:
            with self._running_changes:
                # No more credit can come, so a stream would wait for ever.
                for attempt in self._running.values():
                    if attempt.is_stream:
                        attempt.cancel()
                self._running_changes.wait_for(lambda: not self._running)
            self._give_to_main(None)

    def _begin(self, attempt: "_Attempt") -> None:
        with self._running_changes:
            self._jobs_overlap |= bool(self._running)
            self._running[attempt.job.id] = attempt

        if self._is_async:
            # Such a call runs none of the handler's code yet, so it needs no thread.
            self._handle(attempt)
        elif not self._jobs_overlap:
            self._give_to_main(attempt)
        else:
            self._for_threads.put(attempt)
            # `--at-once` limits the jobs, and so the threads.
            if not self._idle_threads.acquire(blocking=False):
                threading.Thread(target=self._handle_jobs, daemon=False).start()

    def _give_to_main(self, attempt: "_Attempt | None") -> None:
        self._for_main.put(attempt)
        self._loop.interrupt()

    def _next_for_main(self) -> "_Attempt | None":
        self._loop.run_while(self._for_main.empty)
        return self._for_main.get()

    def _handle_jobs(self) -> None:
        while attempt := self._for_threads.get():
            answer = self._call_handler(attempt)

            # The next job may arrive as soon as the answer is written.
            self._idle_threads.release()
            if answer:
                self._answer(attempt, answer)

        self._for_threads.put(None)

    def _handle(self, attempt: "_Attempt") -> None:
        if answer := self._call_handler(attempt):
            self._answer(attempt, answer)

    def _call_handler(self, attempt: "_Attempt") -> bytes | None:
        """Returns the answer, or None if the attempt goes on in the event loop."""
        try:
            result = self._handler(attempt.job)
            if self._pipes.is_forked:
                sys.exit()

            needs_loop = inspect.isawaitable(result) or (attempt.is_stream and isinstance(result, AsyncIterable))
            if not needs_loop:
                return attempt.complete(result)

            self._loop.activate()
            self._loop.start(self._complete_on_loop(attempt, result))
            # The main thread may be busy with a plain job.
            if self._jobs_overlap and not self._is_async:
                self._loop.add_thread()
            return None
        # Even sys.exit() must get an answer, or its job would run for ever.
        except BaseException as error:  # noqa: BLE001
            return attempt.fail(error)

    async def _complete_on_loop(self, attempt: "_Attempt", result: object) -> None:
        try:
            answer = await attempt.complete_async(result)
        except BaseException as error:  # noqa: BLE001
            answer = attempt.fail(error)
        self._answer(attempt, answer)

    def _answer(self, attempt: "_Attempt", answer: bytes) -> None:
        with self._running_changes:
            del self._running[attempt.job.id]
            self._pipes.write(answer)
            self._running_changes.notify()


def _is_async(handler: Callable[[Job], object]) -> bool:
    functions = (handler, type(handler).__call__)
    return any(inspect.iscoroutinefunction(it) or inspect.isasyncgenfunction(it) for it in functions)


class _Attempt:
    """Turns what the handler has returned or raised for one task into lines for dchan."""

    def __init__(self, task: dict[str, Any], pipes: "_Pipes") -> None:
        self.job = Job(
            value=task["job"],
            id=task["id"],
            attempt=task["attempt"],
            idempotency_key=task.get("idempotency_key"),
            topic=task.get("topic"),
            headers=task["headers"],
        )
        self.is_stream = task.get("stream", False)
        self._pipes = pipes
        # The items that the stream may still send.
        self._credit = threading.Semaphore(0)
        self._credit_grew = asyncio.Event()
        # The task of the event loop that runs the handler, as long as a cancellation may interrupt it.
        self._coroutine: asyncio.Task[Any] | None = None
        self._was_interrupted = False

    def notify(self, line: dict[str, Any]) -> None:
        if line.get("cancel"):
            self.cancel()
        elif "more" in line:
            self._credit.release(line["more"])
            if coroutine := self._coroutine:
                coroutine.get_loop().call_soon_threadsafe(self._credit_grew.set)

    def cancel(self) -> None:
        self.job.cancelled.set()
        # This wakes a thread that waits for credit.
        self._credit.release()

        if coroutine := self._coroutine:
            loop = coroutine.get_loop()
            loop.call_soon_threadsafe(loop.call_later, 0 if self.is_stream else _GRACE, self._interrupt)

    def complete(self, result: object) -> bytes:
        """Returns the answer for a result that needs no event loop. The items of a stream are sent first."""
        if isinstance(result, concurrent.futures.Future):
            return self.complete(result.result())
        if not self.is_stream:
            return self._done(result)

        with _items_of(result) as items:
            self._credit.acquire()
            while not self.job.cancelled.is_set():
                try:
                    item = next(items)
                except StopIteration:
                    break
                self._pipes.write(self._line(item=item))
                self._credit.acquire()
        return self._done(None)

    async def complete_async(self, result: object) -> bytes:
        """Like `complete`, for an awaitable or an async generator."""
        self._coroutine = asyncio.current_task()
        # The cancellation may have come before there was anything to interrupt.
        if self.job.cancelled.is_set():
            self.cancel()

        try:
            result = await _resolve(result)
            if self.is_stream:
                await self._send_async(result if isinstance(result, AsyncIterable) else _as_async(result))
                result = None
        finally:
            self._coroutine = None
        return self._done(result)

    def fail(self, error: BaseException) -> bytes:
        """Returns the answer for an exception."""
        if self._pipes.is_forked:
            _exit_child(error)

        if isinstance(error, Refuse):
            return self._failure("refuse", str(error))
        if isinstance(error, Snooze):
            # The command reports a time that is no number.
            return json.dumps({"id": self.job.id, "outcome": "snooze", "seconds": error.seconds}).encode()
        if isinstance(error, asyncio.CancelledError) and self._was_interrupted:
            return self._done(None)

        sys.stderr.write(f"attempt {self.job.attempt} of job {self.job.id}: {''.join(traceback.format_exception(error))}")
        return self._failure("fail", "".join(traceback.format_exception_only(error)).strip())

    async def _send_async(self, source: AsyncIterable[object]) -> None:
        items = aiter(source)
        try:
            await self._take_credit()
            while not self.job.cancelled.is_set():
                try:
                    item = await anext(items)
                except StopAsyncIteration:
                    break
                self._pipes.write(self._line(item=item))
                await self._take_credit()
        finally:
            # The generator's `finally` may await, and must not be interrupted in turn.
            self._coroutine = None
            if close := getattr(items, "aclose", None):
                await close()

    async def _take_credit(self) -> None:
        # A generator that never awaits must not keep the others from running.
        await asyncio.sleep(0)

        while not self._credit.acquire(blocking=False):
            await self._credit_grew.wait()
            self._credit_grew.clear()

    def _interrupt(self) -> None:
        if self._coroutine and not self._was_interrupted:
            self._was_interrupted = True
            self._coroutine.cancel()

    def _done(self, result: object) -> bytes:
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError("the handler is a generator, which nothing runs except `dchan serve --stream --keep-running`")
        if self.job.cancelled.is_set():
            return self._failure("fail", "the handler may have left it unfinished")

        is_call = self.job.idempotency_key is None
        return self._line(outcome="done", answer=result if is_call else None)

    def _failure(self, outcome: str, reason: str) -> bytes:
        # A reason may quote a file name that is not UTF-8.
        return self._line(outcome=outcome, reason=reason[:_MAX_REASON].encode(errors="backslashreplace").decode())

    def _line(self, **fields: object) -> bytes:
        # Only the process that has got the task speaks for it.
        if self._pipes.is_forked:
            sys.exit()

        line = _JSON.encode({"id": self.job.id, **fields}).encode()
        if len(line) > _MAX_LINE:
            raise ValueError(f"the item or reply is too large: its line has {len(line)} bytes, and may have {_MAX_LINE}")
        return line


async def _resolve(result: object) -> object:
    """Awaits the result, and what that returns, such as a query that a coroutine has only built."""
    while inspect.isawaitable(result):
        awaitable = result
        result = await awaitable
        # Some connections and records return themselves.
        if result is awaitable:
            break
    return result


@contextlib.contextmanager
def _items_of(result: object) -> Iterator[Iterator[object]]:
    """Gives the items of a stream, and closes their generator afterwards."""
    if not isinstance(result, Iterable) or isinstance(result, (str, bytes, Mapping)):
        raise TypeError(f"with --stream, the handler must yield its items, but it has returned {type(result).__name__}")

    items = iter(result)
    try:
        yield items
    finally:
        if close := getattr(items, "close", None):
            close()


async def _as_async(result: object) -> AsyncIterator[object]:
    with _items_of(result) as items:
        for item in items:
            yield item


def _exit_child(error: BaseException) -> NoReturn:
    """Ends a forked child that has come back from the handler, as Python ends a program."""
    status = 1
    if not isinstance(error, SystemExit):
        traceback.print_exception(error)
    elif error.code is None or isinstance(error.code, int):
        status = error.code or 0
    else:
        print(error.code, file=sys.stderr)

    sys.stderr.flush()
    os._exit(status)


class _EventLoop:
    """The one event loop of all jobs, so that they can share clients and locks. It runs only if a handler needs it."""

    def __init__(self) -> None:
        self._loop = _current_loop()
        self._is_callers = self._loop.is_running()
        self._is_active = False
        self._is_stopped = False
        # Held by the thread that runs the loop.
        self._running = threading.Lock()
        # Held once the loop has a thread of its own.
        self._has_thread = threading.Lock()

    def activate(self) -> None:
        if self._is_callers:
            raise RuntimeError("dchan.work() runs the event loop of an async handler itself, so call it outside of any")
        self._is_active = True

    def start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._loop.call_soon_threadsafe(self._loop.create_task, coroutine)

    def add_thread(self) -> None:
        """Has another thread take the loop over for good, as soon as the main one does not run it."""
        if self._has_thread.acquire(blocking=False):
            threading.Thread(target=self._take_over, daemon=True).start()

    def run_while(self, condition: Callable[[], bool]) -> None:
        """Runs the loop, unless another thread does. `interrupt` has the condition checked."""
        if not self._is_active or not self._running.acquire(blocking=False):
            return
        try:
            while condition():
                self._loop.run_forever()
        finally:
            self._running.release()

    def interrupt(self) -> None:
        if self._is_active:
            self._loop.call_soon_threadsafe(self._loop.stop)

    def stop(self) -> None:
        """Returns once no thread runs the loop. It stays open, so that the program can close its clients."""
        self._is_stopped = True
        if not self._is_active:
            return

        self.interrupt()
        with self._running:
            # An interruption that is still queued would stop the program's own use of the loop.
            self._loop.stop()
            self._loop.run_forever()

    def _take_over(self) -> None:
        with self._running:
            while not self._is_stopped:
                # A task that calls sys.exit() stops the loop. The job that awaits it still gets the exception.
                with contextlib.suppress(SystemExit):
                    self._loop.run_forever()


def _current_loop() -> asyncio.AbstractEventLoop:
    """Returns the loop of this thread, with which the program may have opened its clients, or else a new one."""
    with warnings.catch_warnings(), contextlib.suppress(RuntimeError):
        warnings.simplefilter("ignore", DeprecationWarning)
        loop = asyncio.get_event_loop()
        if not loop.is_closed():
            return loop

    return asyncio.new_event_loop()


class _Pipes:
    """Takes stdin and stdout away from the handler and its children: ssh or ffmpeg would read the next jobs."""

    def __init__(self) -> None:
        self._tasks = os.dup(0)
        self._answers = os.dup(1)
        self._writing = threading.Lock()
        self.is_forked = False

        sys.stdout.flush()
        _disconnect(0, inheritable=True)
        os.dup2(2, 1)
        # Unlike stdout, stderr shows each line at once.
        sys.stdout = sys.stderr
        os.register_at_fork(after_in_child=self._leave_to_parent)

    def lines(self) -> Iterator[bytearray]:
        unfinished = bytearray()
        while chunk := self._read():
            *line_ends, rest = chunk.split(b"\n")
            for end in line_ends:
                yield unfinished + end
                unfinished.clear()
            unfinished += rest

    def write(self, line: bytes) -> None:
        with self._writing:
            unwritten = memoryview(line + b"\n")
            while unwritten:
                written = os.write(self._answers, unwritten)
                unwritten = unwritten[written:]

    def _read(self) -> bytes:
        # A blocking read would stop all greenlets. The `select` of their library lets the others run.
        if _has_greenlets():
            select.select([self._tasks], [], [])
        return os.read(self._tasks, 1 << 16)

    def _leave_to_parent(self) -> None:
        # In a grandchild, these numbers may belong to other files.
        if not self.is_forked:
            self.is_forked = True
            _disconnect(self._tasks, inheritable=False)
            _disconnect(self._answers, inheritable=False)


def _disconnect(descriptor: int, inheritable: bool) -> None:
    with open(os.devnull, "r+b") as nothing:
        os.dup2(nothing.fileno(), descriptor, inheritable)


# Using the HTTP API


class _Request:
    """A POST to the HTTP API. It raises errors of the class `failure`, and none of them has the token."""

    def __init__(self, failure: type[RequestError], path: str, value: object, options: Mapping[str, object]) -> None:
        self._failure = failure
        # The file of a secret often ends with a newline.
        base = os.environ.get("DCHAN_URL", "").strip().rstrip("/")
        self._token = os.environ.get("DCHAN_PUSH_TOKEN", "").strip()

        # These errors do not quote the variables, which may have been swapped.
        if not base or not self._token:
            action = "a push" if failure is PushError else "a call"
            raise failure(f"{action} needs DCHAN_URL and DCHAN_PUSH_TOKEN: the address and the token of a node with --http")
        if not re.fullmatch(r"[!-~]+", self._token):
            raise failure("DCHAN_PUSH_TOKEN has a space or another character that no token has")
        address = re.fullmatch(r"(https?://[^\s/?#@]+)(/[^\s?#]*)?", base, re.IGNORECASE)
        if not address:
            raise failure("DCHAN_URL must have the form http://HOST:PORT or https://HOST:PORT, without a user or a query")

        self._origin = address[1]
        self._path = f"{_quote(address[2] or '', safe='/%')}{path}?{_query(options)}"
        # A lone surrogate becomes an escape of JSON, for which the node has an error.
        self._body = _JSON.encode(value).encode(errors="backslashreplace")
        self.headers = {"Content-Type": "application/json"}

    def reply(self, timeout: float) -> Any:
        with self.send(timeout) as response:
            return self.parse(response.read())

    @contextlib.contextmanager
    def send(self, timeout: float) -> Iterator[http.client.HTTPResponse]:
        """Gives a response with a status of success. The timeout is for its headers."""
        headers = {"Authorization": f"Bearer {self._token}", "User-Agent": "dchan.py", **self.headers}
        try:
            with _Connection.to(self._origin).post(self._path, self._body, headers, timeout) as response:
                if response.status >= 300:
                    problem = self._explain(response.status, response.read().decode(errors="replace").strip())
                    raise self.error(f"status {response.status}: {problem}", response.status)
                yield response
        except (OSError, http.client.HTTPException) as cause:
            error = self.error(f"no whole response from {self._origin}: {cause}")
            # Only this cause decides anything. Others may quote a response, and so the token.
            raise error from (cause if isinstance(cause, ssl.SSLCertVerificationError) else None)

    def parse(self, text: bytes) -> Any:
        try:
            return json.loads(text)
        except ValueError:
            raise self.error(f"the response from {self._origin} is not JSON: is that a node of dchan?", 200) from None

    def error(self, message: str, status: int | None = None) -> RequestError:
        # The error page of a proxy may repeat the request.
        return self._failure(message.replace(self._token, "[token]"), status)

    def _explain(self, status: int, body: str) -> str:
        """Returns the `detail` of a node's problem, or else the body, which may be from a proxy."""
        try:
            detail = str(json.loads(body)["detail"])
        except (ValueError, TypeError, KeyError):
            return body

        # The node's advice is about a header, which the program does not see.
        if status != 406:
            return detail
        return "the service does not stream: use call()" if "Accept" in self.headers else "the service streams: use stream()"


class _Connection:
    """A connection to a node, which serves one request at a time and is kept for the next. urllib would close it."""

    # A deque needs no lock, which a fork could leave held.
    _idle: ClassVar[collections.deque["_Connection"]] = collections.deque()

    def __init__(self, origin: str) -> None:
        self._origin = origin
        self._process = os.getpid()
        self._thread = _thread_of_greenlets()
        self._idle_since = 0.0
        self._socket: socket.socket | None = None
        # What a proxy needs with each request that it forwards.
        self._prefix = ""
        self._proxy_headers: dict[str, str] = {}

        scheme, _, host = origin.partition("://")
        scheme = scheme.lower()
        proxy = urllib.request.getproxies().get(scheme)
        if not proxy or urllib.request.proxy_bypass(host):
            self._http = _http_client(scheme, host)
            return

        proxy_scheme, proxy_host, credentials = _parse_proxy(proxy)
        if scheme == "https":
            self._http = _http_client(scheme, proxy_host)
            self._http.set_tunnel(host, headers=credentials)
        else:
            self._http = _http_client(proxy_scheme, proxy_host)
            self._prefix = f"http://{host}"
            self._proxy_headers = credentials

    @classmethod
    def to(cls, origin: str) -> "_Connection":
        """Returns a kept connection that no other request has, or else a new one."""
        while connection := cls._take_idle():
            if connection._origin == origin and connection._is_usable():
                return connection
            connection._close()
        return cls(origin)

    @classmethod
    def close_idle(cls) -> None:
        while connection := cls._take_idle():
            connection._close()

    @contextlib.contextmanager
    def post(self, path: str, body: bytes, headers: dict[str, str], timeout: float) -> Iterator[http.client.HTTPResponse]:
        """Sends a request once, and gives its response. The connection is kept if that is read to its end without an error."""
        is_reusable = False
        try:
            if self._socket is None:
                self._http.timeout = timeout
                self._http.connect()
                # http.client forgets its socket if a response is the last one.
                self._socket = self._http.sock
            self._socket.settimeout(timeout)
            self._http.request("POST", self._prefix + path, body, headers | self._proxy_headers)

            with self._http.getresponse() as response:
                self._socket.settimeout(min(timeout, _SILENCE))
                yield response
                is_reusable = response.isclosed() and self._http.sock is not None
        finally:
            if is_reusable and len(self._idle) < _MAX_IDLE:
                self._idle_since = time.monotonic()
                self._idle.append(self)
            else:
                self._close()

    @classmethod
    def _take_idle(cls) -> "_Connection | None":
        try:
            return cls._idle.popleft()
        except IndexError:
            return None

    def _is_usable(self) -> bool:
        # A forked child would read the responses of its parent. uWSGI forks without running Python's hooks, so this compares.
        is_ours = self._process == os.getpid() and self._thread == _thread_of_greenlets()
        if not is_ours or time.monotonic() - self._idle_since > _KEEP_ALIVE:
            return False

        # A server says nothing between requests, unless it closes the connection.
        try:
            self._http.sock.settimeout(0)
            self._http.sock.recv(1)
        except OSError as error:
            return isinstance(error, (BlockingIOError, TimeoutError, ssl.SSLWantReadError))
        return False

    def _close(self) -> None:
        # The copy of a forked child would keep the connection open, so that a stream would not be cancelled.
        if self._http.sock and self._process == os.getpid():
            # This fails if the connection is broken already.
            with contextlib.suppress(OSError):
                self._http.sock.shutdown(socket.SHUT_RDWR)
        self._http.close()


atexit.register(_Connection.close_idle)


def _has_greenlets() -> bool:
    return "gevent" in sys.modules or "eventlet" in sys.modules


def _thread_of_greenlets() -> int | None:
    """Returns the thread of the system if sockets are tied to it, as those of greenlets are."""
    return threading.get_native_id() if _has_greenlets() else None


def _parse_proxy(proxy: str) -> tuple[str, str, dict[str, str]]:
    """Returns the scheme and the host of a value such as that of `https_proxy`, and the header for its credentials."""
    scheme, _, rest = proxy.rpartition("://")
    credentials, _, address = rest.rpartition("@")

    headers = {}
    if credentials:
        headers["Proxy-Authorization"] = f"Basic {base64.b64encode(urllib.parse.unquote_to_bytes(credentials)).decode()}"
    return scheme.lower(), address.partition("/")[0], headers


def _http_client(scheme: str, host: str) -> http.client.HTTPConnection:
    if scheme != "https":
        return http.client.HTTPConnection(host)

    paths = ssl.get_default_verify_paths()
    changed = os.stat(paths.cafile).st_mtime_ns if paths.cafile else None
    return http.client.HTTPSConnection(host, context=_tls_context(paths, changed))


@functools.lru_cache(maxsize=1)
def _tls_context(_paths: ssl.DefaultVerifyPaths, _changed: int | None) -> ssl.SSLContext:
    """Reads the trusted CAs, which costs many handshakes. The arguments only have them read again after a change."""
    # Programs replace this function to choose the CAs of the standard library's clients (PEP 476).
    return ssl._create_default_https_context()


def _repeatable_request(path: str, value: object, key: str | None, options: dict[str, object]) -> _Request:
    """Returns a push or a publish that adds nothing if it is sent again."""
    options = {name.replace("-", "_"): option for name, option in options.items() if option is not None}

    # The follow-up of a batch is safe to repeat by itself. So is a job with an id, while that is remembered.
    if "after_batch" not in options:
        options.setdefault("remember", _REMEMBER)
    request = _Request(PushError, path, value, options)
    if key is not None or "id" not in options:
        request.headers["Idempotency-Key"] = str(uuid.uuid4()) if key is None else _header_value(key)
    return request


def _send_with_retries(request: _Request, action: str) -> tuple[Any, bool]:
    """Returns the reply, and whether it took more than one attempt."""
    was_repeated = False
    for pause in _PAUSES:
        try:
            return request.reply(_TIMEOUT), was_repeated
        except PushError as error:
            if not _may_pass(error):
                raise
            print(f"{action} is tried again in {pause} s: {error}", file=sys.stderr)
            time.sleep(pause)
            was_repeated = True

    return request.reply(_TIMEOUT), was_repeated


def _may_pass(error: PushError) -> bool:
    """Returns whether another attempt may succeed."""
    if error.status is not None:
        return error.status >= 500 or error.status in (408, 429)

    return not isinstance(error.__cause__, ssl.SSLCertVerificationError)


def _events(lines: Iterable[bytes]) -> Iterator[tuple[str, bytes]]:
    """Yields the name and the data of each server-sent event. An event that is cut off lacks its empty line."""
    name = "message"
    data = b""
    for line in lines:
        if line.startswith(b"event:"):
            name = line.removeprefix(b"event:").strip().decode(errors="replace")
        elif line.startswith(b"data:"):
            data += line.removeprefix(b"data:")
        elif line in (b"\n", b"\r\n"):
            if data:
                yield name, data
            name = "message"
            data = b""


def _query(options: Mapping[str, object]) -> str:
    parameters = {}
    for name, option in options.items():
        # Only its keys would be sent, so that different values would be equal.
        if isinstance(option, Mapping):
            raise TypeError(f'{name} is a mapping: expected a text, or for headers a list such as ["to=ann"]')
        if option is not None:
            parameters[name.replace("_", "-")] = json.dumps(option) if isinstance(option, bool) else option

    return urllib.parse.urlencode(parameters, doseq=True, errors="surrogateescape")


def _quote(name: str, safe: str = "") -> str:
    return urllib.parse.quote(name, safe=safe, errors="surrogateescape")


def _header_value(key: object) -> str:
    """Returns a character for each byte of the key in UTF-8, because http.client sends headers as Latin-1."""
    if isinstance(key, (str, int, uuid.UUID)):
        key = str(key).encode(errors="surrogateescape")
    if not isinstance(key, bytes):
        raise TypeError(f"the key is {type(key).__name__}: expected a text")

    key = key.strip()
    if re.search(rb"[\x00-\x08\x0a-\x1f\x7f]", key):
        raise PushError("the key has a line break or another control character, which HTTP cannot carry")
    return key.decode("latin-1")


def _seconds(duration: str | float) -> float:
    """Returns an upper bound for a timeout of the API. The node parses all its forms, and allows an hour."""
    units = {"ms": 0.001, "s": 1, "": 1, "m": 60}
    simple = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|s|m|)", str(duration))
    return min(float(simple[1]) * units[simple[2]], 3600) if simple else 3600
