"""A worker in Python, for the same pool as worker.rs. The top of main.rs shows how to start it."""

import time
from collections.abc import Iterator

import dchan

SECONDS_PER_TOKEN = 0.1


def generate(request: dchan.Job) -> Iterator[dict[str, str]]:
    """Stands for a model, and repeats the words of the prompt. If the client leaves, it is closed at its next yield."""
    for word in request.value["text"].split():
        time.sleep(SECONDS_PER_TOKEN)
        yield {"text": word, "by": "Python"}


dchan.work(generate)
