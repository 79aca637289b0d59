"""Writes of rows and events, in single calls or through a writer."""
