"""Tests of Cassandra's drivers and tools."""
