"""A worker whose jobs say what its handler does. `handlers.mjs` does the same."""

import os
import subprocess
import sys
import threading

import dchan

both_have_begun = threading.Barrier(2)


def handle(job):
    print("begins", str(job.value)[:20])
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
        case "read":
            subprocess.run(["cat"], check=True)
        case "impersonate":
            subprocess.run(["echo", f'{{"id": "{job.id}", "outcome": "done"}}'], check=True)
            raise dchan.Refuse("by the parent")
        case "half":
            raise dchan.Refuse("half \ud83d")
        case "fork":
            statuses = []
            for end in [lambda: None, lambda: sys.exit(3), explode]:
                if os.fork() == 0:
                    return end()
                statuses.append(os.waitstatus_to_exitcode(os.wait()[1]))
            return statuses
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
