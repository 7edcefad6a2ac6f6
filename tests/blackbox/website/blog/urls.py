"""A health check that queries the database, a slow report, and Wagtail's pages."""

from django.db import connection
from django.http import HttpRequest, HttpResponse
from django.urls import include, path


def query(request: HttpRequest, statement: str) -> HttpResponse:
    with connection.cursor() as cursor:
        cursor.execute(statement)
    return HttpResponse("ok")


urlpatterns = [
    path("health/", query, {"statement": "SELECT 1"}),
    path("report/", query, {"statement": "SELECT pg_sleep(6)"}),
    path("", include("wagtail.urls")),
]
