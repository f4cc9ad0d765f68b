"""An async handler, which is passed on in the way that DCHAN_SERVICE names."""

import asyncio
import os
import threading

import dchan

# The program opens its clients with this loop, and closes them with it afterwards.
loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)
both_have_begun = asyncio.Event()


class Query:
    """Does nothing until it is awaited, and is no coroutine."""

    def __await__(self):
        yield from asyncio.sleep(0).__await__()
        return "has run"


async def handle(job):
    match job.value:
        case "where":
            return [asyncio.get_running_loop() is loop, threading.current_thread() is threading.main_thread()]
        case "wait":
            await both_have_begun.wait()
        case "wake":
            both_have_begun.set()
        case "query":
            return Query()
        case "hang":
            await asyncio.Event().wait()
    return job.value


def wrapper(job):
    if job.value == "query":
        return Query()
    if job.value == "where" and threading.current_thread() is not threading.main_thread():
        return "the plain part is on another thread"
    return handle(job)


dchan.work({"async": handle, "wrapped": wrapper}[os.environ["DCHAN_SERVICE"]])
loop.run_until_complete(asyncio.sleep(0.01))
