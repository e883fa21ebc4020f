"""Runs RQ jobs and prints their results. The client uses the first of $STORES, and the worker the last."""
import datetime
import os
import subprocess
import sys
import time

import redis
from rq import Queue, Retry, Worker
from rq.command import send_shutdown_command

urls = os.environ["STORES"].split()
store = redis.from_url(urls[0])
queue = Queue(connection=store)


def outcome(job):
    while job.get_status() not in ("finished", "failed"):
        time.sleep(0.01)
    return job.get_status(), job.return_value()


first = queue.enqueue("math.pow", 2, 3)
dependent = queue.enqueue("math.pow", 2, 4, depends_on=first)
urgent = queue.enqueue("math.pow", 2, 5, at_front=True)
scheduled = queue.enqueue_in(datetime.timedelta(), "math.pow", 2, 6)
queue.enqueue("math.pow", 0, 0).cancel()
print("queued", len(queue), first.get_position(), urgent.get_position(), dependent.get_status())
worker = subprocess.Popen(
    [sys.executable, "-c", "from rq.cli import main; main()", "worker", "-u", urls[-1], "-n", "one", "--with-scheduler"], stdout=sys.stderr)
try:
    print([outcome(job) for job in (first, dependent, urgent, scheduled)])
    print("to a waiting worker", outcome(queue.enqueue("math.sqrt", 9)))
    print("retried", outcome(queue.enqueue("math.sqrt", -1, retry=Retry(max=2))))
    print("workers", [w.name for w in Worker.all(store)])
    send_shutdown_command(store, "one")
    print("exit", worker.wait())
finally:
    worker.kill()
print("registries", len(queue), len(queue.finished_job_registry), len(queue.failed_job_registry), len(queue.started_job_registry))
