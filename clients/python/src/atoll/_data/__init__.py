"""The types of features, and their conversion from and to the tables of other libraries."""
