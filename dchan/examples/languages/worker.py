import dchan


def greet(job: dchan.Job) -> None:  # A model is loaded once, outside this function.
    print("hello", job.value["name"])


dchan.work(greet)
