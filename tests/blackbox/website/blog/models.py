"""A page of Wagtail's form builder, and the worker's record of each submission."""

from typing import Any

from django.db import models
from modelcluster.fields import ParentalKey
from wagtail.contrib.forms.models import AbstractForm, AbstractFormField

from .tasks import notify


class ContactPage(AbstractForm):
    def process_form_submission(self, form: Any) -> Any:
        submission = super().process_form_submission(form)
        notify.delay(form.cleaned_data["name"])
        return submission


class ContactField(AbstractFormField):
    page = ParentalKey(ContactPage, on_delete=models.CASCADE, related_name="form_fields")


class Notification(models.Model):
    name = models.TextField()
