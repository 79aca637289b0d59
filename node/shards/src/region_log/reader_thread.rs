//! The loop that reads the log of another region. It receives commands and returns what it reads.
//!
//! Every partition has heartbeats four times per second, and a Kafka client can stop without an
//! error. So a partition that is silent for ten seconds is read anew, and if all are silent, the
//! reader is replaced.

use super::{LogPartition, LogReadEvent, PartitionFlow, PartitionReadError, RegionLogReader};
use parking_lot::Mutex;
use proto::environment::Clock;
use replication::link::ReadStart;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

/// The pause while there is no partition to read.
const IDLE_PAUSE: Duration = Duration::from_millis(20);
/// How long a partition or a whole reader may deliver nothing.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A command about a partition that is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReaderCommand {
    /// Pauses or resumes the partition.
    Flow(LogPartition, PartitionFlow),
    /// Stops reading the partition.
    Stop(LogPartition),
}

/// The commands since the reader's last poll.
#[derive(Debug, Default)]
pub struct PendingReaderCommands {
    /// The newest start position of each partition. `None` stops reading it.
    pub reads: BTreeMap<LogPartition, Option<ReadStart>>,
    /// The partitions to pause or to resume.
    pub flows: BTreeMap<LogPartition, PartitionFlow>,
    /// The generation of the newest call of [`LogReaderHandle::set_positions`], or `None` if there
    /// was none since the last poll.
    pub read_generation: Option<u64>,
    is_dropped: bool,
}

/// Controls a reader. Dropping it ends the reading.
pub struct LogReaderHandle(Arc<Mutex<PendingReaderCommands>>);

impl LogReaderHandle {
    /// Starts to read partitions at the given positions. Every call has a higher `generation` than
    /// the one before. Events that were read before the reader applied this call have an earlier
    /// generation.
    pub fn set_positions(&self, from: BTreeMap<LogPartition, ReadStart>, generation: u64) {
        let mut commands = self.0.lock();
        let from = from.into_iter();
        commands.reads.extend(from.map(|(partition, from)| (partition, Some(from))));
        commands.read_generation = Some(generation);
    }

    /// Sends a command. It replaces an earlier one for the same partition.
    pub fn send(&self, command: ReaderCommand) {
        let mut commands = self.0.lock();
        match command {
            ReaderCommand::Stop(partition) => drop(commands.reads.insert(partition, None)),
            ReaderCommand::Flow(partition, flow) => drop(commands.flows.insert(partition, flow)),
        }
    }
}

impl Drop for LogReaderHandle {
    fn drop(&mut self) {
        self.0.lock().is_dropped = true;
    }
}

/// The receiving end of a [`LogReaderHandle`].
pub struct ReaderCommandReceiver(Arc<Mutex<PendingReaderCommands>>);

impl ReaderCommandReceiver {
    /// Takes the pending commands, or returns `None` if the handle was dropped.
    #[must_use]
    pub fn take_commands(&self) -> Option<PendingReaderCommands> {
        let mut commands = self.0.lock();
        (!commands.is_dropped).then(|| mem::take(&mut *commands))
    }
}

impl LogReaderHandle {
    /// Creates a handle and its receiver. Nothing reads yet.
    pub fn new() -> (Self, ReaderCommandReceiver) {
        let commands = Arc::new(Mutex::new(PendingReaderCommands::default()));
        (Self(Arc::clone(&commands)), ReaderCommandReceiver(commands))
    }
}

/// The result of one poll.
#[derive(Debug, Default)]
pub struct PollResult {
    pub events: Vec<LogReadEvent>,
    /// The generation of the newest call of [`LogReaderHandle::set_positions`] that the reader had
    /// seen.
    pub read_generation: u64,
    /// How long to wait before the next poll.
    pub pause: Duration,
}

/// The loop of a reader thread.
pub struct ReaderLoop<R, O> {
    commands: ReaderCommandReceiver,
    clock: Arc<dyn Clock>,
    open: O,
    reader: Option<R>,
    /// The next position to read in each partition.
    next_positions: BTreeMap<LogPartition, ReadStart>,
    /// Partitions whose position the reader has not been given yet.
    pending_seeks: BTreeSet<LogPartition>,
    /// The partition whose seek failed last, and when seeks are tried again.
    failed_seek: Option<(LogPartition, Duration)>,
    paused: BTreeSet<LogPartition>,
    generation: u64,
    /// Since when the reader has delivered nothing.
    silent_since: Duration,
    /// Since when each partition has delivered nothing although it could have.
    partitions_silent_since: BTreeMap<LogPartition, Duration>,
}

impl<R, O> ReaderLoop<R, O>
where
    R: RegionLogReader,
    O: Fn() -> anyhow::Result<R>,
{
    /// Creates the loop. It opens a reader only once there is a partition to read.
    pub const fn new(commands: ReaderCommandReceiver, clock: Arc<dyn Clock>, open: O) -> Self {
        Self {
            commands,
            clock,
            open,
            reader: None,
            next_positions: BTreeMap::new(),
            pending_seeks: BTreeSet::new(),
            failed_seek: None,
            paused: BTreeSet::new(),
            generation: 0,
            silent_since: Duration::ZERO,
            partitions_silent_since: BTreeMap::new(),
        }
    }

    /// Applies pending commands and polls once, waiting up to `wait`. Returns `None` once the
    /// handle was dropped.
    pub fn run_once(&mut self, wait: Duration) -> Option<PollResult> {
        let commands = self.commands.take_commands()?;
        self.apply(commands);
        let (events, pause) = self
            .poll(wait)
            .unwrap_or_else(|error| (vec![LogReadEvent::Warning(error.to_string())], RETRY_PAUSE));
        Some(PollResult { events, read_generation: self.generation, pause })
    }

    fn now(&self) -> Duration {
        Duration::from_micros(self.clock.now().monotonic_micros())
    }

    fn apply(&mut self, commands: PendingReaderCommands) {
        self.generation = commands.read_generation.unwrap_or(self.generation);
        for (partition, from) in commands.reads {
            match from {
                Some(from) => {
                    if !self.will_reach(partition, from) {
                        self.next_positions.insert(partition, from);
                        self.pending_seeks.insert(partition);
                    }
                }
                None => {
                    self.next_positions.remove(&partition);
                    self.pending_seeks.remove(&partition);
                    if let Some(reader) = &mut self.reader {
                        // Records that still arrive from this partition are ignored.
                        let _ = reader.set_flow(partition, PartitionFlow::Paused);
                    }
                }
            }
        }
        for (partition, flow) in commands.flows {
            match flow {
                PartitionFlow::Paused => self.paused.insert(partition),
                PartitionFlow::Open => self.paused.remove(&partition),
            };
            if let Some(reader) = &mut self.reader {
                // This fails for a partition that is not read yet. It is paused once reading
                // starts.
                let _ = reader.set_flow(partition, flow);
            }
        }
    }

    /// Whether the partition is already read from the same or an earlier position. It carries the
    /// streams of several shards, so records that one shard does not need may still be needed by
    /// another.
    fn will_reach(&self, partition: LogPartition, from: ReadStart) -> bool {
        match (self.next_positions.get(&partition), from) {
            (Some(ReadStart::Position(at)), ReadStart::Position(requested)) => *at <= requested,
            _ => false,
        }
    }

    /// Opens a reader if necessary, polls it, and returns the events and the pause before the next
    /// poll.
    fn poll(&mut self, wait: Duration) -> anyhow::Result<(Vec<LogReadEvent>, Duration)> {
        if self.next_positions.is_empty() {
            self.silent_since = self.now();
            return Ok((Vec::new(), IDLE_PAUSE));
        }
        self.restart_silent_partitions()?;
        let mut events = Vec::new();
        if let Err(error) = self.seek() {
            events.push(LogReadEvent::Warning(error.to_string()));
        }
        let arrivals = self.reader.as_mut().expect("the reader is open").poll(wait);
        events.extend(self.track_positions(arrivals));
        Ok((events, Duration::ZERO))
    }

    /// Asks for a seek in each partition that has been silent for too long. Opens a new reader if all
    /// have been, or if there is no usable one.
    fn restart_silent_partitions(&mut self) -> anyhow::Result<()> {
        let now = self.now();
        let is_overdue = |since: Duration| now.saturating_sub(since) >= SILENCE_LIMIT;
        if self.next_positions.keys().all(|partition| self.paused.contains(partition)) {
            self.silent_since = now;
        }
        if self.reader.as_ref().is_none_or(R::is_outdated) || is_overdue(self.silent_since) {
            self.reader = Some((self.open)()?);
            self.silent_since = self.now();
            self.pending_seeks = self.next_positions.keys().copied().collect();
        }
        for partition in self.next_positions.keys() {
            let since = self.partitions_silent_since.entry(*partition).or_insert(now);
            if self.paused.contains(partition) {
                *since = now;
            } else if is_overdue(*since) {
                self.pending_seeks.insert(*partition);
            }
        }
        Ok(())
    }

    /// Gives the reader the pending positions. After a failure, the other partitions are read for a
    /// while, and their seeks come first, so that one broker that is down does not stop them.
    fn seek(&mut self) -> Result<(), PartitionReadError> {
        if self.failed_seek.is_some_and(|(_, retry_at)| self.now() < retry_at) {
            return Ok(());
        }
        let failed = self.failed_seek.take().map(|(partition, _)| partition);
        let mut partitions: Vec<_> = self.pending_seeks.iter().copied().collect();
        partitions.sort_by_key(|partition| Some(*partition) <= failed);
        for partition in partitions {
            let reader = self.reader.as_mut().expect("the reader is open");
            if let Err(error) = reader.read(partition, self.next_positions[&partition]) {
                self.failed_seek = Some((partition, self.now() + RETRY_PAUSE));
                return Err(error);
            }
            // A partition may still be paused from an earlier use.
            let flow = if self.paused.contains(&partition) {
                PartitionFlow::Paused
            } else {
                PartitionFlow::Open
            };
            let _ = reader.set_flow(partition, flow);
            self.pending_seeks.remove(&partition);
            self.partitions_silent_since.insert(partition, self.now());
        }
        Ok(())
    }

    /// Advances the positions of the partitions. Drops the events of partitions that are not read, or
    /// not yet from the requested position.
    fn track_positions(&mut self, mut arrivals: Vec<LogReadEvent>) -> Vec<LogReadEvent> {
        let now = self.now();
        arrivals.retain(|arrival| match arrival {
            LogReadEvent::Record { partition, .. }
            | LogReadEvent::PositionUnavailable(partition)
                if self.pending_seeks.contains(partition)
                    || !self.next_positions.contains_key(partition) =>
            {
                false
            }
            LogReadEvent::Record { partition, position, .. } => {
                self.next_positions.insert(*partition, ReadStart::Position(*position));
                self.partitions_silent_since.insert(*partition, now);
                self.silent_since = now;
                true
            }
            // Reading continues at the position that the caller gives next.
            LogReadEvent::PositionUnavailable(partition) => {
                self.next_positions.remove(partition);
                true
            }
            LogReadEvent::Warning(_) => true,
        });
        arrivals
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::environment::ClockReading;
    use runtime::clock::SystemClock;

    const PARTITION: LogPartition = LogPartition(3);
    const WITHOUT_LEADER: LogPartition = LogPartition(1);

    #[derive(Debug, Default)]
    struct ManualClock(Mutex<Duration>);

    impl Clock for ManualClock {
        fn now(&self) -> ClockReading {
            ClockReading::new(*self.0.lock(), 0)
        }
    }

    /// Records the positions and the flow that the reader was given, and returns prepared events.
    #[derive(Clone, Default)]
    struct FakeLogReader(Arc<Mutex<Script>>);

    type Script = (Vec<ReadStart>, Vec<LogReadEvent>, Option<PartitionFlow>);

    impl RegionLogReader for FakeLogReader {
        fn read(
            &mut self,
            partition: LogPartition,
            from: ReadStart,
        ) -> Result<(), PartitionReadError> {
            if partition == WITHOUT_LEADER {
                return Err(PartitionReadError { partition, error: "no leader".into() });
            }
            self.0.lock().0.push(from);
            Ok(())
        }

        fn set_flow(
            &mut self,
            _: LogPartition,
            flow: PartitionFlow,
        ) -> Result<(), PartitionReadError> {
            self.0.lock().2 = Some(flow);
            Ok(())
        }

        fn poll(&mut self, _: Duration) -> Vec<LogReadEvent> {
            mem::take(&mut self.0.lock().1)
        }
    }

    #[test]
    fn reader_does_not_seek_forward_to_a_later_position() {
        let fake = FakeLogReader::default();
        let (handle, commands) = LogReaderHandle::new();
        let opened = fake.clone();
        let mut reader_loop =
            ReaderLoop::new(commands, Arc::new(SystemClock), move || Ok(opened.clone()));
        let mut positions_read = |positions: &[ReadStart], arrivals: Vec<LogReadEvent>| {
            for from in positions {
                handle.set_positions([(PARTITION, *from)].into(), 1);
            }
            fake.0.lock().1 = arrivals;
            reader_loop.run_once(Duration::ZERO).unwrap();
            mem::take(&mut fake.0.lock().0)
        };
        let record = |position| LogReadEvent::Record {
            partition: PARTITION,
            position,
            record: bytes::Bytes::new(),
        };
        let at = ReadStart::Position;
        assert_eq!(positions_read(&[at(40)], vec![record(41)]), [at(40)]);
        // Another shard's stream continues at 90, but the records before it are still needed.
        assert_eq!(positions_read(&[at(90)], vec![record(42)]), []);
        assert_eq!(positions_read(&[at(12)], Vec::new()), [at(12)]);
        assert_eq!(positions_read(&[], vec![LogReadEvent::PositionUnavailable(PARTITION)]), []);
        assert_eq!(positions_read(&[at(70)], Vec::new()), [at(70)]);
        assert_eq!(positions_read(&[ReadStart::Time(5)], Vec::new()), [ReadStart::Time(5)]);
    }

    #[test]
    fn silent_partition_is_read_anew_while_another_delivers_and_a_third_fails() {
        let fake = FakeLogReader::default();
        let clock = Arc::new(ManualClock::default());
        let (handle, commands) = LogReaderHandle::new();
        let opened = fake.clone();
        let mut reader_loop = ReaderLoop::new(commands, clock.clone(), move || Ok(opened.clone()));
        let at = ReadStart::Position;
        let starts = [(WITHOUT_LEADER, at(5)), (PARTITION, at(40)), (LogPartition(4), at(70))];
        handle.set_positions(starts.into(), 1);
        let mut seeks = Vec::new();
        let mut delivered = 0;
        for second in 0..15 {
            *clock.0.lock() = Duration::from_secs(second);
            let record = bytes::Bytes::new();
            let position = 40 + second;
            fake.0.lock().1 = vec![LogReadEvent::Record { partition: PARTITION, position, record }];
            let events = reader_loop.run_once(Duration::ZERO).unwrap().events;
            delivered +=
                events.iter().filter(|event| matches!(event, LogReadEvent::Record { .. })).count();
            seeks.extend(fake.0.lock().0.drain(..).map(|from| (second, from)));
        }
        assert_eq!(seeks, [(1, at(40)), (1, at(70)), (11, at(70))]);
        assert_eq!(delivered, 14);
    }

    #[test]
    fn partition_is_resumed_when_it_is_read_again() {
        let fake = FakeLogReader::default();
        let (handle, commands) = LogReaderHandle::new();
        let opened = fake.clone();
        let mut reader_loop =
            ReaderLoop::new(commands, Arc::new(SystemClock), move || Ok(opened.clone()));
        let mut flow_after = |command: Option<ReaderCommand>| {
            match command {
                Some(command) => handle.send(command),
                None => handle.set_positions([(PARTITION, ReadStart::Position(4))].into(), 1),
            }
            reader_loop.run_once(Duration::ZERO).unwrap();
            fake.0.lock().2
        };
        let open = Some(PartitionFlow::Open);
        let paused = Some(PartitionFlow::Paused);
        let flow = |flow| Some(ReaderCommand::Flow(PARTITION, flow));
        let stop = Some(ReaderCommand::Stop(PARTITION));
        assert_eq!(flow_after(None), open);
        assert_eq!(flow_after(flow(PartitionFlow::Paused)), paused);
        assert_eq!(flow_after(stop), paused);
        assert_eq!(flow_after(flow(PartitionFlow::Open)), open);
        assert_eq!(flow_after(stop), paused);
        assert_eq!(flow_after(None), open);
    }

    #[test]
    fn poll_result_has_the_generation_of_the_newest_command_seen() {
        let fake = FakeLogReader::default();
        let (handle, commands) = LogReaderHandle::new();
        let opened = fake.clone();
        let mut reader_loop =
            ReaderLoop::new(commands, Arc::new(SystemClock), move || Ok(opened.clone()));
        let mut generation = || reader_loop.run_once(Duration::ZERO).unwrap().read_generation;
        assert_eq!(generation(), 0);
        handle.set_positions([(PARTITION, ReadStart::Beginning)].into(), 1);
        assert_eq!([generation(), generation()], [1, 1]);
        handle.set_positions([(PARTITION, ReadStart::Position(3))].into(), 2);
        handle.set_positions([(LogPartition(4), ReadStart::Beginning)].into(), 3);
        assert_eq!([generation(), generation()], [3, 3]);
    }
}
