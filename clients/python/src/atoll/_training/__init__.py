"""Builds training sets with the Rust kernel, in this process or on Spark. `job` is the place to start."""
