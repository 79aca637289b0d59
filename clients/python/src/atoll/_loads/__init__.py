"""Loads of whole tables into a view or a stream, and replacements of a view's rows."""
