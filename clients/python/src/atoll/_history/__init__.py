"""Finds and opens the Delta tables of the history."""
