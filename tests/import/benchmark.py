#!/usr/bin/env python3
"""Measures `muster import` into SQLite: a first run, and a second one without changes. Fails if the first misses a target."""
import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

RATE_MIN, MEGABYTES_MAX = 20_000, 500

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("muster")
parser.add_argument("--format", default="prosody-files", help="a format of generate.py")
parser.add_argument("--accounts", type=int, default=100_000)
parser.add_argument("--messages", type=int, default=10_000_000)
parser.add_argument("--directory", help="the place for the source and the store")
args = parser.parse_args()


def measure(name, site, column, *options):
    """Runs an import, which must count all messages in this column. Returns messages a second and the peak memory in MB."""
    start = time.monotonic()
    process = subprocess.Popen([args.muster, "import", site / "source", "--config", site / "muster.toml", *options], stdout=subprocess.PIPE, text=True)
    report = process.stdout.read()
    _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - start
    counts = re.search(r"^archived messages(.*)", report, re.M)
    assert status == 0 and counts and int(counts[1].split()[column]) == args.messages, report
    rate, megabytes = args.messages / seconds, usage.ru_maxrss * 1024 / 1e6
    print(f"{name}: {seconds:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} s of CPU, {rate:,.0f} messages a second, {megabytes:.0f} MB", flush=True)
    return rate, megabytes


with tempfile.TemporaryDirectory(prefix="bench-import-", dir=args.directory) as directory:
    site = Path(directory)
    print(f"{args.accounts:,} accounts with {args.messages:,} messages, as {args.format}", flush=True)
    sizes = [f"--accounts={args.accounts}", f"--messages={args.messages}"]
    subprocess.run([sys.executable, Path(__file__).with_name("generate.py"), args.format, site / "source", *sizes], check=True)
    (site / "muster.toml").write_text('[node]\ndata = "data"\n[storage]\npath = "muster.db"\n[[domain]]\nname = "bench.example"\n')
    rate, megabytes = measure("first run", site, 0)
    measure("second run", site, 2, "--read-all")
    print(f"store: {sum(path.stat().st_size for path in site.glob('muster.db*')) / 1e6:,.0f} MB")
if rate < RATE_MIN or megabytes >= MEGABYTES_MAX:
    sys.exit(f"the targets are {RATE_MIN:,} messages a second and less than {MEGABYTES_MAX} MB")
