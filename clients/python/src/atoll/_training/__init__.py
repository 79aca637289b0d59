"""Builds training sets with DuckDB or Spark. `job` is the place to start."""
