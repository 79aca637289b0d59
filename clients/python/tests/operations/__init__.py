"""Runs sequences of ordinary operations against real processes, and compares the results with a plain model.

`docs/internals/testing.md` shows the commands. Each written value is unique, so it names its write.

    model.py       what lookups, exports and training sets should return
    cluster.py     the processes, their clients, and a Kafka producer
    experiment.py  one cluster beside its model
    rows.py        the operations on rows, such as writes, erasures and replacements
    changes.py     the operations on definitions and on the whole cluster
    checks.py      the comparisons
    sequences.py   random sequences, and how a failing one is made shorter
"""
