"""Creates the site's only page: `python -m blog.content`."""

import django
from django.apps import apps

if __name__ == "__main__":
    django.setup()
    page = apps.get_model("blog.ContactPage")(title="Contact", slug="contact")
    page.form_fields.create(label="Name", field_type="singleline")
    page.form_fields.create(label="Message", field_type="multiline")
    apps.get_model("wagtailcore.Site").objects.get().root_page.add_child(instance=page)
