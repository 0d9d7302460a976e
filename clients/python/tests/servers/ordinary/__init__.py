"""Correct programs, in the shapes that the frameworks' own guides teach.

Each runs twice: with `ends_with_block=True` on all of its locks, and by default. Both runs must have the same
result, except in test_costs.py. A program belongs here only if it is correct when its locks end with their
blocks: it either commits inside the block, or locks something other than its transaction's data.
"""
