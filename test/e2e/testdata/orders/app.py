"""A logged-in user places orders, and a Celery job ships each. Run this file once to create the tables and the user."""
import os
import time

from celery import Celery
from django.conf import settings
from django.contrib import auth
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import Error, connection
from django.http import JsonResponse
from django.urls import path

settings.configure(
    SECRET_KEY="for this test only",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware", "django.contrib.auth.middleware.AuthenticationMiddleware"],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],  # the test logs in many times a second
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": os.environ["REDIS_URL"]}},
    DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db", "NAME": "orders", "USER": "orders", "PASSWORD": "secret",
        "OPTIONS": {"connect_timeout": 2},
    }},
    LOGGING={"version": 1, "handlers": {"stderr": {"class": "logging.StreamHandler"}}, "loggers": {"django": {"handlers": ["stderr"]}},
             "disable_existing_loggers": False},
)
wsgi = get_wsgi_application()

queue = Celery(broker=os.environ["REDIS_URL"])
queue.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    worker_prefetch_multiplier=1,
    broker_transport_options={"visibility_timeout": 5, "unacked_mutex_expire": 5},
)


def sql(statement, *args):
    with connection.cursor() as cursor:
        cursor.execute(statement, args)
        return cursor.fetchall() if cursor.description else None


@queue.task(name="ship", autoretry_for=[Error], max_retries=None, default_retry_delay=1)
def ship(order):
    if cache.get("hold"):
        cache.incr("held")
        while cache.get("hold"):
            time.sleep(0.2)
    connection.close_if_unusable_or_obsolete()
    sql("update orders set shipped = true where id = %s", order)


def login(request):
    auth.login(request, auth.authenticate(username="ada", password="secret"))
    return True


def me(request):
    return request.user.is_authenticated


def order(request):
    sql("insert into orders (id, customer) values (%s, %s)", request.POST["id"], request.user.id)
    ship.delay(request.POST["id"])
    return True


def orders(request):
    return dict(sql("select id, shipped from orders"))


def hold(request):
    """Makes jobs wait, or lets them continue. Returns how many wait."""
    if request.POST:
        cache.set_many({"held": 0, "hold": request.POST["on"] == "true"}, None)
    return cache.get("held")


def timings(request):
    """Returns the nanoseconds that one session write and one commit take."""
    connection.ensure_connection()
    start = time.monotonic_ns()
    cache.set("timings", start)
    written = time.monotonic_ns()
    sql("insert into orders values (%s, 0, true)", str(start))
    return {"session": written - start, "commit": time.monotonic_ns() - written}


urlpatterns = [
    path(view.__name__, lambda request, view=view: JsonResponse(view(request), safe=False))
    for view in (login, me, order, orders, hold, timings)
]

if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    auth.get_user_model().objects.create_user("ada", password="secret")
    sql("create table orders (id text primary key, customer integer not null, shipped boolean not null default false)")
