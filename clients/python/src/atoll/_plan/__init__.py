"""The plan of a training set, which the server builds from the definitions."""
