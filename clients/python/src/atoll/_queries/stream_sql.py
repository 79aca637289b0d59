"""The first steps of the query for a view of a stream, which find the events that count. It has no IO.

The steps remove repeated copies, choose between loads and live events, and apply erasures. `aggregate_sql`
then computes the windows. The input `repeated_changes` is the part of `changes` that includes copies.
"""

from __future__ import annotations

from collections.abc import Iterable

from .._data.features import NEVER
from .._plan.primitives import list_fields, reach_micros
from .._plan.sql import Steps, floor_to, listed, select
from .stream_history import StreamScan
from .stream_timeline import LIVE, Period, Supply, list_erasure_rules, list_used_fields
from .training_sql import EXPECTED_DELAY_MICROS, ViewRead

# An event is compared only with the delays of its own hour.
HOUR_MICROS = 3_600_000_000
# A follower that lags records several stalls in a second, so those are divided more finely.
STALL_SLOT_MICROS = 10_000_000


def list_stream_fields(read: ViewRead) -> list[str]:
    """Returns the fields that a query reads, including the join keys by which erasures find events."""
    erased_keys = {name for rule in list_erasure_rules(read) for name in rule.key_fields}
    return sorted(list_used_fields(read.view, read.columns.values()) | erased_keys)


def add_archived_events(steps: Steps, read: ViewRead, scan: StreamScan) -> None:
    """Adds the steps up to `archived_events`."""
    steps.add("unique_events", "Each event of the stream once.", select_unique_events(read, scan.copied))
    joins = [*_join_supplies(steps, read, scan), *_join_erasures(steps, read)]
    joins += [*_join_stalls(steps, read), *_join_delays(steps, read)]
    fields = []
    for name in list_fields(read.view, read.columns.values()):
        value = read.column(name)
        if is_kept := _list_conditions_to_keep(read, [name]):
            value = f"CASE WHEN {' AND '.join(is_kept)} THEN {value} END AS {read.dialect.name.format(name)}"
        fields.append(value)
    conditions = [
        f"{read.event_time} >= _earliest - {reach_micros(read.columns.values())}",
        *_list_conditions_to_keep(read, [key.table_column for key in read.view.keys]),
    ]
    steps.add(
        "archived_events",
        "The events of the examples' keys that can be in a window, without their erased fields.",
        select(
            "_key, _earliest, _latest, c._load, c._known_time", f"{_visible_time(read)} AS _visible", *fields
        ),
        f"FROM unique_events AS c JOIN example_keys ON {' AND '.join(read.list_key_conditions()) or 'TRUE'}",
        *joins,
        f"WHERE {' AND '.join(conditions)}",
        is_shared=True,
    )


def select_unique_events(read: ViewRead, copied: Period | None) -> str:
    common = [f"c.{name}" for name in ("event_time", "_known_time", "_origin", "_load", "_load_part")]
    fields = list(map(read.column, list_stream_fields(read)))
    originals = (
        f"{select(listed(common), listed(fields))}\n"
        f"FROM {read.table('changes')} AS c WHERE NOT c._erased AND NOT c._is_copy"
    )
    if copied is None:
        return originals
    may_repeat = f"{read.known_time} BETWEEN {copied[0]} AND {copied[1]}"
    # A field that is null in only some copies was erased, and the other copies have yet to follow.
    merged = select(
        listed(f"min({column})" for column in common),
        *(f"CASE WHEN count({field}) = count(*) THEN min({field}) END" for field in fields),
    )
    return (
        f"{originals}\n  AND NOT ({may_repeat})\nUNION ALL {merged}\n"
        f"FROM {read.table('repeated_changes')} AS c WHERE NOT c._erased AND {may_repeat}\n"
        "GROUP BY c._log, c._offset"
    )


def _visible_time(read: ViewRead) -> str:
    """The time of the first example that can see the event `c`."""
    after_event = f"{read.event_time} + 1"
    if read.visibility.known == "event":
        return after_event
    arrival = _counted_time(read)
    if read.visibility.needs_delays:
        remote = f"greatest(late._arrival, {arrival} + {EXPECTED_DELAY_MICROS})"
        arrival = f"CASE WHEN c._origin = {read.visibility.region} THEN {arrival} ELSE {remote} END"
    if read.visibility.known == "served":
        # A build contains its loads from the moment at which it is served. But a view's first build also
        # stands for the time before the view existed, when its loads may not have been written yet.
        return f"CASE WHEN c._load IS NULL THEN {arrival} ELSE {read.known_time} END"
    known = f"CASE WHEN c._load IS NULL THEN {arrival} ELSE {read.event_time} + _known_after END"
    return f"greatest({known}, {after_event})"


def _join_supplies(steps: Steps, read: ViewRead, scan: StreamScan) -> list[str]:
    loads = {load.id: load for load in read.view.stream.loads}
    rows = []
    abandoned = set()
    for supply, first_revision, last_revision in _list_lifetimes(scan):
        load = loads.get(supply.load)
        times = (load.known_after_us, load.written_before_us) if load else (0, NEVER)
        rows.append((*supply, *times, first_revision, last_revision))
        if load:
            abandoned |= {(load.id, part) for part in load.abandoned_parts}
    columns = "_start, _end, _supplier, _known_after, _written_before, _first_revision, _last_revision"
    steps.add(
        "supplies",
        f"The load whose events count in each period, or {LIVE} for the live events.",
        # Examples from before 1970 reach no supply, but SQL has no empty list of values.
        _select_values(columns, rows or [(0,) * 7]),
    )
    joins = [
        f"JOIN supplies ON _supplier = coalesce(c._load, {LIVE}) AND {read.known_time} < _written_before",
        f"  AND {read.event_time} >= _start AND {read.event_time} < _end",
    ]
    if read.visibility.known == "served":
        joins.append("  AND _served_generation BETWEEN _first_revision AND _last_revision")
    if abandoned:
        comment = "What the failed tasks of these loads have written."
        steps.add("abandoned", comment, _select_values("_load, _part", sorted(abandoned)))
        joins.append("ANTI JOIN abandoned ON abandoned._load = c._load AND abandoned._part = c._load_part")
    return joins


def _list_lifetimes(scan: StreamScan) -> list[tuple[Supply, int, int]]:
    """Returns each supply with the first and the last revision of a run of timelines that contain it."""
    by_revision: dict[int, set[Supply]] = {}
    for timeline in scan.timelines:
        by_revision.setdefault(timeline.revision, set()).update(timeline.supplies)
    last_revisions: dict[tuple[Supply, int], int] = {}
    first_revisions: dict[Supply, int] = {}
    for revision, supplies in sorted(by_revision.items()):
        first_revisions = {supply: first_revisions.get(supply, revision) for supply in supplies}
        last_revisions |= dict.fromkeys(first_revisions.items(), revision)
    return sorted((supply, first, last) for (supply, first), last in last_revisions.items())


def _select_values(columns: str, rows: Iterable[tuple[int, ...]]) -> str:
    values = ",\n  ".join(f"({listed(map(str, row))})" for row in rows)
    return f"SELECT * FROM (VALUES\n  {values}\n) AS given({columns})"


def _join_erasures(steps: Steps, read: ViewRead) -> list[str]:
    rules = list_erasure_rules(read)
    if rules:
        comment = "The erasures that may not have reached all files yet."
        steps.add("notices", comment, f"SELECT * FROM {read.table('erasures')}", is_shared=True)
    joins = []
    for number, rule in enumerate(rules):
        name = f"erased{number}"
        keys = list(map(read.column, rule.key_fields))
        grouping = f" GROUP BY {listed(keys)}" if keys else ""
        steps.add(
            name,
            f"The time through which each key of entity {rule.entity} is erased.",
            "SELECT " + listed([*keys, f"max({read.event_time}) AS _through"]),
            f"FROM notices AS c WHERE _erased_entity = '{rule.entity}'{grouping}",
        )
        same_key = (f"{read.column(key, name)} = {read.column(key)}" for key in rule.key_fields)
        joins.append(f"LEFT JOIN {name} ON {' AND '.join(same_key) or 'TRUE'}")
    return joins


def _list_conditions_to_keep(read: ViewRead, fields: list[str]) -> list[str]:
    """The conditions under which no erasure removes the event `c`, or blanks one of these fields in it."""
    return [
        f"least({read.event_time}, {read.known_time}) > coalesce(erased{number}._through, -1)"
        for number, rule in enumerate(list_erasure_rules(read))
        if not rule.key_fields or any(name in rule.blanked_fields for name in fields)
    ]


def _counted_time(read: ViewRead) -> str:
    """When the views had counted the event `c` in the region that accepted it."""
    if not read.visibility.needs_follower_delays:
        return read.known_time
    return f"greatest({read.known_time}, stalled._counted)"


def _join_stalls(steps: Steps, read: ViewRead) -> list[str]:
    """An event waits for the slowest follower of its stream that had events from the same time."""
    if not read.visibility.needs_follower_delays:
        return []
    micros = read.dialect.micros
    steps.add(
        "slowest_stalls",
        "From each known time until the next one: when all followers had counted their earlier events.",
        select(
            f"origin, {micros}(first_known_time) AS _since",
            f"{micros}(lead(first_known_time) OVER so_far) AS _next",
            f"{micros}(max(last_known_time) OVER so_far) AS _last",
            f"{micros}(max(arrival_time) OVER so_far) AS _counted",
        ),
        f"FROM {read.table('stalls')}",
        f"WHERE region = {read.visibility.region} AND stream_id = {read.view.id}",
        "WINDOW so_far AS (PARTITION BY origin ORDER BY first_known_time)",
    )
    until = "least(_next, _last + 1)"
    slots = read.dialect.series.format(floor_to("_since", STALL_SLOT_MICROS), until, STALL_SLOT_MICROS)
    steps.add(
        "stalled",
        "These periods once for each of their time slots.",
        select(f"origin, _since, {until} AS _until, _counted", f"{slots} AS _slot"),
        f"FROM slowest_stalls WHERE _since < {until}",
    )
    return [
        "LEFT JOIN stalled ON stalled.origin = c._origin",
        f"  AND stalled._slot = {floor_to(read.known_time, STALL_SLOT_MICROS)}",
        f"  AND {read.known_time} >= stalled._since AND {read.known_time} < stalled._until",
    ]


def _join_delays(steps: Steps, read: ViewRead) -> list[str]:
    """An event of another region arrives with the totals of its key, so it waits for the key's shard."""
    if not read.visibility.needs_delays:
        return []
    micros = read.dialect.micros
    delays = read.table("delays")
    shard = "0"
    if read.sharding:
        shard = "_shard"
        delays += (
            " JOIN (SELECT DISTINCT _shard FROM example_keys) AS needed"
            f"\n  ON shard = _shard OR {micros}(first_known_time) < {read.sharding.since_us}"
        )
    steps.add(
        "shard_delays",
        "The delays by shard. If it is unknown which keys a delay concerned, it counts for all of them.",
        f"SELECT origin, {shard} AS _late_shard, first_known_time, arrival_time FROM {delays}",
        f"WHERE region = {read.visibility.region} AND residency = {read.view.residency}",
    )
    steps.add(
        "slowest_delays",
        "From each known time until the next one: when the shard had delivered its earlier writes.",
        select(
            f"origin, _late_shard, {micros}(first_known_time) AS _since",
            f"{micros}(lead(first_known_time) OVER so_far) AS _next",
            f"{micros}(max(arrival_time) OVER so_far) AS _arrival",
        ),
        "FROM shard_delays",
        "WINDOW so_far AS (PARTITION BY origin, _late_shard ORDER BY first_known_time)",
    )
    until = "least(_next, _arrival)"
    hours = read.dialect.series.format(floor_to("_since", HOUR_MICROS), until, HOUR_MICROS)
    steps.add(
        "late",
        "These periods once for each of their hours.",
        select(f"origin, _late_shard, _since, {until} AS _until, _arrival", f"{hours} AS _hour"),
        f"FROM slowest_delays WHERE _since < {until}",
    )
    return [
        f"LEFT JOIN late ON late.origin = c._origin AND late._late_shard = {shard}",
        f"  AND late._hour = {floor_to(_counted_time(read), HOUR_MICROS)}",
        f"  AND {_counted_time(read)} >= late._since AND {_counted_time(read)} < late._until",
    ]
