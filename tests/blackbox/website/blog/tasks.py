"""The Celery application."""

from celery import Celery
from django.apps import apps

app = Celery("blog")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task
def notify(name: str) -> None:
    apps.get_model("blog.Notification").objects.create(name=name)
