"""The benchmark of a Wagtail site as its visitors see it (docs/internals/bench-site.md)."""
