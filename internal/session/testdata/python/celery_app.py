"""Runs Celery tasks and prints their results. The client uses the first of $STORES, and the worker the last."""
import os
import subprocess
import sys

from celery import Celery, chord, group

url = os.environ["STORES"].split()[0 if __name__ == "__main__" else -1]
app = Celery("celery_app", broker=url, backend=url)
app.conf.task_acks_late = True


@app.task(name="total")
def total(numbers, extra=0):
    return sum(numbers) + extra


@app.task(name="flaky", bind=True)
def flaky(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0)
    return self.request.retries


if __name__ == "__main__":
    early = total.delay([1, 2])
    worker = subprocess.Popen(
        [sys.executable, "-m", "celery", "-A", "celery_app", "worker", "-c", "2", "-n", "one@test", "--without-mingle"],
        cwd=os.path.dirname(__file__), stdout=sys.stderr)
    try:
        print("queued before the worker started", early.get())
        print("group", group(total.s([i], i) for i in range(30))().get())
        print("chord", chord(total.s([i]) for i in range(5))(total.s(100)).get())
        print("priority", total.apply_async([[7]], priority=6).get())
        print("countdown", total.apply_async([[8]], countdown=0.1).get())
        print("retries", flaky.delay().get())
        print("failure", repr(total.delay(None).get(propagate=False)))
        print("ping", app.control.ping(timeout=60, limit=1))
    finally:
        worker.terminate()
        print("exit", worker.wait())
    print("left", app.backend.client.llen("celery"), app.backend.client.hlen("unacked"))
