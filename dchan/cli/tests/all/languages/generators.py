"""Streams numbers, with the kind of generator that DCHAN_SERVICE names. `generators.mjs` does the same.

A request has a `name` for the log and a `count`. It may have the `size` of a text to send instead of each number, and what
the generator does `then`.
"""

import asyncio
import os

import dchan


def item(request, number):
    return "x" * request["size"] if "size" in request else number


def end(request):
    if request.get("then") == "fail":
        raise ValueError("no paper")
    if request.get("then") == "garble":
        yield object()
    if request.get("then") == "collect":
        yield {"numbers": {1}}
    if request.get("then") == "swell":
        yield "x" * (64 << 20)
    if request.get("then") == "exit":
        os._exit(0)


def plain(job):
    request = job.value
    made = 0
    try:
        while made < request["count"]:
            made += 1
            yield item(request, made)
        if request.get("then") == "hang":
            job.cancelled.wait()
        yield from end(request)
    finally:
        os.write(2, f"{request['name']} is closed after {made} items\n".encode())


async def awaiting(job):
    request = job.value
    made = 0
    try:
        while made < request["count"]:
            made += 1
            yield item(request, made)
        if request.get("then") == "hang":
            await asyncio.Event().wait()
        for last in end(request):
            yield last
    finally:
        await asyncio.sleep(0)
        os.write(2, f"{request['name']} is closed after {made} items\n".encode())


async def returning(job):
    return plain(job)


def mixed(job):
    return plain(job) if job.value["name"] == "first" else awaiting(job)


dchan.work({"plain": plain, "async": awaiting, "returning": returning, "mixed": mixed}[os.environ["DCHAN_SERVICE"]])
