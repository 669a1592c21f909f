"""Runs slixmpp's own integration tests against the cluster and compares with what is known not to work yet.

Usage: itests.py FOLDER   (slixmpp's source distribution). Exits non-zero if a test fails that should pass, or passes
though it is listed in itests-not-yet.txt: then the line there must go.
"""

import logging
import os
import sys
import unittest
from importlib import import_module
from pathlib import Path

HERE = Path(__file__).parent
TRIES = 5


def listed(file):
    lines = (HERE / file).read_text().splitlines()
    return dict(line.split(maxsplit=1) for line in lines if line and not line.startswith("#"))


def tests(suite):
    for test in suite:
        if isinstance(test, unittest.TestSuite):
            yield from tests(test)
        else:
            yield test


class Bounded(unittest.TextTestResult):
    """A result that remembers what passed."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.passed = []

    def addSuccess(self, test):
        super().addSuccess(test)
        self.passed.append(test)


def name(test):
    return test.id().removeprefix("itests.")


def main(folder):
    os.chdir(folder)
    sys.path.insert(0, os.getcwd())
    logging.disable(100)
    excused, repeated = listed("itests-not-yet.txt"), listed("itests-repeated.txt")
    found = [test for path in sorted(Path("itests").glob("test_*.py"))
             for test in tests(import_module(f"itests.{path.stem}").suite)]
    names = {name(test) for test in found}
    passed, run = set(), found
    for _ in range(TRIES):
        if run:
            # A test that has run cannot run again: each try takes new ones.
            run = [type(test)(test.id().rsplit(".", 1)[1]) for test in run]
            result = unittest.TextTestRunner(verbosity=2, resultclass=Bounded).run(unittest.TestSuite(run))
            passed = passed - {name(test) for test in run} | {name(test) for test in result.passed}
            run = [test for test in run if name(test) not in passed and name(test).split(".")[0] in repeated]
    wrong = [f"{unknown}: listed as not yet, but there is no such test" for unknown in excused if unknown not in names]
    wrong += [f"{one}: fails" for one in sorted(names - passed) if one not in excused]
    wrong += [f"{one}: passes; remove its line from itests-not-yet.txt" for one in sorted(passed) if one in excused]
    for line in wrong:
        print(line)
    print(f"slixmpp itests: {len(passed)} passed, {len(wrong)} failed, {len(excused)} not yet")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main(sys.argv[1])
