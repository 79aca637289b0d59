"""Chooses the rows of the history that a training set needs, and reads them."""
