"""A worker whose jobs say what its handler does. `handlers.mjs` does the same."""

import sys
import threading

import dchan

both_have_begun = threading.Barrier(2)


def handle(job):
    print("begins", job.value)
    match job.value:
        case "fail":
            explode()
        case "leave":
            sys.exit("no way")
        case "yield":
            return stream()
        case "refuse":
            raise dchan.Refuse("never")
        case "snooze":
            raise dchan.Snooze(3600)
        case "meet":
            both_have_begun.wait()
        case "linger":
            job.cancelled.wait()
        case "push":
            for _ in range(2):
                dchan.push("a/b", "mail", key=job.idempotency_key, expires_after="1h", header=["to=ann", "cc=bob"])
    return echo(job.value)


def explode():
    raise ValueError("no paper")


async def stream():
    yield


async def echo(value):
    return [value]


dchan.work(handle)
