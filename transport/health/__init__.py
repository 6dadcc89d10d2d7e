"""Judges the health of a cluster. Every command, page and metric shows the same findings.

findings  one finding, and the verdict that follows from all findings
"""
