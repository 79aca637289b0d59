"""The calls that manage a project: definitions, builds, erasure and the statistics of views."""
