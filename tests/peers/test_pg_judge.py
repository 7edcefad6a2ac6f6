"""Tests of the PostgreSQL benchmark's evaluation: python3 -m unittest discover -s tests/peers"""

import unittest
from dataclasses import replace

from pg_judge import Write, longest_gap_s, outage_s, overlapping
from pg_report import Results, Round

SECOND = 10**9


def writes(*entries: tuple[int, int, int]) -> list[Write]:
    """Writes from (host, begin, end), in seconds."""
    return [Write(row, host, begin * SECOND, end * SECOND) for row, (host, begin, end) in enumerate(entries)]


class JudgeTest(unittest.TestCase):
    def test_outage_begins_at_the_last_acknowledgement(self) -> None:
        log = writes((1, 0, 1), (1, 3, 4), (2, 6, 7), (2, 11, 12))
        self.assertEqual(outage_s(log, 1, 2 * SECOND), 3)
        self.assertEqual(longest_gap_s(log), 5)

    def test_outage_requires_both_primaries(self) -> None:
        for log in (writes((1, 0, 1)), writes((2, 3, 4))):
            self.assertRaises(ValueError, outage_s, log, 1, 2 * SECOND)

    def test_interleaved_writes_overlap(self) -> None:
        self.assertEqual(overlapping(writes((1, 0, 1), (2, 2, 3), (1, 4, 5), (2, 6, 7))), 1)

    def test_delayed_acknowledgement_does_not_overlap(self) -> None:
        log = writes((1, 0, 1), (1, 1, 5), (2, 2, 3), (2, 6, 7))
        self.assertEqual(overlapping(log), 0)
        self.assertEqual(outage_s(log, 1, SECOND), 2)

    def test_returning_role_does_not_overlap(self) -> None:
        self.assertEqual(overlapping(writes((1, 0, 1), (2, 2, 3), (2, 4, 5), (1, 6, 7), (1, 8, 9))), 0)


class ReportTest(unittest.TestCase):
    GOOD = Round("muster", "killed", outage_s=2.0, acknowledged=100)

    def test_only_muster_fails_the_run(self) -> None:
        self.assertEqual(Results({}, [self.GOOD, Round("patroni", "killed", lost=3)]).failures(), [])
        for bad in (
            replace(self.GOOD, lost=1),
            replace(self.GOOD, overlapping_local=1),
            replace(self.GOOD, overlapping_rows=1),
            replace(self.GOOD, error="no primary"),
        ):
            self.assertEqual(len(Results({}, [self.GOOD, bad]).failures()), 1)

    def test_summary(self) -> None:
        rounds = [Round("patroni", "killed", outage_s=float(seconds)) for seconds in range(1, 21)]
        results = Results({}, [self.GOOD, *rounds])
        summary = results.summary("patroni", "killed")
        self.assertEqual((summary.median_s, summary.p90_s, summary.max_s), (10.5, 18, 20))
        self.assertEqual(results.ratio("killed"), 5.25)
        self.assertIsNone(results.ratio("frozen"))
