"""Tests of the documents' links and commands."""
