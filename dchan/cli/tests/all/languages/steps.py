"""steps.py STEP...: makes the requests of each step in turn, and checks the replies of a server that echoes."""

import math
import os
import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

from concurrent.futures import ThreadPoolExecutor

import dchan

# On a busy machine, any step can outlast the time for which a connection is kept.
dchan._KEEP_ALIVE = math.inf


def call(value="Änn"):
    assert dchan.call("it", value) == value


def fork(action):
    if os.fork() == 0:
        action()
        sys.exit()


for step in sys.argv[1:]:
    match step:
        case "push":
            dchan.push("it", "Änn")
        case "call":
            call()
        case "stream":
            assert list(dchan.stream("it", "Änn")) == ["Änn"]
        case "leave":
            next(dchan.stream("it", "Änn"))
        case "expire":
            dchan._KEEP_ALIVE = -math.inf
        case "pause":
            sys.stdin.read()
        case "threads":
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(call, range(8)))
        case "system-thread":
            import gevent

            gevent.get_hub().threadpool.apply(call)
        case "calling-child":
            fork(call)
            assert os.wait()[1] == 0
        case "ending-child":
            fork(lambda: None)
            assert os.wait()[1] == 0
        case "pausing-child":
            fork(sys.stdin.read)
