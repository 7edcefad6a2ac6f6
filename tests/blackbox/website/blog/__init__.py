"""A Wagtail project with a contact form. It knows nothing of Muster, and repeats no failed operation."""
