"""The checker of test_three_machines.py accepts what a fault explains, and reports all else."""

import pytest

from integration.jobs.job_history import History, Outage, Run

FIRST = Run(token=5, worker=1, tick=10, attempt=1, began=10, ended=10.1)
SLOW = FIRST._replace(ended=20)
KILLED = Run(*FIRST[:-1])
REPEAT = Run(token=9, worker=2, tick=10, attempt=2, began=14, ended=14.1)
NEXT = REPEAT._replace(tick=14, attempt=1)
LATE = FIRST._replace(began=15, ended=15.1)
CUT = Outage(worker=1, began=10.05, ended=19)

CASES = {
    "two ticks": (History([FIRST, NEXT], {}, []), ""),
    "a kill": (History([KILLED, REPEAT], {1: 10.05}, []), ""),
    "a result that cannot be stored": (History([FIRST, REPEAT], {}, [CUT]), ""),
    "an overlap in an outage": (History([SLOW, REPEAT], {}, [CUT]), ""),
    "a pause after the claim": (History([LATE, REPEAT], {}, [CUT._replace(is_pause=True)]), ""),
    "no fault": (History([FIRST, REPEAT], {}, []), "repeated without"),
    "a later kill": (History([FIRST, REPEAT], {1: 15}, []), "repeated without"),
    "an overlap before a kill": (History([KILLED, REPEAT], {1: 15}, []), "overlap without"),
    "another worker": (History([SLOW, REPEAT], {3: 11}, [CUT._replace(worker=3)]), "overlap"),
    "an earlier outage": (History([SLOW, REPEAT], {}, [Outage(1, 2, 9)]), "overlap without"),
    "a short outage": (History([SLOW, REPEAT], {}, [CUT._replace(ended=11)]), "overlap without"),
    "an early successor": (History([SLOW, REPEAT], {}, [CUT._replace(began=13)]), "overlap"),
    "a lower token": (History([LATE, REPEAT], {}, [CUT]), "the lower token"),
    "the same token": (History([FIRST, NEXT._replace(token=5)], {}, []), "one token"),
    "an earlier tick": (History([FIRST, NEXT._replace(tick=9)], {}, [CUT]), "go back"),
    "a dropped tick": (History([KILLED, NEXT], {1: 10.05}, []), "not repeated"),
    "the same attempt": (History([FIRST, REPEAT._replace(attempt=1)], {}, [CUT]), "attempt:"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_checker_reports_exactly_the_wrong_histories(case: str) -> None:
    history, expected = CASES[case]
    errors = "\n".join(history.errors())
    assert expected in errors if expected else not errors
