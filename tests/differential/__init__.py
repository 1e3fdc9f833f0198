"""Comparison of responses with those of Cassandra, or of a single node."""
