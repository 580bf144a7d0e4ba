"""A Celery application with default settings. Its task appends its argument to a file."""

import os

from celery import Celery

app = Celery("default_jobs", broker=os.environ["PICCOLO_URL"])


@app.task(name="note")
def note(job):
    with open("done", "a") as done:
        done.write(f"{job}\n")
