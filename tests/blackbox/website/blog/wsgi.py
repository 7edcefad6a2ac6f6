"""The WSGI application. Its lazy imports happen before gunicorn forks, because all hosts share a few CPUs."""

import gc

from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from wagtail import hooks

from .tasks import app

application = get_wsgi_application()
call_command("check")
hooks.search_for_hooks()
# This loads the Redis client, and does not connect.
app.connection_for_write().get_transport_cls()
gc.freeze()
