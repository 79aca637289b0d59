"""Registered models, drift, logged lookups and training-serving skew."""
