"""Tests of the algorithm, with one file for each section of the paper."""
