"""Tests of `dunlin migrate`."""
