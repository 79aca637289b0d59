"""The plan of a training set, and the SQL that computes each of its functions and operators."""
