"""Compares the public interfaces of this version with those of the newest release; see test_compatibility.py."""
