"""Turns the reference reports into docs/results.md, its pictures, and the marked parts of README.md."""
