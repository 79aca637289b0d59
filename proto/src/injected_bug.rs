//! Bugs that a test can inject by disabling a rule, to prove that the simulation detects them.
//!
//! In a release build a [`BugInjection`] is always empty, and the compiler removes all checks for it,
//! unless the cargo feature `injected-bugs` is on. In other builds, a test must still inject a bug
//! explicitly.

/// A disabled rule. Each variant describes the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// A restarted primary continues in its old epoch.
    RestartKeepsEpoch,
    /// A restarted replica assumes that its disk has everything that it acknowledged.
    RestartedLogIsTrusted,
    /// A restarted Raft voter assumes that its disk has all its votes and entries.
    RestartedVoterIsTrusted,
    /// Nodes accept a second process of another node, and the two register in turn.
    SecondProcessIsAccepted,
    /// A joining replica is proposed, but commits do not wait for it.
    JoiningReplicaNotRequired,
    /// A new primary commits the entries that it inherited without an entry of its own epoch.
    NoEpochEntry,
    /// An acknowledgement of an earlier epoch counts.
    OldEpochAckCounts,
    /// A secondary applies entries when it appends them.
    AppliedBeforeCommit,
    /// A close round completes before any replica has promised it.
    ClosedWithoutPromises,
    /// A replica promises a close round before the promise is durable.
    PromiseNotPersisted,
    /// The HLC timestamp of an entry advances the closed timestamp.
    EntryAdvancesClosedTimestamp,
    /// A repeated request gets a receipt before its original is committed.
    DuplicateAnsweredBeforeCommit,
    /// A primary ends or resumes its streams according to the last drain state that it received,
    /// even if that is outdated.
    StaleDrainStateCounts,
    /// A link applies the next entry that arrives, even after a gap.
    GapIgnored,
    /// A link applies a *start* entry without the retained entries of the ended incarnations.
    EndedIncarnationsIgnored,
    /// A link skips an entry that it cannot apply yet, and continues after it.
    BlockedEntrySkipped,
    /// A link continues after entries that the origin skipped.
    SkipEntryIgnored,
    /// A link restarts after the entries that it passed to the primary, not after those in the
    /// shard's log.
    SubmittedCountsAsLogged,
    /// A closed timestamp counts when its entries are passed to the primary, before they are
    /// committed.
    ClosedTimestampCountsBeforeCommit,
    /// Staleness is the difference between a closed timestamp and the wall clock.
    StalenessFromWallClock,
    /// The age of a closed timestamp is counted from the heartbeat that carries it, not from its
    /// round.
    ClosedTimestampDatedWhenSent,
    /// A node accepts the echo of a clock that belongs to another process run.
    EchoOfAnotherProcessRun,
    /// After a failed delivery an outbox continues with the next entry.
    OutboxContinuesAfterFailure,
    /// A new incarnation closes timestamps before it has recovered the lost entries from other
    /// regions.
    ClosedBeforeRecovery,
    /// A link accepts a region copy that is behind it, and so moves back.
    OlderRegionCopyAccepted,
    /// A region collects tombstones once its own streams are closed, without regard to those of
    /// other regions.
    OtherStreamsIgnored,
    /// A row counts as lost although its tombstone was merely collected.
    CollectedCountsAsLost,
    /// A row that differs counts as lost although an update may be in transit.
    InTransitCountsAsLost,
    /// The reader of a topic writes a deletion without waiting for the row that follows it.
    DeletionNotDelayed,
    /// The archiver proposes what it has read as if it followed the newest archive position.
    ArchivePositionNotChecked,
    /// The publisher adds a batch to a table without checking whether the table has it.
    BatchPublishedAgain,
    /// A replacement is served although other regions may lack its rows.
    SwitchBeforeArrival,
    /// The reader of a topic writes events without their offsets.
    EventsWithoutOffsets,
    /// The sources of all regions add their events to the same partial aggregate.
    SourcesShareOnePartial,
    /// A source of events counts as complete however far its reader is behind.
    SourceLagIgnored,
    /// The events of a batch count or are skipped together, as if their reader had added them up.
    OffsetsOfBatches,
    /// Later events of a partition reach their primaries before earlier ones, as with two batches in flight.
    LaterEventsOvertake,
    /// The events of a source are added to the partial aggregate of the region that reads it at the time.
    PartialOfRegion,
    /// After a data loss, a shard takes events before it has the rows of the other regions.
    EventsBeforeRecovery,
    /// After a data loss, the readers of events continue at their checkpoints.
    NoReplayAfterLoss,
    /// After a data loss, the readers from before it may still write events.
    OldReadersAccepted,
    /// Several regions read a source of events, as when it moves while its old region still reads.
    SourceReadInSeveralRegions,
    /// A deletion hides only the partial aggregates with a smaller version.
    DeletionHidesByVersion,
    /// Events from before a deletion count if they arrive after it.
    DeletedEventsAccepted,
    /// Tiles are joined by the primary's clock, although that of a gateway may be behind.
    NoClockMargin,
    /// A primary admits writes without asking the erasure list.
    WritesIgnoreErasures,
    /// A primary merges the rows of other regions without asking the erasure list.
    LinksIgnoreErasures,
    /// A follower leaves the events that are dated before a build to that build, even if they
    /// arrive later.
    CutByEventTime,
    /// A build also adds up the events that the followers send to its generation.
    BuildReadsPastCut,
    /// A build reads the stream's table without flushing the history first.
    BuildWithoutFlush,
    /// A build writes no barriers, so a primary with old definitions can still append to its past.
    BuildWithoutBarrier,
    /// A follower delivers a chunk before it knows the definitions of the chunk's revision.
    UnknownRevisionIgnored,
    /// A write to a stream is acknowledged before the views have counted its events.
    AcknowledgedBeforeCounted,
    /// The events of a load count even where a newer load covers their time.
    OverlappingLoadsAddUp,
    /// A follower delivers live events even where a load covers their time.
    LiveEventsIgnoreLoads,
    /// A stream goes through no recovery after a data loss, so its views are not built again.
    NoBuildAfterLoss,
    /// After a data loss, a stream accepts Kafka records that its table already contains.
    ArchivedOffsetsIgnored,
    /// A build counts the events of erased keys.
    BuildIgnoresErasures,
    /// An erasure removes the whole events of a key, so a build changes the totals of other keys.
    ErasureDeletesEvents,
    /// A region archives only its own events, and no copies of those of other regions.
    CopiesNotArchived,
    /// A partition accepts an event whose id it has.
    DuplicatesAccepted,
    /// Keys store the Kafka offsets of events with ids, which reach them out of order.
    KafkaOffsetsWithIds,
    /// A stream accepts an event from before its cutoff.
    EventsBeforeCutoffAccepted,
    /// The cutoff of a stream's ids follows the clock, although a region is cut off or a source is behind.
    CutoffIgnoresLag,
    /// A region keeps its copy of an event when that of another region wins.
    LoserKeepsCopy,
    /// A region retracts its copy before the winner's totals have arrived.
    RetractionBeforeWinner,
    /// A follower sends a retraction to a generation whose build has left out the copy.
    RetractionIgnoresCut,
    /// A chunk is deleted while another region's copy of one of its events can still arrive.
    ChunkDeletedBeforeRivals,
    /// No build follows if a retraction leaves something of a different copy behind.
    LeftoversIgnored,
    /// A build counts all copies of an event.
    BuildIgnoresIds,
    /// A build does not wait for the copies that other regions have accepted.
    BuildBeforeRivals,
    /// A recovery does not take the recent ids from the history.
    RecoveryWithoutIds,
    /// A stream that gets an id forgets which Kafka records it took before.
    OffsetsBeforeIdsIgnored,
}

/// The injected bugs, if any.
#[derive(Debug, Clone, Copy, Default)]
pub struct BugInjection {
    /// One bit for each [`InjectedBug`].
    bugs: u128,
}

impl BugInjection {
    /// Whether this build can inject bugs.
    pub const IS_AVAILABLE: bool = cfg!(any(debug_assertions, feature = "injected-bugs"));

    /// No bug: all rules apply.
    pub const NONE: Self = Self { bugs: 0 };

    /// Disables one rule.
    ///
    /// # Panics
    ///
    /// If this build cannot inject bugs. A test would otherwise check the correct code instead.
    pub const fn with(bug: InjectedBug) -> Self {
        Self::NONE.and(bug)
    }

    /// Disables another rule, which would hide the effect of the first one.
    #[must_use]
    pub const fn and(self, bug: InjectedBug) -> Self {
        let injection = Self { bugs: self.bugs | 1 << bug as u8 };
        assert!(
            injection.has(bug),
            "a release build needs --features injected-bugs to inject a bug"
        );
        injection
    }

    /// Whether this rule is disabled.
    pub const fn has(self, bug: InjectedBug) -> bool {
        Self::IS_AVAILABLE && self.bugs & 1 << bug as u8 != 0
    }
}
