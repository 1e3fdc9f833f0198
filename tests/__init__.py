"""The tests that are written in Python. Run them from the repository root, as in `python3 -m tests.chaos.run`."""
