"""The public clients, which run the operations of the other subpackages."""
