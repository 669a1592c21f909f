"""Runs each of slixmpp's own integration tests once, and prints a line with its result.

Usage: itests.py MUSTER CONFIG FOLDER RESULTS   (the binary; the file of a node; slixmpp's source distribution; the committed results,
which name the tests to leave out)
"""

import logging
import os
import sys
import unittest
import uuid
from importlib import import_module
from pathlib import Path

from kit import PASSWORD, run


def isolate(module, muster, config):
    """Gives the next test new accounts and a new room. So it receives no late presence of an earlier test."""
    module.UNIQUE = uuid.uuid4().hex
    for number in (1, 2):
        jid = f"{module.UNIQUE}-{number}@localhost"
        run(muster, "user", "add", jid, "--config", config, input=PASSWORD + "\n")
        os.environ.update({f"CI_ACCOUNT{number}": jid, f"CI_ACCOUNT{number}_PASSWORD": PASSWORD})


def result_of(test):
    result = unittest.TestResult()
    test.run(result)
    for _, traceback in result.errors + result.failures:
        print(test.id(), traceback, sep="\n", file=sys.stderr)
        return "failed: " + traceback.strip().splitlines()[-1]
    return f"not possible: {result.skipped[0][1]}" if result.skipped else "passed"


def main(muster, config, folder, results):
    committed = Path(results).read_text()
    os.chdir(folder)
    sys.path.insert(0, os.getcwd())
    os.environ["CI_MUC_SERVER"] = "conference.localhost"
    logging.disable(100)
    for path in sorted(Path("itests").glob("test_*.py")):
        module = import_module(f"itests.{path.stem}")
        for test in module.suite:
            name = test.id().removeprefix("itests.")
            if f"{name} left out:" in committed:
                print(name, "left out")
            else:
                isolate(module, muster, config)
                print(name, result_of(test), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
