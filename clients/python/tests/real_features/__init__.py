"""Features from real projects: their definitions, the data, and the same features in plain pandas."""
