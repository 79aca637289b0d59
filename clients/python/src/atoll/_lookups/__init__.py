"""The request and the result of a lookup."""
