"""The point-in-time query of each view of a training set, and the files that the query reads."""
