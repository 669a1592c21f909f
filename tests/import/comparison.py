#!/usr/bin/env python3
"""Fills an old server through clients, imports it, and plays the same actions on it and on Muster. Then it follows the way back.

A difference between the answers passes only if the report of the import names it: see differences.py.

Usage: comparison.py MUSTER PEERS [prosody] [ejabberd] [mariadb]   (as root; PEERS is the root of tests/bench/with-peers; default: all)
"""
import sys

import actions
import mucsub
import way_back
from differences import unnamed
from kit import PASSWORD
from machine import Ejabberd, EjabberdOnMariadb, Muster, Prosody, new_machine
from stage import Stage

SERVERS = {"prosody": (Prosody, [actions]), "ejabberd": (Ejabberd, [actions, mucsub]), "mariadb": (EjabberdOnMariadb, [actions, mucsub])}


def fill(server, parts):
    server.register(actions.USERS, PASSWORD)
    with Stage(server) as stage:
        for part in parts:
            part.fill(stage)
        for part in parts:
            part.fall_asleep(stage)
    return stage


def play(server, parts, past):
    with Stage(server, past) as stage:
        for part in parts:
            part.play(stage)
        for part in parts:
            part.wake_up(stage)
    return stage.answers


def compare(machine, kind, parts):
    old, new = kind(machine), Muster(machine)
    old.start()
    past = fill(old, parts)

    # Without --accept-data-loss, a run that loses data fails.
    old.save()
    machine.run(f"muster import '{old.source}'")
    new.start()
    theirs, ours = (play(server, parts, past) for server in (old, new))
    differences = unnamed(theirs, ours, new.report())
    print(f"{len(theirs)} actions, {sum(theirs[action] != ours[action] for action in theirs)} with differences, {len(differences)} of them unnamed")
    assert not differences, "\n".join(differences)

    way_back.follow(old, new, past)


if __name__ == "__main__":
    for name in sys.argv[3:] or SERVERS:
        print(f"== {name}", flush=True)
        with new_machine(*sys.argv[1:3]) as machine:
            compare(machine, *SERVERS[name])
