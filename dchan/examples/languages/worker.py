import json
import os
import sys

# Keep both pipes from child processes: ssh or ffmpeg would read the next jobs.
tasks, answers = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "w")
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
os.dup2(2, 1)


def handle(job):  # A model is loaded once, outside this function.
    print("hello", job["name"], file=sys.stderr)


for line in tasks:
    task = json.loads(line)
    if task.get("cancel"):
        continue  # This loop has answered for that job already.
    try:
        handle(task["job"])
        answer = {"outcome": "done"}
    except Exception as error:
        answer = {"outcome": "fail", "reason": repr(error)}
    print(json.dumps({"id": task["id"], **answer}), file=answers, flush=True)
