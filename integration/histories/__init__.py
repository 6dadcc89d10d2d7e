"""Checks whether a correct store could have produced what clients saw.

The simulator and the runs of scripts/faults use it.

    history          calls, their results, and the events of watches
    recording        converts the operations and results of the client library to these types
    checking         `check` runs all checkers, and contains the two simplest ones
    revisions        checks that all reported revisions and versions are consistent
    watching         checks that watches are complete and in order
    linearizability  checks that one order of all operations explains their results
    problem          prepares the operations on some keys for the search
    order_search     searches for that order
    model            the sequential store: how an operation changes a state
    findings         describes violations
    availability     checks progress, calm and true verdicts while a gray fault lasts
"""
