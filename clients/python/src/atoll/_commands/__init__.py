"""The commands of `python -m atoll`, for scheduled jobs."""
