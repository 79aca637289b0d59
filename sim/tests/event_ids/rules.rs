//! The two designs, and the rules that each needs. A run can leave out one rule, to show that the
//! design fails without it.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Design {
    /// Design A: only events are replicated, and each region counts all of them.
    CountEverywhere,
    /// Design B: each region counts its own events, and retracts the copies that lose.
    Retract,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The id's hash selects the partition, so that all copies meet in one shard.
    RouteById,
    /// One commit appends a copy and writes the row of its id.
    IdWithEvent,
    /// Keys recognize repeats by the offsets of the stream's log. Kafka offsets would arrive out of
    /// order, because the ids spread one Kafka partition over all partitions of the stream.
    LogOffsetsInKeys,
    /// Two copies are *rivals* only if their event times are within `max_late`, as in the table.
    RivalsWithinMaxLate,
    /// An id's row keeps the rival with the smallest event time, acceptance and region, whichever
    /// arrives first.
    SmallestRankWins,
    /// Builds and training sets leave out each event that has a rival with a smaller rank.
    SelectById,
    /// The live events that a load hides do not beat the loaded ones.
    HiddenEventsAreNoRivals,
    /// Copies that differ start a build, because a maximum or a list cannot forget an event. In
    /// design B, only the loser's region asks for it.
    BuildIfCopiesDiffer,
    /// The cutoff trails the slowest source by `max_late`.
    CutoffWaitsForSources,
    /// The cutoff also trails the stalest region, so that rivals meet before their ids expire.
    CutoffWaitsForRegions,
    /// The sources count with the progress that they had made when the last events to reach all
    /// regions were written. A source that catches up can otherwise overtake its own events.
    CutoffWaitsForReadRecords,
    /// A stream without sources rejects events that are older than `max_late` by the clock. Their
    /// ids could expire on the way to a region that is catching up.
    CutoffFollowsClock,
    /// An event from before the cutoff is rejected, because its id may have been dropped.
    RejectBeforeCutoff,
    /// Ids expire at the previous cutoff, so that those from just before a step can still meet.
    DropOneStepLater,

    /// Design B: the entry of a retraction takes the place out of the loser's id.
    RetractOnce,
    /// Design B: a retraction removes the copy's entry from its writer's list.
    RetractFromLists,
    /// Design B: a retraction keeps the revision of its copy, so it reaches only the generations
    /// that counted the copy live. The builds of the others have left the copy out.
    RetractionKeepsRevision,
    /// Design B: a retraction waits until the winner's totals have arrived.
    RetractAfterWinnerCounts,
    /// Design B: a region that cannot retract its loser asks for a build.
    BuildIfNotRetracted,
    /// Design B: once all regions have a chunk, it stays until their writes up to then have
    /// arrived.
    KeepChunkForRivals,
    /// Design B: a build waits until all regions have its past events, and so accept no more
    /// rivals.
    BuildWaitsForPast,
    /// Design B: the build then waits for the rivals that they have accepted until then.
    BuildWaitsForRivals,
    /// Design B: a build compares its events with those of all regions.
    RivalsOfAllOrigins,
    /// Design B: a build also compares its events with those after its cut.
    RivalsAfterCut,
    /// Design B: after a data loss or a restore, the table's recent ids are written back.
    RecoverIds,
    /// Design B: after such a fault, builds read the tables of all regions.
    ReadAllTablesAfterDamage,
    /// Design B: an evacuation starts a build, because the region stops counting and retracting.
    BuildAfterEvacuation,

    /// Design A: a region appends the new events of other regions to a log of its own.
    AdmitForeignEvents,
    /// Design A: a build ignores the rivals after its cut, because followers skip them.
    RivalsEndAtCut,
    /// Design A: every token names a position in the log of the event's origin.
    TokenNamesLog,
    /// Design A: after a data loss or a restore, the table's copies are sent to all regions again.
    ResendFromTable,
    /// Design A: a region that joins or has lost data copies the totals of another region, together
    /// with the logs and ids that match them.
    TransferTotals,
    /// Design A: the totals from before the upgrade are still replicated and added up by writer.
    ReplicateOldTotals,
}

const SHARED_RULES: [Rule; 14] = [
    Rule::RouteById,
    Rule::IdWithEvent,
    Rule::LogOffsetsInKeys,
    Rule::RivalsWithinMaxLate,
    Rule::SmallestRankWins,
    Rule::SelectById,
    Rule::HiddenEventsAreNoRivals,
    Rule::BuildIfCopiesDiffer,
    Rule::CutoffWaitsForSources,
    Rule::CutoffWaitsForRegions,
    Rule::CutoffWaitsForReadRecords,
    Rule::CutoffFollowsClock,
    Rule::RejectBeforeCutoff,
    Rule::DropOneStepLater,
];

impl Design {
    pub fn rules(self) -> impl Iterator<Item = Rule> {
        let own_rules: &[Rule] = match self {
            Self::CountEverywhere => &[
                Rule::AdmitForeignEvents,
                Rule::RivalsEndAtCut,
                Rule::TokenNamesLog,
                Rule::ResendFromTable,
                Rule::TransferTotals,
                Rule::ReplicateOldTotals,
            ],
            Self::Retract => &[
                Rule::RetractOnce,
                Rule::RetractFromLists,
                Rule::RetractionKeepsRevision,
                Rule::RetractAfterWinnerCounts,
                Rule::BuildIfNotRetracted,
                Rule::KeepChunkForRivals,
                Rule::BuildWaitsForPast,
                Rule::BuildWaitsForRivals,
                Rule::RivalsOfAllOrigins,
                Rule::RivalsAfterCut,
                Rule::RecoverIds,
                Rule::ReadAllTablesAfterDamage,
                Rule::BuildAfterEvacuation,
            ],
        };
        SHARED_RULES.into_iter().chain(own_rules.iter().copied())
    }
}
