"""A seeded model of which events of a stream survive the loss of regions and of shards' data.

Three regions each have two shards and their own object store. A shard stores one partition of each origin,
and the totals of one key. Its link to another region is one ordered stream of entries and totals. A total
lists event ids instead of counting them, so that a lost or repeated event shows.

A build recomputes totals from entries. In the strict design, a region therefore applies a total only once it
has the total's entries. Atoll leaves out that wait, because one shard without a primary would make every
view of the region stale. The model shows that this gives up `Promise.STRONG` and no other promise, provided
that keys recognize repeated Kafka records.

Counting an event only after other regions have confirmed it would stop the counts while a region is cut off.
Storing the events beside the totals would need a copy of each event for each view.

The wait cannot deadlock: an entry is committed before any total that includes it, so the oldest message on
an origin's links never waits. Only a loss breaks that argument, and a fence then ends the wait.

`Promise` lists what is checked, and `Flaw` lists the rules by breaking each one. The model leaves out tiles,
erasure, the periods of loads, retries, failovers and joining regions. Kafka topics outlive their regions, and
all regions learn at once that a build starts, switches or is cancelled.

Usage: python3 stream_losses.py [number of seeds for the design]
"""

import random
import sys
from collections import Counter, defaultdict, namedtuple
from dataclasses import dataclass, field
from enum import Enum
from itertools import count, product

REGIONS = ("eu", "us", "ap")
SHARDS = (0, 1)
DESIGN_SEEDS = 300
MAX_SEEDS_PER_FLAW = 3000
STAGED_SHARE = 0.1  # The share of runs that open with a race that random steps do not find.
PHASES = 8
STEPS_PER_PHASE = 70
MAX_SETTLING_ROUNDS = 100

Partition = namedtuple("Partition", "origin shard")
Position = namedtuple("Position", "partition index incarnation")
Entry = namedtuple("Entry", "position event kafka_offset")
Row = namedtuple("Row", "generation shard writer part")  # The part is "past" or "live".
Total = namedtuple("Total", "row events positions")  # It names its last position in each partition.
PARTITIONS = [Partition(origin, shard) for origin in REGIONS for shard in SHARDS]


class Promise(Enum):
    """What users rely on. Each value describes a violation."""

    ONCE = "an event counts twice"
    VISIBLE = "an ack=all event is not yet visible everywhere"
    ACKED = "an ack=all event is lost"
    LOADED = "a committed load is lost"
    KAFKA = "a Kafka record is lost"
    STRONG = "an event that a survivor had counted is lost"
    PROGRESS = "a link, a recovery or a build never finishes"


class Flaw(Enum):
    """A faulty variant of the design, and the promise that the model must see it break."""

    ORIGINAL_DESIGN = "links carry only totals (the original design)", Promise.ACKED
    OVERTAKING = "totals may overtake their entries", Promise.STRONG
    UNCHECKED_COPIES = "totals that are copied outside links do not wait", Promise.STRONG
    NO_INCARNATIONS = "positions are compared without incarnations", Promise.STRONG
    BATCH_WAITS = "a waiting total holds back earlier messages too", Promise.PROGRESS
    ENDLESS_WAIT = "a total keeps waiting for fenced entries", Promise.PROGRESS
    DRAIN_FIRST = "fences wait until all of a lost region's links drain", Promise.PROGRESS
    ARCHIVE_OWN = "a region archives only its own entries", Promise.ACKED
    ACK_TOTALS = "ack=all waits only for totals", Promise.ACKED
    ACK_ENTRIES = "ack=all waits only for entries", Promise.VISIBLE
    EARLY_LOAD = "a load commits before every region has its files", Promise.LOADED
    NO_LEVELLING = "survivors do not level a lost region's partitions", Promise.STRONG
    NO_FLUSH = "levelling ends before the copies are archived", Promise.KAFKA
    NO_RESTART = "a build continues after a region is lost", Promise.ACKED
    NO_HEIR = "no survivor computes a lost region's past", Promise.ACKED
    MANY_HEIRS = "every survivor computes a lost region's past", Promise.ONCE
    IGNORE_TABLE = "a recovering partition ignores its table", Promise.STRONG
    IGNORE_COPIES = "a recovering partition ignores other regions", Promise.ACKED
    NO_FENCE = "entries from before a loss are still accepted", Promise.ONCE
    KEEP_FEEDING = "a region feeds old totals after its data loss", Promise.ONCE
    OLD_OFFSET = "a moved source continues where its reader stopped", Promise.KAFKA
    MOVE_FEEDS = "a moved source feeds totals from before a data loss", Promise.ONCE


class Region:
    """Everything that is lost with a region, including its object store (`tables` and `load_files`)."""

    def __init__(self, name):
        self.name = name
        self.logs = {partition: [] for partition in PARTITIONS}
        self.tables = {partition: [] for partition in PARTITIONS}
        self.fences = Counter()  # The oldest incarnation that is still accepted for each partition.
        self.inboxes = {partition: [] for partition in PARTITIONS}  # What each link has sent to this region.
        self.applied = Counter()  # How many messages of each inbox have been handled.
        self.totals = {}
        self.load_files = set()

    def backlog(self, link):
        return self.inboxes[link][self.applied[link] :]

    def lookup(self, generation):
        rows = (total for total in self.totals.values() if total.row.generation is generation)
        return [event for total in rows for event in total.events]


@dataclass(eq=False)
class Generation:
    """One build of the view. Some builds filter events out, and a later build needs those events again."""

    is_filtered: bool = False
    loads: frozenset = frozenset()
    owed: frozenset = frozenset()  # The promises made before the build began. Only checks read them.
    followed: dict = field(default_factory=dict)  # The next index to count in each partition.
    filled: set = field(default_factory=set)
    stopped: set = field(default_factory=set)  # The regions that no longer feed this generation.

    def includes(self, event):
        return not self.is_filtered or event % 3 != 0


@dataclass
class Source:
    """A Kafka partition, and the region that reads it."""

    reader: str = REGIONS[0]
    records: list = field(default_factory=list)
    offset: int = 0


def shard_of(event):
    """Returns the shard of the event's totals, which is independent of the event's partition."""
    return event % len(SHARDS)


class World:
    """One run. Each step takes the region and the shard that act, and does nothing if it has to wait."""

    def __init__(self, seed, flaw=None):
        self.random = random.Random(seed)
        self.flaw = flaw
        self.active = {name: Region(name) for name in REGIONS}
        self.sources = [Source() for _ in SHARDS]
        self.incarnations = Counter()
        self.recovering = set()
        self.loads = set()
        self.served = Generation(is_filtered=True, followed=dict.fromkeys(PARTITIONS, 0))
        self.building = None
        self.unacknowledged = []
        # The checks use only what producers sent and what clients were told, never a log or a table.
        self.event_ids = count()
        self.sent_to_shard = {}
        self.witnesses = defaultdict(set)  # The regions that vouch for each (promise, event).
        self.seen = defaultdict(set)
        self.broken = set()
        self.coverage = Counter()

    # Events enter the stream.

    def new_event(self, shard):
        event = next(self.event_ids)
        self.sent_to_shard[event] = shard
        return event

    def append(self, region, shard, event, kafka_offset=None):
        partition = Partition(region.name, shard)
        position = Position(partition, len(region.logs[partition]), self.incarnations[partition])
        entry = Entry(position, event, kafka_offset)
        region.logs[partition].append(entry)
        if self.flaw is not Flaw.ORIGINAL_DESIGN:
            self.send(region, shard, entry)
        return entry

    def write(self, region, shard):
        if (region.name, shard) not in self.recovering:
            entry = self.append(region, shard, self.new_event(shard))
            if self.random.random() < 0.5:  # Half of the writes ask for ack=all.
                self.unacknowledged.append(entry)

    def acknowledge(self, region, shard):
        for entry in [ask for ask in self.unacknowledged if ask.position.partition == (region.name, shard)]:
            is_stored = all(self.holds(peer, entry.position) for peer in self.active.values())
            if not is_stored and self.flaw not in (Flaw.ACK_TOTALS, Flaw.ORIGINAL_DESIGN):
                continue
            lookups = (peer.lookup(self.served) for peer in self.active.values())
            is_visible = not self.served.includes(entry.event) or all(entry.event in ids for ids in lookups)
            if is_visible or self.flaw is Flaw.ACK_ENTRIES:
                self.check(Promise.VISIBLE, is_visible)
                self.unacknowledged.remove(entry)
                self.witnesses[Promise.ACKED, entry.event].update(self.active)

    def produce_to_kafka(self, region, shard):
        self.sources[shard].records.append(self.new_event(shard))
        self.read_kafka(region, shard)

    def read_kafka(self, region, shard):
        source = self.sources[shard]
        if source.reader == region.name and (region.name, shard) not in self.recovering:
            for offset in range(source.offset, len(source.records)):
                self.append(region, shard, source.records[offset], offset)
            source.offset = len(source.records)

    def load(self, region, _shard):
        """Uploads a file with one event, copies another region's files, and commits the complete loads."""
        region.load_files |= {next(self.event_ids)} | self.random_region().load_files
        for event in region.load_files - self.loads:
            if self.flaw is Flaw.EARLY_LOAD or all(event in peer.load_files for peer in self.active.values()):
                self.loads.add(event)
                self.witnesses[Promise.LOADED, event].update(self.active)

    def archive(self, region, shard):
        self.flush(region, Partition(self.random.choice(REGIONS), shard))

    def flush(self, region, partition):
        if partition.origin == region.name or self.flaw is not Flaw.ARCHIVE_OWN:
            region.tables[partition] += region.logs[partition][len(region.tables[partition]) :]

    # Links carry entries and totals.

    def send(self, region, shard, message):
        for peer in self.active.values():
            if peer is not region:
                peer.inboxes[region.name, shard].append(message)

    def holds(self, region, position):
        log = region.logs[position.partition]
        if position.index >= len(log):
            return False
        return log[position.index].position == position or self.flaw is Flaw.NO_INCARNATIONS

    def missing_positions(self, region, message):
        if isinstance(message, Entry) or self.flaw in (Flaw.OVERTAKING, Flaw.ORIGINAL_DESIGN):
            return []
        return [position for position in message.positions.values() if not self.holds(region, position)]

    def must_wait(self, region, message):
        """A total waits for its entries, unless a fence says that the link will never deliver them."""
        missing = self.missing_positions(region, message)
        is_hopeless = any(position.incarnation < region.fences[position.partition] for position in missing)
        return bool(missing) and (not is_hopeless or self.flaw is Flaw.ENDLESS_WAIT)

    def receive(self, region, shard):
        """Handles some messages of each link of the shard. A waiting total blocks everything behind it."""
        for link in (Partition(origin, shard) for origin in REGIONS):
            batch = region.backlog(link)
            if self.flaw is Flaw.BATCH_WAITS and any(self.must_wait(region, message) for message in batch):
                continue
            for message in batch[: self.random.choice((0, 1, 3, len(batch), len(batch)))]:
                if self.must_wait(region, message):
                    self.coverage["waits"] += 1
                    break
                region.applied[link] += 1
                if isinstance(message, Entry):
                    is_fenced = message.position.incarnation < region.fences[link]
                    is_next = message.position.index == len(region.logs[link])
                    if is_next and (not is_fenced or self.flaw is Flaw.NO_FENCE):
                        region.logs[link].append(message)
                elif self.missing_positions(region, message):
                    self.coverage["dropped totals"] += 1
                else:
                    self.merge(region, message)

    def copy_totals(self, region, shard):
        """Copies rows outside the links, as regions do after a long outage or a loss."""
        for total in self.random_region().totals.values():
            if total.row.shard == shard:
                if self.flaw is Flaw.UNCHECKED_COPIES or not self.missing_positions(region, total):
                    self.merge(region, total)

    def merge(self, region, total):
        current = region.totals.get(total.row)
        if current is None or len(total.events) > len(current.events):
            region.totals[total.row] = total
            if total.row.generation is self.served:
                self.check_lookup(region)

    # Followers and builds compute totals.

    def add_to_total(self, region, row, entries, loaded=()):
        def belongs(event):
            return shard_of(event) == row.shard and row.generation.includes(event)

        entries = [entry for entry in entries if belongs(entry.event)]
        events = [entry.event for entry in entries] + [event for event in loaded if belongs(event)]
        positions = {entry.position.partition: entry.position for entry in entries}
        if events or row.part == "past":
            old = region.totals.get(row, Total(row, [], {}))
            total = Total(row, old.events + events, old.positions | positions)
            self.merge(region, total)
            self.send(region, row.shard, total)

    def follow(self, region, shard):
        partition = Partition(region.name, shard)
        for generation in filter(None, (self.served, self.building)):
            if partition in generation.followed and region.name not in generation.stopped:
                entries = region.logs[partition][generation.followed[partition] :]
                generation.followed[partition] = len(region.logs[partition])
                for target in SHARDS if entries else ():
                    self.add_to_total(region, Row(generation, target, region.name, "live"), entries)

    def build(self, region, _shard):
        """Starts a build, fills this region's share, or switches once every region has every share."""
        if self.recovering:
            return
        if self.building is None:
            owed = frozenset(claim for claim, regions in self.witnesses.items() if regions)
            self.building = Generation(self.random.random() < 0.5, frozenset(self.loads), owed)
        if region.name not in self.building.filled:
            self.fill(region, self.building)
            return
        rows = [Row(self.building, shard, writer, "past") for shard in SHARDS for writer in self.active]
        if all(row in peer.totals for row in rows for peer in self.active.values()):
            self.served, self.building = self.building, None
            self.coverage["switches"] += 1
            self.check_promises(self.served.owed)

    def fill(self, region, generation):
        """Computes the region's own past. One region, the heir, adds the loads and the lost regions' past."""
        is_heir = region.name == min(self.active)
        inherits = self.flaw is Flaw.MANY_HEIRS or (is_heir and self.flaw is not Flaw.NO_HEIR)
        entries = []
        for partition in PARTITIONS:
            if partition.origin == region.name or (inherits and partition.origin not in self.active):
                self.flush(region, partition)
                cut = generation.followed[partition] = len(region.logs[partition])
                entries += region.tables[partition][:cut]
        loaded = generation.loads & region.load_files if is_heir else ()
        for shard in SHARDS:
            self.add_to_total(region, Row(generation, shard, region.name, "past"), entries, loaded)
        generation.filled.add(region.name)

    # Losses and recovery.

    def lose_region(self, region, _shard):
        if len(self.active) == 1:
            return
        del self.active[region.name]
        self.coverage["first region losses" if len(self.active) == 2 else "second region losses"] += 1
        self.begin_recovery(region, SHARDS)
        if self.flaw is not Flaw.NO_RESTART:
            self.building = None
        for regions in self.witnesses.values():
            regions.discard(region.name)

    def lose_shard_data(self, region, shard):
        """The shard loses its totals and its newest entries of every origin, and reads its links again."""
        self.coverage["data losses"] += 1
        self.begin_recovery(region, [shard])
        self.building = None
        if self.flaw is not Flaw.KEEP_FEEDING:
            self.served.stopped.add(region.name)
        region.totals = {row: total for row, total in region.totals.items() if row.shard != shard}
        for partition in (Partition(origin, shard) for origin in REGIONS):
            log = region.logs[partition]
            del log[self.random.randint(0, len(log)) :]
            if self.flaw is not Flaw.IGNORE_TABLE or partition.origin != region.name:
                log += region.tables[partition][len(log) :]
            region.applied[partition] = 0
        self.excuse_data_loss(region, shard)

    def begin_recovery(self, region, shards):
        """Ends the incarnations of the shards' partitions. Some messages in flight will still arrive."""
        self.coverage["losses during builds"] += self.building is not None
        self.coverage["losses during recoveries"] += bool(self.recovering)
        for partition in (Partition(region.name, shard) for shard in shards):
            self.incarnations[partition] += 1
            self.recovering.add(partition)
            for peer in self.active.values():
                inbox = peer.inboxes[partition]
                del inbox[self.random.randint(peer.applied[partition], len(inbox)) :]

    def recover(self, region, shard):
        """Fences and levels this region's copies. Levelling bypasses the links, which may be blocked."""
        for partition in sorted(partition for partition in self.recovering if partition.shard == shard):
            if self.flaw is Flaw.DRAIN_FIRST and partition.origin not in self.active:
                if any(region.backlog((partition.origin, other)) for other in SHARDS):
                    continue
            incarnation = region.fences[partition] = self.incarnations[partition]
            if any(peer.fences[partition] < incarnation for peer in self.active.values()):
                continue
            if self.level(region, partition):
                self.recovering.remove(partition)
                self.resume_source(region, partition)

    def level(self, region, partition):
        """Extends the region's copy to the longest copy. Returns whether all regions have done so."""
        skipping_flaw = Flaw.IGNORE_COPIES if partition.origin in self.active else Flaw.NO_LEVELLING
        if self.flaw in (skipping_flaw, Flaw.ORIGINAL_DESIGN):
            return True
        longest = max((peer.logs[partition] for peer in self.active.values()), key=len)
        region.logs[partition] += longest[len(region.logs[partition]) :]
        if any(len(peer.logs[partition]) < len(longest) for peer in self.active.values()):
            return False
        if self.flaw in (Flaw.NO_FLUSH, Flaw.ARCHIVE_OWN):
            return True
        self.flush(region, partition)
        return all(len(peer.tables[partition]) >= len(longest) for peer in self.active.values())

    def resume_source(self, region, partition):
        """Continues after the highest offset in any origin's copy, since the source may have moved before."""
        source = self.sources[partition.shard]
        if source.reader != partition.origin:
            return
        if source.reader not in self.active:
            source.reader = region.name
            # After a data loss, served totals may include records that are about to be read again.
            if self.served.stopped and self.flaw is not Flaw.MOVE_FEEDS:
                self.served.stopped.add(region.name)
            if self.flaw is Flaw.OLD_OFFSET:
                return
        logs = (self.active[source.reader].logs[origin, partition.shard] for origin in REGIONS)
        offsets = [entry.kafka_offset for log in logs for entry in log if entry.kafka_offset is not None]
        source.offset = max(offsets, default=-1) + 1

    # Checks.

    def check(self, promise, is_kept):
        if not is_kept:
            self.broken.add(promise)

    def check_lookup(self, region):
        """Runs whenever a served total changes. The region becomes a witness of each newly counted event."""
        events = region.lookup(self.served)
        if self.flaw is Flaw.OVERTAKING:
            events = self.lookup_with_kafka_offsets(region)
        counted = set(events)
        self.check(Promise.ONCE, len(counted) == len(events))
        for event in counted - self.seen[region.name, self.served]:
            self.witnesses[Promise.STRONG, event].add(region.name)
        self.seen[region.name, self.served] |= counted
        return counted

    def lookup_with_kafka_offsets(self, region):
        """Without the wait, a moved source reads records again that its old region has already counted.

        In Atoll, all regions share one live total for each source, whose offsets recognize those records.
        The model assumes that this works, and `sim regions --streams region-loss` tests it.
        """
        records = {event for source in self.sources for event in source.records}
        live_records = set()
        events = []
        for total in region.totals.values():
            if total.row.generation is self.served:
                recognized = records.intersection(total.events) if total.row.part == "live" else set()
                live_records |= recognized
                events += [event for event in total.events if event not in recognized]
        return events + sorted(live_records)

    def excuse_data_loss(self, region, shard):
        """The limit of the promises: a region is no survivor for the entries of a shard that lost data.

        The region may have counted an event whose only entry was in that shard. Other witnesses still count.
        """
        for (_, event), regions in self.witnesses.items():
            if self.sent_to_shard.get(event) == shard:
                regions.discard(region.name)

    def check_promises(self, claims):
        for region in self.active.values():
            counted = self.check_lookup(region)
            for promise, event in claims:
                if event not in counted and self.served.includes(event):
                    self.check(promise, not self.witnesses[promise, event])

    def settle(self):
        """Without further losses, all links must drain, and an unfiltered build must keep every promise."""
        earlier = (self.served, self.building)
        steps = (self.recover, self.read_kafka, self.follow, self.receive)
        for _ in range(MAX_SETTLING_ROUNDS):
            for step, region, shard in product(steps, self.active.values(), SHARDS):
                step(region, shard)
            if self.served in earlier or self.served.is_filtered:
                for region in self.active.values():
                    self.build(region, None)
            elif not any(region.backlog(link) for region in self.active.values() for link in PARTITIONS):
                for event in (event for source in self.sources for event in source.records):
                    self.witnesses[Promise.KAFKA, event].update(self.active)
                self.check_promises(list(self.witnesses))
                return
        self.broken.add(Promise.PROGRESS)

    def random_region(self):
        return self.random.choice(list(self.active.values()))

    def stage_rare_race(self):
        """Region us counts a Kafka record and loses its entry. Then the record's origin is lost too."""
        origin, witness = self.active["eu"], self.active["us"]
        for step in (self.produce_to_kafka, self.produce_to_kafka, self.follow):
            step(origin, 0)
        for shard in SHARDS:
            self.receive(witness, shard)
        self.lose_shard_data(witness, 0)
        self.lose_region(origin, None)

    def run(self):
        """Each phase nearly stalls some steps of some shards, because even speeds rarely expose a race."""
        rates = {
            self.write: 8,
            self.produce_to_kafka: 8,
            self.acknowledge: 5,
            self.load: 1,
            self.archive: 4,
            self.follow: 14,
            self.receive: 25,
            self.copy_totals: 4,
            self.build: 6,
            self.recover: 25,
            self.lose_region: 0.4,
            self.lose_shard_data: self.random.choice((0, 0.5, 1.5)),
        }
        if self.random.random() < STAGED_SHARE:
            self.stage_rare_race()
        actions = list(product(rates, REGIONS, SHARDS))
        for _ in range(PHASES):
            weights = [rates[step] * self.random.choice((0.02, 1, 1)) for step, _, _ in actions]
            for step, name, shard in self.random.choices(actions, weights, k=STEPS_PER_PHASE):
                if name in self.active:
                    step(self.active[name], shard)
        self.settle()
        return self.broken


def check_design(seeds):
    coverage = Counter()
    for seed in range(seeds):
        world = World(seed)
        if broken := world.run():
            print(f"The design FAILS with seed {seed}:", "; ".join(sorted(each.value for each in broken)))
            return False
        coverage += world.coverage
    print(f"The design passes {seeds} seeds, with:")
    for name, number in sorted(coverage.items()):
        print(f"{number:9} {name}")
    return True


def check_without_wait(seeds):
    broken = set().union(*(World(seed, Flaw.OVERTAKING).run() for seed in range(seeds)))
    print(f"Without the wait, {seeds} seeds show that:", "; ".join(sorted(each.value for each in broken)))
    return broken <= {Promise.STRONG}


def detect(flaw):
    description, promise = flaw.value
    for seed in range(MAX_SEEDS_PER_FLAW):
        if promise in World(seed, flaw).run():
            print(f"If {description}, {promise.value} (seed {seed}).")
            return True
    print(f"NOT DETECTED: {description}.")
    return False


if __name__ == "__main__":
    seed_count = int(sys.argv[1]) if sys.argv[1:] else DESIGN_SEEDS
    results = [check_design(seed_count), check_without_wait(seed_count), *map(detect, Flaw)]
    sys.exit(0 if all(results) else 1)
