"""A cluster of real nodes and a client of the native protocol, for the other tests."""
