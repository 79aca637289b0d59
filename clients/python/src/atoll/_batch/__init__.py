"""Batch sources: runs their queries in a warehouse, period by period."""
